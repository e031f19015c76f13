"""Usage history: recording, daily storage and reports."""

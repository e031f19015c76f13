"""The master's in-memory indexes of held, shared, queued and expiring seats."""

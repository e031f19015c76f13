"""Where the seats are kept: the interface of a store, and the one on SQLite."""

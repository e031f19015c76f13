"""A running server: it decides in order, stores in batches, and then answers."""

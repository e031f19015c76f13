"""Prevent a server from granting the same seats as the servers that it replaces."""

"""A node's HTTP server and peer client.

Belongs here: bytes, connections, ports.
Does not: the handling of a request (`node`), faults (`faults`).
"""

"""HTTP of a node: its server, and its client for other nodes.

Belongs here: bytes, connections, ports.
Does not: the handling of a request (`node`), faults (`faults`).
"""

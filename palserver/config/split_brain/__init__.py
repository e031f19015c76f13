"""Prevent a server from granting the same seats as the servers that it replaces.

Modules:

    server_history  the stored list of previous servers
    status_probe    querying their status
    startup_gate    deciding whether to wait for them
"""

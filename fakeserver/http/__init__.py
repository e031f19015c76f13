"""A node's HTTP server and peer client.

Requests are handled by `fakeserver.node`, and faults are defined in `fakeserver.faults`.

Module map:

    server  server, listener, ports, messages (parsing and encoding), guard (authentication)
    client  peer_client, resolver
    other   codec (re-exports for custom faults)

At its connection limit, the fake closes the least recently used connection. If all are busy, it
responds with ``overloaded``.
"""

"""The HTTP layer, on Starlette and uvicorn: protocol, health, metrics and connection limits.

A request passes through ``listener.py``, ``connections.py``, ``app.py`` and ``protocol.py``. Most
of the other modules keep the server responsive under load.

    listener.py            accept connections, and decide which to keep alive
    connections.py         uvicorn's HTTP protocol, plus header size limits and timeouts
    app.py                 route to ``/healthz``, ``/metrics``, the console or the license protocol
    protocol.py            handle license protocol requests
    body_io.py             read a complete request, and send a complete response
    metrics.py             Prometheus metrics
    fair_queue.py          fair scheduling and load shedding by client address, without I/O
    scheduler.py           suspend requests and TLS handshakes until `FairQueue` admits them
    handshakes.py          detect TLS handshakes, and charge their cost to the client address
    accept_queue.py        hold excess TLS connections as bare sockets during a reconnect storm
    garbage.py             keep garbage collections short despite many connections
    reconnect_estimate.py  estimate how long clients need to reconnect after a restart or failover
"""

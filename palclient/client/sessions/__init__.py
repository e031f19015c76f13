"""The sessions of a client, one per cluster, with their check-ins and event delivery.

A client reaches its sessions through the provider and then the pool.

    provider.py        opens the first session on first use, and again after a fork
    pool.py            all sessions of one client in one process
    session.py         the leases on one cluster, with their route and renewal thread
    checkin.py         checks in one lease, or all of them on close
    seat_transfer.py   switches an active lease to new seats
    fallback_queue.py  finds offline licenses for expired leases, on another thread
    waiting_calls.py   the queued calls of all clients, for which lost leases make way
    record_context.py  typed access to a lease record's context
    event_bus.py       delivers events, and wakes callers that wait on a lease
    listeners.py       the ``on_event`` callbacks
    event_log.py       logs events as sentences
    counters.py        the statistics behind ``Client.counters``
"""

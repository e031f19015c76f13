"""The application-facing `Client`, `AsyncClient` and leases, and the sessions behind them.

docs/explanation/architecture.md has a diagram of these objects, and follows a checkout through
them. Decisions are made in `core`, threads are in `runtime`, and sockets are in `transport`.

    client.py, async_client.py  the blocking and the asyncio interface
    base.py, arguments.py       what both share, and argument validation
    lease.py, lease_base.py     the leases, and lease_finalizer.py for those never checked in
    default_clients.py          the cached clients behind ``palclient.checkout``
    shared_lease.py             the reference-counted leases behind ``palclient.seat``
    operations.py               status, usage and borrowing
    sources/                    where a lease gets its seats: servers, borrowing or license files
    rerouting.py                switching servers after a configuration change
    config_monitor.py           polling for such a change while a lease has no seat
    sessions/                   one session per cluster, with check-ins and event delivery
    connection/                 configuration loading, and the routes built from it
    wall_clock.py               the date, which tests can replace

A lease has one *source* at a time: a server, a borrowed seat, a node-locked license or a trial. It
never uses someone else's seat, and holds at most one seat per cluster. When it moves to another
cluster, its old seat stays in use until the check-in arrives or the TTL expires. The reasons:

1. A lease is in exactly one lease table. All tables of a client share a lock, under which
   `SeatTransfer.commit` moves the lease and queues the check-in of its old seats.
2. A checkout ID is registered before its request is sent. If the grant is lost or arrives too late,
   that ID is checked in (`CheckoutOperation.flow`, `SeatTransfer`, `LeaseTable.begin_claim`).
3. Before a lease requests a seat from newly configured servers, the client checks whether they are
   the cluster that already holds its seat (`rerouting.choose_session`).
4. `sources.borrowed` explains why a borrowed seat is never used twice, and `core` why a lease
   expires before the servers free its seat.

A running application must recover from anything that a restart would fix, so every cache is bounded
or invalidated:

- The INI files and the CA file are reloaded before an operation fails, and every 4 s while a lease
  has no seat.
- A missing INI file stays in effect for 10 s. After that, another valid file can replace it.
- New operations switch to a changed route once it has served an operation or a lease.
- A changed route's cluster ID is cached for 4 s. A failed probe is cached until the next attempt
  (`LicenseServerRoute.last_probe`).
- The master and its port are cached until it fails or a response has a later term.
- The addresses of a single name are cached until all fail, or DNS no longer lists them.
- The cluster ID and term are replaced when two nodes report another cluster ID, or when the only
  responding node does (`TopologyTracker.is_superseded`). A confirmed rollback lowers the term.
- The round-trip time and batch size adapt to the latest responses (`Topology`).
- Cached server licenses cannot become stale, because each response carries its license's digest.
- The features that servers have proved are cached, but only decide who may confirm a check-in.
- The reason why a lease has no seat is replaced at its next claim: within 7 s, or within a minute
  for a lease on a trial.
- An unconfirmed check-in is retried for a minute, or for one TTL if that is longer.
- Servers at which a check-in timed out count as unresponsive until one of them responds.
- Only the latest 8 idle sessions and 128 default clients are kept. Leases outlive their client.
- `transport` documents how long connections, addresses and proxies are cached.
"""

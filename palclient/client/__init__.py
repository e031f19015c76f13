"""What an application holds: `Client`, `AsyncClient`, leases, and the sessions behind them.

    Client --- Family: the listeners, counts and locks of one client in one process
                 |
                 +-- Session: the leases at one cluster of servers, and their renewal thread
                 |     +-- LeaseTable (core): the only code that changes a lease's record
                 |     +-- Route: the names of these servers, TLS, proxy and access key
                 |     +-- Settings: the search that has led to the route, to be repeated
                 +-- Session: a second one, once the settings lead to other servers

A lease has one *source* at a time: seats of servers, a loan, a local license or the trial. Why it
never uses a seat that somebody else has, nor keeps two:

1. A lease is in one table. All tables of a client share a lock, so a move is one step
   (`Origin.take_granted`), and that step queues the return of the former seats.
2. An id is noted for return before a request with it is sent. So a grant that nobody hears of,
   or that comes too late, is returned (`Checkout.flow`, `LeaseTable.begin_claim`).
3. Before a lease asks newly configured servers for a seat, it learns whether they are the servers
   that have its seat already (`following.choose_session`).
4. `loans` says why a borrowed seat is in one place, and `core` why a lease ends before its seat.

The decisions are in `core`, threads and event loops in `runtime`, and sockets in `transport`.

Where to change what:

    the interface   client, async_client, client_base (what both share), arguments (their checks),
                    lease, lease_view (what blocking and awaited leases share)
    one process     default_clients (behind ``checkout``), shared_seat (``seat``),
                    shared_session (first use, and forks), family, listeners
    the servers     session, returns, route, settings, following (redirects),
                    name_log and local_causes (what this computer can add to an error)
    the source      choosing (for a new lease), moving (for a running one),
                    origin (what a lease remembers of its checkout)
    without servers loans/, local/ (license files and trials), wall_clock
"""

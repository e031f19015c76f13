"""What an application holds: `Client`, `AsyncClient`, leases, and the sessions behind them.

    Client --+-- Settings: its search for SERVERNAME, and the route that the search has found
             +-- Family: its listeners, counts and locks in one process
                   +-- Session: the leases at one cluster of servers, and their renewal thread
                   |     +-- LeaseTable (core): the only code that changes a lease's record
                   |     +-- Route: the names of these servers, TLS, proxy and access key
                   |     +-- Follower: reads the settings again while a lease gets no seat
                   +-- Session: a second one, once the settings lead to other servers

A lease has one *source* at a time: seats of servers, a loan, a local license or the trial. It never
uses a seat that somebody else has, and it has at most one seat at each cluster. While it moves to
another cluster, its former seat stays taken until those servers get the return, or its ttl ends.

1. A lease is in one table. All tables of a client share a lock, so a move is one step
   (`Move.adopt`), and that step queues the return of the former seats.
2. An id is noted for return before a request with it is sent. So a grant that nobody hears of,
   or that comes too late, is returned (`Checkout.flow`, `Move`, `LeaseTable.begin_claim`).
3. Before a lease asks newly configured servers for a seat, it learns whether they are the servers
   that have its seat already (`following.choose_session`).
4. `loans` says why a borrowed seat is in one place, and `core` why a lease ends before its seat.

A restart of the program must never help. So each thing that a client remembers has an end:

    what is remembered                  what ends it
    the INI files and the CA file       a call that is about to fail; 4 s while a lease has no seat
    a file that was in force            ten seconds after it has gone, if another file is valid
    the route for new calls             a call or a lease that another route has served
    a new route's cluster id or error   4 s for the id; the next try for the error (`Route.answer`)
    which node is master, and its port  a failure of that node, or an answer with a later term
    the cluster id and its term         another cluster id from two nodes, or from the only node
                                        that answers (`Knowledge.is_superseded`)
    the round trip, the size of a batch the next answers (`Topology`)
    the licenses that servers sent      no end is needed: each answer names its license by digest
    the features that servers proved    nothing; they only say who may confirm a return
    why a lease got no seat             its next claim: within 7 s, or a minute on the trial
    a return that nobody confirmed      the longer of a minute and the ttl
    a session without leases            8 newer sessions without leases (`open_session`)
    a client behind ``checkout``        128 newer ones; its leases go on
    connections, addresses, proxies     see the package ``transport``

The decisions are in `core`, threads and event loops in `runtime`, and sockets in `transport`.

Where to change what:

    the interface   client, async_client, client_base (what both share), arguments (their checks),
                    lease, lease_view (what blocking and awaited leases share),
                    calls (status, usage and loans)
    one process     default_clients (behind ``checkout``), shared_seat (``seat``),
                    shared_session (first use, and forks), family, listeners
    the servers     session, returns, route, settings, following (changed settings),
                    name_log and explaining (what this computer can add to an error)
    the source      choosing (for a new lease), moving (for a running one),
                    origin (what a lease remembers of its checkout, and its request to move)
    without servers loans/, local/ (license files and trials), wall_clock
"""

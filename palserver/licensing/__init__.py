"""Seat allocation rules, without I/O.

A *pool* is the set of seats for one feature. Seats are identified by index, and each license line
provides a range of indexes, called a *span* (``model.license_lines``). The *seat table* has at most
one record per index (``model.seats``), so two checkouts can never hold the same seat.

A checkout passes through these modules::

    service                   dispatches the request by type
    handlers.checkouts        rejects a retired ID, or repeats an earlier grant
    allocation.eligibility    finds the seats it could ever use; otherwise it is denied
    allocation.allocator      finds the seats it can have now; otherwise it is queued or denied
    allocation.write_planner  builds the records that grant those seats
    decision                  bundles the response, the records and the `usage_log` events

This package never writes to the seat table. ``node.master`` applies each decision's records before
it handles the next request, and stores them before it responds. The store rejects writes from a
deposed master, so its grants never reach a client.

The seat table also stores queued checkouts, checkouts that share another's seats, and IDs that the
administrator has removed, so that they survive a failover. These records use reserved pool names
and do not count as seats.

- `allocation` selects seats and builds their records.
- `checks` validates license and options files before they take effect.
- `handlers` has one handler per request type.
- `rules` interprets the license and options files.
- `term_state` holds the state that the handlers share during one term.
- `tracking` has the in-memory indexes of the seat table.

docs/reference/licensing-rules.md describes the rules for users. Rule IDs such as G3 refer to
docs/reference/conformance.md, and B1 to B9 to `palclient.client.sources.borrowed`.
"""

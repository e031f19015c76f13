"""Seat allocation rules, without I/O.

A *pool* is the seats of one feature. They are numbered, and each license line stands for a range of
the numbers (``model.license_lines``). The *seat table* has at most one record for each number
(``model.seats``), so two checkouts cannot hold the same seat.

The way of one checkout::

    service          takes each request, and passes it on by its kind
       |
    checkouts        is this id returned, or granted already? Then refuse it, or answer again.
       |
    eligibility      which seats could it ever take?            None: denied.
       |                 asks option_rules (INCLUDE, EXCLUDE) and borrowing
    allocation       may it take any now?                       No: denied, or put into the queue.
       |                 asks sharing (DUP_GROUP), seat_counts (MAX), queue,
       |                 free_seats (how many are left by reservations and the queue)
       |                 and seat_choice (which numbers, and who moves to make way)
    write_planner    the records that give it these seats
       |
    decision         the reply (from grant_reply), the records, and the events for usage_log

The seat table also has records that take no seat: queued checkouts, checkouts that share the seats
of another, and the ids of checkouts that the administrator has removed. Each kind has a reserved
pool name. They are in that table so that they are stored, and outlast a failover, as seats do.

Nothing here does I/O or writes to the seat table. ``serving.master`` applies a decision's records
before it asks for the next one, stores them, and only then sends the reply. The store refuses the
writes of a deposed master, so no grant of such a master reaches a client.

A lease lasts while its client renews it (`renewals`). A renewal is not stored, unless it changes
the ttl (`longer_ttl`). Seats come back by a return (`returns`, `lingering`), when renewals stop
(`expiry`), and when the server ends a checkout (`removal`). All decisions of a term work on one
`term_state`, which also says how long a seat is kept.

The other modules work outside a checkout:

- `license_check` refuses a license file that is altered or for another machine.
- `served_lines` turns a license file into the lines behind each pool.
- `lockout` and `rehearsal` tell whom a new license or options file would deny.
- `address_families` finds rules that name only IPv4 or only IPv6.
- `usage_report` lists the holders.

docs/reference/licensing-rules.md has the rules as users see them. Citations such as G3 or B7 refer
to docs/explanation/high-availability.md.
"""

"""Borrowed seats, for offline use. Imported only if the application or its user borrows one.

A seat is in one of two states. Either a lease renews it with the servers, or it is borrowed: the
servers reserve it until a fixed time, and a file on the user's computer proves that. These rules
ensure that a seat is never in both states, nor used by two processes that may not share it:

1. A process uses a borrowed seat only while it holds its file lock (`lock_matching_seat`), which is
   released when the process exits. Returning needs the same lock, so a seat in use is not returned.
2. A borrowed seat is valid only for the user and computer that requested it. The client measures
   the period from when it sent the request, so the seat expires there earlier than on the servers.
3. A single request converts a regular seat to a borrowed one or back, so the seat is never free in
   between. Each conversion or extension gives the seat a new checkout ID.
4. A response may be lost. Each operation is therefore written to disk before it is sent, and no
   lease relies on a seat that a master may have freed (see the list in `operations`).
5. A lease has one operation at a time (`BorrowOperationLock`), and a seat's files have one writer
   (`BorrowedSeatStore.lock_for_write`).
6. A killed process leaves its files unlocked. The feature's next checkout finishes the operation
   that they record (`operations.reconcile_flow`).

Comments and tests cite the resulting behavior by these IDs:

- B1 A borrowed seat leaves the pool until a time set by the master, and needs no renewals. A triad
  flushes the grant to two disks before the client receives it.
- B2 The seat's file is tied to the operating system's machine ID where available, because undocking
  a laptop changes its Ethernet address.
- B3 A seat can be returned early. It cannot be used while the return is unconfirmed, since someone
  else may already have it.
- B4 The license's BORROW keyword and the options file control who can borrow and for how long.
- B5 A borrowed seat expires on the client first:
  - When borrowing, the client corrects for a clock that is behind the server's.
  - The servers reserve the seat for one extra TTL.
  - Setting the client's clock back to over an hour before the seat's last use suspends the seat.
- B6 No seat is held twice. tests/simulation/borrowing/test_histories.py verifies this with lost
  responses and crashes.
- B7 Borrowing a seat that is already held converts it atomically:
  - No free seat is needed, unless the held one is shared.
  - The seat gets a new checkout ID, so a delayed check-in cannot release it.
  - Extending works the same way, and never shortens the borrowing period.
- B8 Applications use and return borrowed seats automatically:
  - A lease that is about to be lost switches to the user's borrowed seat, unless an administrator
    removed the lease.
  - The last process using an expired borrowed seat returns it.
- B9 Borrowing is safe to interrupt:
  - If borrowing is cancelled, a running application keeps its seat as a regular checkout.
  - Servers reject delayed copies of a cancelled request.

Modules:

    on disk          files (names and locks); core/seat_files defines their content
    without servers  offline_use (find, use and list borrowed seats)
    with servers     operations (borrow, return, reconcile), extension, conversion (borrowed seat to
                     regular seat), operation_lock, requests (deadlines and retries)
"""

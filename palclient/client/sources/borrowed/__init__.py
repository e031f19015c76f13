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

docs/explanation/high-availability.md lists these rules as B1 to B9.
tests/simulation/borrowing/test_histories.py runs this code with lost responses and crashes.

Modules:

    on disk          files (names and locks); core/seat_files defines their content
    without servers  offline_use (find, use and list borrowed seats)
    with servers     operations (borrow, return, reconcile), extension, conversion (borrowed seat to
                     regular seat), operation_lock, requests (deadlines and retries)
"""

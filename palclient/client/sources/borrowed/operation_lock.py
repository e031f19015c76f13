"""Allow only one borrow, extension or return at a time for each lease."""

from __future__ import annotations

from collections.abc import Callable
from typing import Self

from palclient.client.sources.borrowed.requests import BorrowRequestSender
from palclient.core.flow import Flow
from palclient.core.leases.lease_table import LeaseRecord


class BorrowOperationLock:
    """Marks a lease as busy while its seat is being borrowed, extended or returned.

    Each of these requests gives the seat a new checkout ID, and until the master responds, the
    client cannot know which ID holds the seat. While the lock is held, ``refresh()`` and other such
    requests therefore wait, and the lease stays valid even if a master no longer knows the old ID.

    `acquire` takes the lock, unless ``record`` is None. Leaving the ``with`` block releases it,
    unless `finish_in_background` was called.
    """

    def __init__(self, sender: BorrowRequestSender, record: LeaseRecord | None) -> None:
        self._sender = sender
        self._record = record
        self._is_in_background = False

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        if not self._is_in_background:
            self._release()

    def acquire(self) -> Flow[None]:
        """Take the lock, waiting for any other operation. Raises ConfigError on timeout."""
        record = self._record
        leases = self._sender.session.leases
        if record is not None:
            yield from self._sender.wait_for_lock(
                lambda: leases.begin_borrow_operation(record, self), record.grant.feature
            )

    def finish_in_background(
        self, attempt: Callable[[BorrowRequestSender], Flow[None]], clean_up: Callable[[], None]
    ) -> None:
        """Retry a timed-out operation in the background, holding the lock until it finishes.

        The renewal thread retries ``attempt`` until it succeeds or the client closes, and then
        calls ``clean_up``. Leaving the ``with`` block no longer releases the lock.
        """

        def on_done() -> None:
            clean_up()
            self._release()

        self._is_in_background = True
        self._sender.retry_in_background(attempt, on_done)

    def _release(self) -> None:
        session = self._sender.session
        # In a forked child, the lease table's lock may be held by a thread that no longer exists.
        if self._record is not None and not session.is_inherited:
            session.leases.end_borrow_operation(self._record, self)

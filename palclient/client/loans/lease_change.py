"""Let only one borrowing, extension or return at a time work on a lease."""

from __future__ import annotations

from collections.abc import Callable
from typing import Self

from palclient.client.loans.requests import LoanServers
from palclient.core.flow import Flow
from palclient.core.lease_table import LeaseRecord


class LeaseChange:
    """Reserves a lease for one borrowing, extension or return, which gives its seats another id.

    Until the master has answered, it is open which id holds the seats. So no second change begins
    meanwhile, ``refresh()`` waits, and a master that no longer knows the former id does not end the
    lease.

    The reservation ends with the ``with`` block, or after `finish_in_background` with the last
    attempt. If ``record`` is None, as for a loan that no lease uses, nothing is reserved.
    """

    def __init__(self, servers: LoanServers, record: LeaseRecord | None) -> None:
        self._servers = servers
        self._record = record
        self._is_in_background = False

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        if not self._is_in_background:
            self._end()

    def begin(self) -> Flow[None]:
        """Reserve the lease, once no other change has it. Raises ConfigError at the deadline."""
        record, leases = self._record, self._servers.session.leases
        if record is not None:
            yield from self._servers.wait_for_turn(
                lambda: leases.begin_change(record, self), record.grant.feature
            )

    def finish_in_background(
        self, attempt: Callable[[LoanServers], Flow[None]], clean_up: Callable[[], None]
    ) -> None:
        """Keep the lease reserved while the renewal thread repeats ``attempt``; then clean up."""

        def end() -> None:
            clean_up()
            self._end()

        self._is_in_background = True
        self._servers.repeat_later(attempt, end)

    def _end(self) -> None:
        session = self._servers.session
        # In a forked child the lock of the table may belong to a thread that does not exist.
        if self._record is not None and not session.is_foreign:
            session.leases.end_change(self._record, self)

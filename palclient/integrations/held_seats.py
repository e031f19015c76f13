"""A pool of seats that one process holds on behalf of a job's tasks in other processes."""

from __future__ import annotations

import threading
from collections.abc import Callable, Collection
from contextlib import suppress
from functools import partial
from typing import Any

from tenacity import (
    Retrying,
    retry_if_exception_type,
)

from palclient.client.client import Client
from palclient.client.lease import Lease
from palclient.errors import ClientClosed, ConfigError, LeaseLost, PalError, SeatsTaken
from palclient.formats.access_key import AccessKey
from palclient.messages import logs
from palclient.platforms.clock import monotonic

# Frameworks kill their processes without notice. The seats then stay checked out for this long, or
# for the servers' minimum TTL.
SHORT_TTL_S = 30.0
# The interval between attempts after a checkout fails, for example because there is no master.
RETRY_INTERVAL_S = 5.0
# A value of `LeaseLost.reason`, which applications may compare.
BUDGET_CLOSED = "the budget was closed, or its process does not answer"


class SharedSeatPool:
    """Holds up to ``limit`` seats as separate leases, so that a job can start with only a few.

    A background thread queues for the remaining seats. Lost seats are reclaimed.

    Args:
        feature: The name in the FEATURE line of the license file.
        limit: The maximum number of seats, at least 1.
        on_change: Called without arguments, on any thread, when ``count`` may have changed.
        wait: Seconds to wait for the first seat if all are in use; None means no limit.
        servers: SERVERNAME, as for ``checkout``.
        ini: The path of an INI file that sets SERVERNAME.
        app: The application whose configuration directories are searched.
        ini_names: The file names to search for.
        publisher_keys: The publisher's public keys.
        access_key: The access key, if the servers require one.
        license_file: A node-locked license, which is tried before the servers.
        trial_file: A trial license, which is tried last.
        arguments: Additional arguments for ``Client.checkout``.

    Raises:
        PalError: The first seat could not be checked out. See ``checkout``.
    """

    def __init__(
        self,
        feature: str,
        limit: int,
        *,
        on_change: Callable[[], None],
        wait: float | None,
        servers: Any = None,
        ini: Any = None,
        app: str | None = None,
        ini_names: tuple[str, ...] | None = None,
        publisher_keys: Collection[str] = (),
        access_key: str | AccessKey | None = None,
        license_file: Any = None,
        trial_file: Any = None,
        **arguments: Any,
    ) -> None:
        if type(limit) is not int or limit < 1:
            raise ConfigError(f"The number of seats must be a positive integer, got {limit!r}.")
        self.limit = limit
        self._feature = feature
        self._checkout_kwargs = {"ttl": SHORT_TTL_S, **arguments}
        self._on_change = on_change
        self._client = Client(
            servers,
            ini=ini,
            app=app,
            ini_names=ini_names,
            publisher_keys=publisher_keys,
            access_key=access_key,
            license_file=license_file,
            trial_file=trial_file,
            on_event=lambda _: on_change(),
        )
        self._closing = threading.Event()
        try:
            self._leases = [self._checkout(wait=wait)]
            self._checkout_free_seats()
        except BaseException:
            self._client.close()
            raise
        if len(self._leases) < limit:
            threading.Thread(
                target=self._queue_for_remaining_seats, name="palclient-seats", daemon=True
            ).start()

    @property
    def count(self) -> int:
        """The number of seats currently held."""
        return sum(lease.valid for lease in self._leases)

    def close(self) -> None:
        """Release all seats. Blocks for up to 2 s."""
        self._closing.set()
        self._client.close()

    def _checkout(self, *, wait: float | None) -> Lease:
        return self._client.checkout(self._feature, wait=wait, **self._checkout_kwargs)

    def _checkout_free_seats(self) -> None:
        while len(self._leases) < self.limit:
            try:
                self._leases.append(self._checkout(wait=0))
            except SeatsTaken:
                return

    def _queue_for_remaining_seats(self) -> None:
        """Check out the remaining seats one at a time as they become free, retrying on errors."""
        warn = partial(logs.write, "warning", "%s: waiting for more seats: %s", self._feature)
        retry_until_done(
            self._checkout_remaining_seats, PalError, on_error=warn, sleep=self._closing.wait
        )

    def _checkout_remaining_seats(self) -> None:
        with suppress(ClientClosed):
            while len(self._leases) < self.limit:
                self._leases.append(self._checkout(wait=None))
                self._on_change()


def retry_until_done(
    action: Callable[[], None],
    retry_on: type[Exception],
    *,
    on_error: Callable[[Any], Any],
    sleep: Callable[[float], Any],
) -> None:
    """Call ``action`` until it succeeds, passing each ``retry_on`` exception to ``on_error``.

    Attempts start at least ``RETRY_INTERVAL_S`` apart. To cancel the loop, interrupt ``sleep`` and
    make ``action`` return.
    """
    attempt_started_at = 0.0
    retrying = Retrying(
        retry=retry_if_exception_type(retry_on),
        wait=lambda _: max(0.0, attempt_started_at + RETRY_INTERVAL_S - monotonic()),
        sleep=sleep,
        before_sleep=lambda state: on_error(state.outcome and state.outcome.exception()),
    )
    for attempt in retrying:
        attempt_started_at = monotonic()
        with attempt:
            action()


class TaskSeatAssignment:
    """A task's claim on a budget's seat, as returned by ``with budget.seat() as loan``.

    The task's process renews the claim. If the process is paused until the claim expires, another
    task may have taken the seat, so the seat counts as lost.
    """

    def __init__(self, feature: str, duration_s: float, requested_at: float) -> None:
        self._feature = feature
        self._duration_s = duration_s
        self.since = requested_at
        # When the last confirmed request was sent.
        self._confirmed_at = requested_at
        self._lost_reason = ""

    @property
    def valid(self) -> bool:
        """Whether this task still has exclusive use of the seat."""
        if not self._lost_reason and monotonic() - self._confirmed_at > self._duration_s:
            self.end(f"it was not renewed for more than {self._duration_s:g} s")
        return not self._lost_reason

    def ensure_held(self) -> None:
        """Raise ``LeaseLost`` if the seat is lost. Leaving the ``with`` block also checks this."""
        if not self.valid:
            raise LeaseLost(
                f"{self._feature}: this task has lost its seat: {self._lost_reason}.",
                reason=self._lost_reason,
                last_confirmed_s_ago=monotonic() - self._confirmed_at,
            )

    def confirm(self, requested_at: float) -> None:
        """Record a successful renewal that was sent at ``requested_at``. A lost seat stays lost."""
        if self.valid:
            self._confirmed_at = requested_at

    def end(self, reason: str) -> None:
        """Mark the seat as lost. The first reason is kept."""
        self._lost_reason = self._lost_reason or reason


def make_budget_closed_error(feature: str) -> LeaseLost:
    """Create the error for a task that requests a seat from a closed budget."""
    return LeaseLost(
        f"{feature}: this task cannot get a seat: {BUDGET_CLOSED}.",
        reason=BUDGET_CLOSED,
        last_confirmed_s_ago=0.0,
    )

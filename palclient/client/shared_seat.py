"""``seat``: one seat of a feature that all callers in a process share.

The seats are kept in this module. A global of an application would not do: process pools copy the
functions that they run together with such globals, and each copy would take a seat of its own.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Collection
from contextlib import suppress
from functools import partial
from itertools import count
from math import inf
from typing import Any

from palclient.client.arguments import DEFAULT_TIMEOUT_S, check_timeout
from palclient.client.client import Client
from palclient.client.default_clients import find_default
from palclient.client.lease import Lease
from palclient.core.checkout import WaitLimits
from palclient.core.flow import Flow, Step
from palclient.core.lease_states import Phase
from palclient.errors import PalError, TriadUnavailable
from palclient.formats.access_key import AccessKey
from palclient.models import ServerName
from palclient.platforms import MAX_WAIT_S
from palclient.platforms.clock import monotonic
from palclient.runtime.process_exit import Mutex
from palclient.runtime.thread_loop import LONG_SLICE_S

# How long a seat without users is kept: the next task of a pool often follows at once.
LINGER_S = 2.0
# For a thread that has spent its timeout on waiting for another: it needs an error of its own.
LAST_TRY_S = 0.1
# How long a thread with the timeout 0, which asks each node once, waits for another.
ONCE_S = 5.0

_seats: dict[object, SharedSeat] = {}
# By the arguments of a call: the seat that it last got, under the configuration of that time.
_latest_seats: dict[object, SharedSeat] = {}
_user_numbers = count()


def share_lease(
    feature: str,
    *,
    servers: str | ServerName | None,
    ini: str | os.PathLike[str] | None,
    app: str | None,
    ini_names: Collection[str] | None,
    publisher_keys: Collection[str],
    access_key: str | AccessKey | None,
    license_file: str | os.PathLike[str] | None,
    trial_file: str | os.PathLike[str] | None,
    **arguments: Any,
) -> SharedLease:
    """Return a new user's view of the shared seat; see ``palclient.seat``."""
    client, name = find_default(
        Client,
        servers=servers,
        ini=ini,
        app=app,
        ini_names=ini_names,
        publisher_keys=publisher_keys,
        access_key=access_key,
        license_file=license_file,
        trial_file=trial_file,
    )
    key = (name, feature, arguments["version"], arguments["count"])
    timeout, wait = arguments.pop("timeout"), arguments.pop("wait")
    limits = WaitLimits(
        timeout_s=check_timeout(DEFAULT_TIMEOUT_S if timeout is None else timeout),
        wait_s=inf if wait is None else check_timeout(wait),
    )
    # setdefault is atomic.
    seat = _seats.setdefault(key, SharedSeat())
    sources = client._sources  # noqa: SLF001 - private to this package
    files = (sources.license_file, sources.trial_file)
    call = (key[1:], str(servers), str(ini), app, files, sources.keys)
    latest = _latest_seats.get(call, seat)
    # After the user has saved a server, the process must not take a second seat there.
    seat = _latest_seats[call] = latest if latest is not seat and latest.serves(client) else seat
    user = next(_user_numbers)
    shared = seat.acquire(user, partial(client.checkout, feature, **arguments), limits)
    return SharedLease(shared, user)


def return_unused_seats() -> None:
    """Return the seats that have no user now, instead of after ``LINGER_S``. Does not block."""
    for seat in tuple(_seats.values()):
        if (shared := seat.current) is not None:
            seat.return_if_unused(shared)


class LeaseUsers:
    """A lease with its users."""

    def __init__(self, lease: Lease, user: int) -> None:
        self.lease = lease
        # By number. Removed without a lock, since a finalizer may do it.
        self.users: dict[int, None] = {user: None}
        self.wake: Callable[[], None] = lambda: None

    def leave(self, user: int) -> None:
        """Remove a user. Takes no lock."""
        self.users.pop(user, None)
        self.wake()


class SharedSeat:
    """The lease that new users get, if there is one."""

    def __init__(self) -> None:
        # Held during a checkout, so that others wait for its result.
        self.acquiring = Mutex()
        # Never held for long: the renewal thread takes it, too.
        self._changing = Mutex()
        self.current: LeaseUsers | None = None
        # Whether the last checkout ended because no master answered.
        self._was_unanswered = False

    def serves(self, client: Client) -> bool:
        """Return whether the lease is valid, and has a local license or this client's servers."""
        shared = self.current
        if shared is None or not (lease := shared.lease).valid:
            return False
        return lease.is_local or lease._session.route == client._open_locally().route  # noqa: SLF001

    def acquire(self, user: int, checkout: Callable[..., Lease], limits: WaitLimits) -> LeaseUsers:
        """Join the lease, or check it out. Waiting for another thread uses up the limits."""
        began, turn = monotonic(), self.acquiring.lock
        until = began + (limits.timeout_s or ONCE_S) + limits.wait_s
        try:
            while (left_s := until - monotonic()) > 0:
                if turn.acquire(timeout=min(left_s, LONG_SLICE_S, MAX_WAIT_S)):
                    break
            return self.join(user) or self._check_out(user, checkout, limits, monotonic() - began)
        finally:
            with suppress(RuntimeError):  # the turn has not come
                turn.release()

    def _check_out(
        self, user: int, checkout: Callable[..., Lease], limits: WaitLimits, waited_s: float
    ) -> LeaseUsers:
        queued_s = 0.0 if self._was_unanswered else min(waited_s, limits.wait_s)
        timeout_s = max(limits.timeout_s - (waited_s - queued_s), min(limits.timeout_s, LAST_TRY_S))
        try:
            lease = checkout(timeout=timeout_s, wait=limits.wait_s - queued_s)
        except PalError as error:
            self._was_unanswered = isinstance(error, TriadUnavailable)
            # The thread whose turn it is may have taken the last seat meanwhile.
            if shared := self.join(user):
                return shared
            raise
        self._was_unanswered = False
        if shared := self.join(user):
            lease.checkin(wait=False)
            return shared
        return self.begin(lease, user)

    def join(self, user: int) -> LeaseUsers | None:
        """Add a user. Returns the lease with its users, or None if there is none that is valid."""
        with self._changing.lock:
            shared = self.current
            if shared is None or not shared.lease.valid:
                return None
            shared.users[user] = None
            return shared

    def begin(self, lease: Lease, user: int) -> LeaseUsers:
        """Share a new lease; a lost one stays with those who use it."""
        shared = LeaseUsers(lease, user)
        with self._changing.lock:
            self.current = shared
        self._watch(shared)
        return shared

    def _watch(self, shared: LeaseUsers) -> None:
        """Have the thread that renews the lease return it after its last use."""
        session = shared.lease._session  # noqa: SLF001 - private to this package
        if not (session.is_foreign or session.is_closed):
            shared.wake = session.renewal_thread.submit(self._return_unused(shared)).wake
            if not shared.users:
                shared.wake()

    def _return_unused(self, shared: LeaseUsers) -> Flow[None]:
        """Return the lease when it has had no user for ``LINGER_S``."""
        unused_since: float | None = None
        while True:
            wake_at = None if unused_since is None else unused_since + LINGER_S
            try:
                event = yield Step(wake_at=wake_at)
            except GeneratorExit:
                # The thread of a session ends when its last lease has moved to other servers.
                if shared.lease._record.phase is not Phase.RETURNED:  # noqa: SLF001
                    with suppress(PalError):
                        self._watch(shared)
                raise
            if shared.users:
                unused_since = None
            elif unused_since is None:
                unused_since = event.now
            elif event.now >= unused_since + LINGER_S and self.return_if_unused(shared):
                return

    def return_if_unused(self, shared: LeaseUsers) -> bool:
        """Return the lease unless it has a user; say whether it had none."""
        with self._changing.lock:
            if shared.users:
                return False
            self.current = None if self.current is shared else self.current
        shared.lease.checkin(wait=False)
        return True


class SharedLease(Lease):
    """The lease of a shared seat, as one of its users has it.

    ``checkin`` ends this use; the seat is returned a little after the last one.
    """

    __slots__ = ("_shared", "_user")

    def __init__(self, shared: LeaseUsers, user: int) -> None:
        super().__init__(shared.lease._session, shared.lease._record)  # noqa: SLF001
        self._shared = shared
        self._user = user

    def checkin(self, *, wait: bool = True) -> None:  # noqa: ARG002 - as in Lease
        """End this use. Calling this twice is harmless; ``wait`` has no effect."""
        self._first_session, self._record = self._session, self._record.copy_as_returned()
        self._shared.leave(self._user)

    def _drop(self) -> None:
        self._shared.leave(self._user)

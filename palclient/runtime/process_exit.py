"""Release seats when the process exits, and reset state in forked children.

Objects whose state a forked child must not use are registered here, and their ``after_fork`` is
called in the child. At interpreter exit, all seats are released within 2 s. Errors are logged, not
raised.
"""

from __future__ import annotations

import atexit
import os
import sys
import weakref
from collections.abc import Callable
from contextlib import suppress
from typing import Protocol

from palclient.core.flow import Flow, RequestSender
from palclient.messages import logs
from palclient.platforms.clock import monotonic
from palclient.platforms.locks import new_lock
from palclient.runtime.blocking_runner import run
from palclient.transport.sockets import socket_creation

# The time allowed at exit for releasing one session's seats, and for all sessions together.
OWNER_EXIT_TIMEOUT_S = 1.0
TOTAL_EXIT_TIMEOUT_S = 2.0
# Before 3.11.6, Python may crash if a thread starts another one while the interpreter shuts down.
THREAD_EXIT_TIMEOUT_S = 0.2 if sys.version_info < (3, 11, 6) else 0.0


class ForkAware(Protocol):
    """An object with state that a forked child must not use."""

    def after_fork(self) -> None:
        """Drop the parent's resources in a forked child."""


class SeatOwner(Protocol):
    """An object that holds seats."""

    def after_fork(self) -> None:
        """Drop the parent's resources in a forked child."""

    @property
    def transport(self) -> RequestSender:
        """The transport for ``close_flow``."""

    def close_flow(self, timeout_s: float) -> Flow[None]:
        """Release all seats within the timeout, and refuse new checkouts."""

    def join_renewal_thread(self, timeout_s: float) -> None:
        """Wait for the thread that ``close_flow`` has stopped."""


class ForkSafeLock:
    """A lock that is unlocked in a forked child, even if a thread in the parent held it.

    Use ``with mutex.lock``. The class is deliberately not a context manager: KeyboardInterrupt
    inside a pure-Python ``__enter__`` or ``__exit__`` could leave the lock held forever.
    """

    __slots__ = ("__weakref__", "lock")

    def __init__(self) -> None:
        self.lock = new_lock()
        _fork_aware_objects.add(self)

    def after_fork(self) -> None:
        """Replace the lock in a forked child."""
        self.lock = new_lock()


# These are global because the interpreter's hooks take no arguments.
_fork_aware_objects: weakref.WeakSet[ForkAware] = weakref.WeakSet()
_seat_owners: weakref.WeakSet[SeatOwner] = weakref.WeakSet()
_finalizer_cancellers: weakref.WeakKeyDictionary[SeatOwner, Callable[[], object]] = (
    weakref.WeakKeyDictionary()
)
# Called when the process has survived a signal that ran `close_all`. They must take no locks.
resume_callbacks: list[Callable[[], None]] = []


def register(owner: SeatOwner) -> None:
    """Arrange to release ``owner``'s seats at exit, and to reset it in forked children."""
    _fork_aware_objects.add(owner)
    _seat_owners.add(owner)
    # Re-register every time, because multiprocessing clears the atexit list in its children.
    atexit.unregister(close_all)
    atexit.register(close_all)
    multiprocessing_util = sys.modules.get("multiprocessing.util")
    # multiprocessing children exit without running atexit, but they do run its finalizers.
    if multiprocessing_util is not None:
        finalizer = multiprocessing_util.Finalize(None, close_all, exitpriority=0)
        # Cancel the finalizer when the owner is garbage-collected, so that they do not pile up.
        _finalizer_cancellers[owner] = weakref.finalize(owner, finalizer.cancel)


def unregister(owner: SeatOwner) -> None:
    """Cancel the exit finalizer of an owner that has released its seats."""
    _finalizer_cancellers.pop(owner, lambda: None)()


def list_seat_owners() -> list[SeatOwner]:
    """Return the objects in this process that may hold seats."""
    return list(_seat_owners)


def close_all() -> None:
    """Release all seats within 2 s. Never raises; KeyboardInterrupt aborts the release."""
    with suppress(KeyboardInterrupt):
        close_each(list_seat_owners())


def close_each(owners: list[SeatOwner], per_owner_s: float = OWNER_EXIT_TIMEOUT_S) -> None:
    """Release every owner's seats, dividing the total exit timeout fairly among them."""
    deadline = monotonic() + TOTAL_EXIT_TIMEOUT_S
    for index, owner in enumerate(owners):
        remaining_owners = len(owners) - index
        timeout_s = min(per_owner_s, (deadline - monotonic()) / remaining_owners)
        if timeout_s > 0:
            try:
                owner_deadline = monotonic() + timeout_s
                run(owner.close_flow(timeout_s), owner.transport)
                owner.join_renewal_thread(min(THREAD_EXIT_TIMEOUT_S, owner_deadline - monotonic()))
            except Exception as error:  # noqa: BLE001
                # Keep going, so that the other owners' seats are still released.
                logs.write("error", "cannot return seats", error=error)


def _reset_after_fork() -> None:
    socket_creation.release()
    for owner in list(_fork_aware_objects):
        owner.after_fork()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(
        before=socket_creation.acquire,
        after_in_parent=socket_creation.release,
        after_in_child=_reset_after_fork,
    )

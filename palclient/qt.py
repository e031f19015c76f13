"""Get a license, and follow its state, in a program on PySide6 or PyQt6.

Import Qt before this module. ``docs/howto/desktop.md`` has an example.
"""

from __future__ import annotations

import os
import sys
import weakref
from collections.abc import Callable, Collection
from functools import partial
from typing import Any

from palclient.client.client_base import BaseClient
from palclient.client.lease import Lease
from palclient.client.lease_view import BaseLease
from palclient.client.session import Session
from palclient.dialog.loop import run_dialog, show_lease
from palclient.dialog.qt_view import QtView, repeat_in_qt
from palclient.dialog.reminder import Reminder
from palclient.dialog.request import select_checkout_arguments
from palclient.dialog.states import Acquisition
from palclient.errors import ConfigError
from palclient.events import Event
from palclient.models import Grant, LeaseState, ServerName
from palclient.platforms.clock import monotonic
from palclient.product import Product
from palclient.runtime.threads import run


def _find_qt() -> Any:
    for name in ("PySide6.QtCore", "PyQt6.QtCore"):
        if name in sys.modules:
            return sys.modules[name]
    raise ConfigError("palclient.qt needs Qt. Import PySide6 or PyQt6 before it.")


QtCore = _find_qt()
Signal = getattr(QtCore, "Signal", None) or QtCore.pyqtSignal
Slot = getattr(QtCore, "Slot", None) or QtCore.pyqtSlot


def acquire(  # noqa: D417 - ``checkout`` describes the others
    parent: Any,
    feature: str,
    *,
    title: str | None = None,
    product: Product | None = None,
    version: str = "0",
    count: int = 1,
    servers: str | ServerName | None = None,
    ini: str | os.PathLike[str] | None = None,
    app: str | None = None,
    ini_names: Collection[str] | None = None,
    timeout: float = 10.0,
    wait: float | None = None,
    reacquire: str = "auto",
    on_event: Callable[[Event], None] | None = None,
    publisher_keys: Collection[str] = (),
    offline: str = "prefer",
    ttl: float | None = None,
    access_key: str | None = None,
    license_file: str | os.PathLike[str] | None = None,
    trial_file: str | os.PathLike[str] | None = None,
) -> Lease | None:
    """Check out ``feature``, with a dialog if that takes over half a second or needs the user.

    Call it on the thread of the windows. It returns when it is done, and runs the event loop
    meanwhile. The arguments from ``version`` on are those of ``palclient.checkout``.

    Args:
        parent: A QWidget of the window that the dialog belongs to, or None.
        feature: The name in the license file.
        title: The title of the dialog.
        product: Adds the name of the program, buying, activation by key, whom to ask, and a daily
            reminder in the last days of a trial or a local license. With ``renews=True`` the keys
            are renewed, and the user is reminded, for as long as the lease lives.
        wait: Seconds to wait in the queue. By default, until a seat is free or the user cancels.
        offline: When to use a borrowed seat. By default, before contacting a server.

    Returns:
        The lease, or None if the user gives up or ``parent`` is closed. No seat is held then.

    Raises:
        ConfigError: An argument is invalid. All other errors are shown to the user.
    """
    acquisition = Acquisition(feature, title, select_checkout_arguments(locals()), product)
    lease = run_dialog(partial(QtView, parent), acquisition)
    if lease is not None and acquisition.product.renews:
        repeat_in_qt(Reminder(acquisition, partial(QtView, parent, is_modal=False)).step)
    return lease


def show_license(
    parent: Any, lease: Lease, *, title: str | None = None, product: Product | None = None
) -> None:
    """Show the license of a lease, valid or not, and let the user change it: "Help, License".

    The user can buy, enter a license, name a server, and borrow or return a seat. That takes effect
    on ``lease``; after a failure it keeps its present license. Call it on the thread of the
    windows. It returns when the user closes the window, and runs the event loop meanwhile. If the
    window for ``lease`` is already open, it is raised instead.

    Args:
        parent: A QWidget of the window that the dialog belongs to, or None.
        lease: From ``acquire``, or from any blocking checkout.
        title: The title of the dialog.
        product: As for ``acquire``.

    Raises:
        ConfigError: An argument is invalid. All other errors are shown to the user.
    """
    show_lease(partial(QtView, parent), lease, title, product)


class LeaseMonitor(QtCore.QObject):  # type: ignore[name-defined,misc]
    """Emits a signal at each change of a lease, on the thread that created this object.

    The argument of each signal is the id of the lease. ``suspect``: a renewal is late, and the seat
    is still held; ``recovered`` follows, or ``lost``. After ``lost`` comes ``held`` if the seat was
    taken again. ``changed``: the lease has another source, or its license or loan another end, as
    when a trial was bought or a seat borrowed.

    Args:
        watched: A lease, or a client, all of whose leases are watched. May be asynchronous.
        parent: The QObject that owns this one, or None.
    """

    held = Signal(str)
    suspect = Signal(str)
    lost = Signal(str)
    recovered = Signal(str)
    returned = Signal(str)
    changed = Signal(str)
    _woken = Signal()

    def __init__(self, watched: BaseClient[Any] | BaseLease, parent: Any = None) -> None:
        super().__init__(parent)
        self._watched = watched
        self._states: dict[str, LeaseState] = {}
        self._sources: dict[str, object] = {}
        # Queued: the client reports on its own threads.
        self._woken.connect(self._report, QtCore.Qt.ConnectionType.QueuedConnection)
        self._watcher = _WeakWatcher(self)
        if isinstance(watched, BaseLease):
            self._sources[watched.id] = _describe_source(watched.grant)
            self._watcher.attach(watched._session)  # noqa: SLF001 - the same package
        else:
            # Opening it here would read files and import httpx on the thread of the windows.
            watched._shared.when_open(self._watcher.attach)  # noqa: SLF001 - the same package

    @Slot()  # type: ignore[untyped-decorator]
    def cancel(self) -> None:
        """Return the lease, or close the client with its checkouts under way. Does not block."""
        if isinstance(self._watched, Lease):
            # For a shared seat this ends only this use.
            self._watched.checkin(wait=False)
        elif isinstance(self._watched, BaseLease):
            self._watched._session.return_later(self._watched.id)  # noqa: SLF001
        elif session := self._watched._shared.close():  # noqa: SLF001 - the same package
            run(session.close_flow(0.0, is_followed=True), session.transport)
            session.close_later()

    def _read_leases(self) -> dict[str, tuple[LeaseState, Grant]]:
        if isinstance(lease := self._watched, BaseLease):
            return {lease.id: (lease.state, lease.grant)}
        session = self._watcher.session
        records, now = [] if session is None else session.list_records(), monotonic()
        return {record.id: (record.state(now), record.grant) for record in records}

    def _report(self) -> None:
        """Emit what has changed since the last call."""
        leases = self._read_leases()
        states, self._states = self._states, {key: state for key, (state, _) in leases.items()}
        now = {key: _describe_source(grant) for key, (_, grant) in leases.items()}
        sources, self._sources = self._sources, now
        for lease_id in {**states, **self._states}:
            old = states.get(lease_id)
            new = self._states.get(lease_id, LeaseState.RETURNED)
            if new is old:
                continue
            if new is LeaseState.HELD:
                signal = self.recovered if old is LeaseState.SUSPECT else self.held
            else:
                signal = getattr(self, new.value, self.lost)
            signal.emit(lease_id)
        for lease_id, source in now.items():
            if sources.get(lease_id, source) != source:
                self.changed.emit(lease_id)


def _describe_source(grant: Grant) -> object:
    """Return what a status bar shows of a grant. A new seat of the same servers changes nothing."""
    terms = (grant.version, grant.license_expires, grant.vendor_string)
    return grant.cluster, grant.is_local, grant.is_trial, grant.borrowed_until, terms


class _WeakWatcher:
    """Called by the client at every event; does not keep the monitor alive."""

    def __init__(self, monitor: LeaseMonitor) -> None:
        self._monitor = weakref.ref(monitor)
        self.session: Session | None = None

    def attach(self, session: Session) -> None:
        """Watch this session from now on. From any thread."""
        self.session = session
        session.family.watchers.add(self)
        self()

    def __call__(self) -> None:
        monitor = self._monitor()
        try:
            if monitor is not None:
                monitor._woken.emit()  # noqa: SLF001 - defined above
                return
        except RuntimeError:
            # Qt has deleted its half of the object.
            pass
        if self.session is not None:
            self.session.family.watchers.discard(self)

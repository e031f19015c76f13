"""The ``local_license`` fixture: node-locked licenses and trials for application tests."""

from __future__ import annotations

import threading
from collections.abc import Callable
from contextlib import suppress
from datetime import timedelta
from pathlib import Path
from typing import Any

from palclient.client import wall_clock
from palclient.client.sessions.session import ClusterSession
from palclient.client.sources.local.license import read_today
from palclient.client.sources.switching import LicenseSourceRefresher
from palclient.core.checkout import CheckoutTimeouts
from palclient.core.leases.lease_table import OfflineLease
from palclient.errors import PalError
from palclient.issuing import Feature, PublisherKey, issue_on
from palclient.licenses.computer import computer_id
from palclient.licenses.file.signing import SigningKey
from palclient.platforms.clock import monotonic
from palclient.runtime import process_exit
from palclient.runtime.blocking_runner import run
from palclient.runtime.file_io import BackgroundFileTask
from palclient.runtime.renewal_thread import RenewalThread

OTHER_MACHINE_HOSTID = "0200DEADBEEF"
# How long `move_clock` waits for a server that is down.
SOURCE_SWITCH_TIMEOUT_S = 3.0
TEARDOWN_TIMEOUT_S = 10.0
POLL_INTERVAL_S = 0.01


class LocalLicenses:
    """A publisher for one test, with its own license file and clock.

    Attributes:
        path: The path to pass as ``license_file``. It does not exist until a license is written.
        trial_path: The path to pass as ``trial_file``; see `write_trial`.
        key: The publisher's key. ``publisher_keys`` contains the public key.
    """

    def __init__(
        self,
        folder: Path,
        patch: Callable[[object, str, object], None],
        publisher: SigningKey | None = None,
    ) -> None:
        """Set up a test signing key, and ``patch`` the client's clock for `move_clock`."""
        self.path = folder / "license.lic"
        self.trial_path = folder / "trial.lic"
        self.key = PublisherKey.generate() if publisher is None else PublisherKey(publisher)
        self.publisher_keys = [self.key.public]
        self._clock_offset_s = 0.0
        self._has_moved_clock = False
        real_clock = wall_clock.read_clock
        patch(wall_clock, "read_clock", lambda: real_clock() + self._clock_offset_s)

    @property
    def arguments(self) -> dict[str, Any]:
        """Keyword arguments for ``checkout``, including ``trial_file`` once it is written."""
        trial = {"trial_file": self.trial_path} if self.trial_path.exists() else {}
        return {"license_file": self.path, "publisher_keys": self.publisher_keys, **trial}

    def write(self, feature: str, *, other_machine: bool = False, **terms: Any) -> Path:
        """Write a license for this computer or another; ``terms`` are passed to ``Feature``."""
        hostid = OTHER_MACHINE_HOSTID if other_machine else computer_id()
        return self._write_license(Feature(feature, **terms), hostid, self.path)

    def write_trial(
        self, feature: str, *, days: int = 30, shipped: bool = False, **terms: Any
    ) -> Path:
        """Write a trial that lasts ``days`` from first use, to `trial_path` if ``shipped``."""
        path = self.trial_path if shipped else self.path
        return self._write_license(Feature(feature, trial_days=days, **terms), None, path)

    def issue(self, feature: str, *, days: int | None = None, **terms: Any) -> str:
        """Return the text of a license for this computer, without writing a file.

        With ``days``, the license is valid until that many days after the simulated date.
        """
        if days is not None:
            terms["expires"] = read_today() + timedelta(days)
        features = [Feature(feature, **terms)]
        return issue_on(None, self.key, vendor="test", features=features, hostid=computer_id())

    def move_clock(self, *, days: float) -> None:
        """Move this process's date forward, or backward with a negative value, to test expiry.

        Node-locked licenses and borrowed seats that run out expire before this returns. A lease
        whose node-locked license expires falls back to its next source, such as a server, so this
        may block on a request.
        """
        self._clock_offset_s += days * 86_400
        self._has_moved_clock = True
        offline_leases = [
            (session, lease)
            for session in _list_sessions()
            for lease in session.leases.list_offline_leases()
        ]
        for session, lease in offline_leases:
            if lease.record.is_valid(monotonic()):
                _fast_forward_lease(session, lease, days * 86_400)

    def _write_license(self, feature: Feature, hostid: str | None, path: Path) -> Path:
        # Omit the issue date, because a test may move the clock into the past.
        text = issue_on(None, self.key, vendor="test", features=[feature], hostid=hostid)
        path.write_text(text, encoding="utf-8")
        return path


def _fast_forward_lease(session: ClusterSession, lease: OfflineLease, seconds: float) -> None:
    """Simulate the passage of ``seconds`` for a lease that is held without a server.

    Leases expire by the monotonic clock, so patching the date alone would not affect them.
    """
    record = lease.record
    can_switch_license = record.grant.is_local and record.reacquire
    if can_switch_license and not record.is_valid(monotonic() + seconds):
        # Just before a node-locked license expires, a real client looks for another license.
        with suppress(PalError):
            timeouts = CheckoutTimeouts(timeout_s=SOURCE_SWITCH_TIMEOUT_S)
            refresher = LicenseSourceRefresher(record, timeouts, None)
            run(refresher.flow(), session.transport)
    with session.leases.lock:
        if session.leases.get_offline_lease(record.id) is lease:  # It has not switched licenses.
            session.leases.shorten(record, seconds)
    session.leases.update_states(monotonic())
    session.leases.wake()  # Let the background task see the new expiry time.


class LocalLeaseTracker:
    """Keeps a test's leases out of the developer's state directory. Create it before the test.

    Background threads look for a new license for an expired lease, and record the use of those
    that they read. A check-in does not wait for them, so they can outlive the test's directory.
    """

    def __init__(self) -> None:
        self._ids_before_test = {
            record.id for session in _list_sessions() for record in session.leases.list_all()
        }

    def end_test(self) -> None:
        """Check in the test's expired leases, and wait for file access in progress."""
        deadline = monotonic() + TEARDOWN_TIMEOUT_S
        for session in _list_sessions():
            for lease in session.leases.list_offline_leases():
                # A valid lease stays open, because a later test may still use it.
                has_expired = lease.record.grant.is_local and not lease.record.is_valid(monotonic())
                if has_expired and lease.record.id not in self._ids_before_test:
                    session.checkin_later(lease.record.id)
            _wait_for_current_step(session.renewal_thread, deadline)
            # Tasks with the same key run one at a time, so this one waits for a running fallback.
            task = BackgroundFileTask(session._fallback_queue, lambda: None)  # noqa: SLF001
            task.poll(deadline - monotonic())


def _list_sessions() -> list[ClusterSession]:
    return [
        owner
        for owner in process_exit.list_seat_owners()
        if isinstance(owner, ClusterSession) and not owner.is_inherited
    ]


def _wait_for_current_step(thread: RenewalThread, deadline: float) -> None:
    """Wait until the thread has exited or runs a callback, which it only does between steps."""
    exited = thread._exit_event  # noqa: SLF001
    if exited is None or exited.is_set():
        return
    called = threading.Event()
    thread.call_soon(called.set)
    while not (called.is_set() or exited.is_set()) and monotonic() < deadline:
        called.wait(POLL_INTERVAL_S)

"""The ``local_license`` fixture: node-locked licenses and trials for application tests."""

from __future__ import annotations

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
from palclient.core.lease_table import OfflineLease
from palclient.errors import PalError
from palclient.issuing import Feature, PublisherKey, issue_on
from palclient.licenses.computer import computer_id
from palclient.licenses.file.signing import SigningKey
from palclient.platforms.clock import monotonic
from palclient.runtime import process_exit
from palclient.runtime.blocking_runner import run

OTHER_MACHINE_HOSTID = "0200DEADBEEF"
# How long `move_clock` waits for a server that is down.
SOURCE_SWITCH_TIMEOUT_S = 3.0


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
        self.path, self.trial_path = folder / "license.lic", folder / "trial.lic"
        self.key = PublisherKey.generate() if publisher is None else PublisherKey(publisher)
        self.publisher_keys = [self.key.public]
        self._clock_offset_s, true_clock = 0.0, wall_clock.read_clock
        patch(wall_clock, "read_clock", lambda: true_clock() + self._clock_offset_s)

    @property
    def arguments(self) -> dict[str, Any]:
        """Keyword arguments for ``checkout``, including ``trial_file`` once it is written."""
        shipped = {"trial_file": self.trial_path} if self.trial_path.exists() else {}
        return {"license_file": self.path, "publisher_keys": self.publisher_keys, **shipped}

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
        """Return the text of a license for this computer, as a shop does. Writes no file.

        With ``days``, its last day is that many days after the simulated date.
        """
        if days is not None:
            terms["expires"] = read_today() + timedelta(days)
        features = [Feature(feature, **terms)]
        return issue_on(None, self.key, vendor="test", features=features, hostid=computer_id())

    def move_clock(self, *, days: float) -> None:
        """Move this process's date forward, or backward with a negative value.

        If this takes an active lease past the end of its node-locked license or borrowing period,
        that source has expired when the call returns. A lease on a node-locked license has also
        switched to its next source, which may block on a request.
        """
        self._clock_offset_s += days * 86_400
        sessions = [
            each for each in process_exit.list_seat_owners() if isinstance(each, ClusterSession)
        ]
        uses = [(each, use) for each in sessions for use in each.leases.list_offline_leases()]
        for session, use in uses:
            if not session.is_inherited and use.record.is_valid(monotonic()):
                _fast_forward_lease(session, use, days * 86_400)

    def _write_license(self, feature: Feature, hostid: str | None, path: Path) -> Path:
        # Without a day of issue, since a test may move the clock to before today.
        text = issue_on(None, self.key, vendor="test", features=[feature], hostid=hostid)
        path.write_text(text, encoding="utf-8")
        return path


def _fast_forward_lease(session: ClusterSession, use: OfflineLease, seconds: float) -> None:
    """Bring the end of a lease nearer, which counts its time on a clock that no date changes."""
    record = use.record
    if record.grant.is_local and record.reacquire and not record.is_valid(monotonic() + seconds):
        # In real time the lease would have looked for a seat just before its end.
        with suppress(PalError):
            choice = LicenseSourceRefresher(
                record, CheckoutTimeouts(timeout_s=SOURCE_SWITCH_TIMEOUT_S), None
            )
            run(choice.flow(), session.transport)
    with session.leases.lock:
        if session.leases.get_offline_lease(record.id) is use:
            session.leases.shorten(record, seconds)
    session.leases.update_states(monotonic())
    session.leases.wake()

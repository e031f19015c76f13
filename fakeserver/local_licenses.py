"""Local licenses and trials for the tests of an application: the fixture ``local_license``."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

from palclient.client import borrowing
from palclient.issuing import Feature, PublisherKey, issue_on
from palclient.licenses.computer import computer_id

OTHER_MACHINE = "0200DEADBEEF"


class LocalLicenses:
    """A publisher for one test, with one license file and a clock of its own.

    Attributes:
        path: What to pass as ``license_file``. It does not exist until a license is written.
        key: The publisher's key. ``publisher_keys`` has its public half.
    """

    def __init__(self, folder: Path, patch: Callable[[object, str, object], None]) -> None:
        self.path, self.key = folder / "license.lic", PublisherKey.generate()
        self.publisher_keys = [self.key.public]
        self._ahead_s, true_clock = 0.0, borrowing.read_clock
        patch(borrowing, "read_clock", lambda: true_clock() + self._ahead_s)

    @property
    def arguments(self) -> dict[str, Any]:
        """``license_file`` and ``publisher_keys``, for ``checkout(feature, **arguments)``."""
        return {"license_file": self.path, "publisher_keys": self.publisher_keys}

    def write(self, feature: str, *, other_machine: bool = False, **terms: Any) -> Path:
        """Write a license for this computer or another; ``terms`` are those of ``Feature``."""
        hostid = OTHER_MACHINE if other_machine else computer_id()
        return self._issue(Feature(feature, **terms), hostid)

    def write_trial(self, feature: str, *, days: int = 30, **terms: Any) -> Path:
        """Write a trial that ends ``days`` after its first use."""
        return self._issue(Feature(feature, trial_days=days, **terms), None)

    def move_clock(self, *, days: float) -> None:
        """Let later checkouts in this process see a later time, or with a minus an earlier one."""
        self._ahead_s += days * 86_400

    def _issue(self, feature: Feature, hostid: str | None) -> Path:
        # Without a day of issue, since a test may move the clock to before today.
        text = issue_on(None, self.key, vendor="test", features=[feature], hostid=hostid)
        self.path.write_text(text, encoding="utf-8")
        return self.path

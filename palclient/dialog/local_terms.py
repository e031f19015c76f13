"""What ``license_file`` promises beyond the running lease, and when to remind of its end."""

from __future__ import annotations

from contextlib import suppress
from datetime import date, timedelta

from palclient.client import borrowing
from palclient.client.first_and_last_use import FirstAndLastUse
from palclient.client.local_license import check_installable, find_license
from palclient.dialog.standing import DAY_S
from palclient.errors import ConfigError, PalError
from palclient.licenses.file.feature_lines import parse_date
from palclient.licenses.file.reader import read_license_file
from palclient.licenses.local import is_trial
from palclient.values import Value


class Terms(Value):
    """To whom the program is licensed, and the last day with all renewals; None for no end."""

    licensee: str
    last_day: date | None

    def outlasts(self, day: date | None) -> bool:
        """Return whether a renewal follows a license with this last day."""
        return day is not None and (self.last_day is None or self.last_day > day)


def read_terms(
    path: str, feature: str, version: str, keys: tuple[bytes, ...], last_day: date | None
) -> Terms:
    """Follow the renewals that leave no gap after ``last_day``. Blocks for reading the file."""
    licensee = ""
    with suppress(PalError):
        licensee = find_license(path, feature, version, keys, only="bought").licensee
    starts = {}
    with suppress(PalError):
        for line in read_license_file(path).features:
            if line.name == feature and not is_trial(line):
                starts[line] = parse_date(line.attribute("START") or "") or date.min
    for line in sorted(starts, key=starts.__getitem__):
        if last_day is None or starts[line] - last_day > timedelta(1):
            break
        with suppress(PalError):
            check_installable(path, feature, version, keys, among=[line.sign or ""])
            last_day = line.expiry and max(last_day, line.expiry)
    return Terms(licensee=licensee, last_day=last_day)


def claim_reminder(name: str) -> bool:
    """Return whether this user may be reminded of the product ``name`` now, and note it.

    A reminder that cannot be noted is left out: it would come at every start.
    """
    record, now = FirstAndLastUse(f"reminder of {name}"), borrowing.read_clock()
    try:
        record.read()
        if record.used_at is not None and now < record.used_at + DAY_S:
            return False
        record.note(now)
    except ConfigError:
        return False
    return True

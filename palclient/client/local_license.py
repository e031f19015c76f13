"""Check out from a local license: a signed file that needs no server.

Loaded only by programs that pass ``license_file``.
"""

from __future__ import annotations

import os
import socket
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from datetime import UTC, date, datetime, time
from math import inf

from palclient.client import borrowing
from palclient.client.use_record import UseRecord
from palclient.core.borrowing import CLOCK_SLACK_S
from palclient.core.flow import Flow, Result
from palclient.core.lease_table import LeaseRecord
from palclient.core.protocol import CheckoutRequest
from palclient.errors import ConfigError, LocalLicenseRefused, PalError
from palclient.licenses.file.feature_lines import FeatureLine, parse_date
from palclient.licenses.file.hostid import is_hostid_of
from palclient.licenses.file.model import LicenseFile
from palclient.licenses.file.reader import read_license_file
from palclient.licenses.file.signing import Signature, check_signature, read_sign
from palclient.licenses.local import explain_not_local, find_trial_days, is_trial
from palclient.licenses.machine import machine_ids
from palclient.licenses.versions import version_key
from palclient.models import Grant
from palclient.platforms.clock import monotonic

DAY_S = 86_400

# FLEXnet's error number for each cause. Of several lines, the one that came furthest is reported.
_CODES = {
    "missing": -1,
    "unreadable": -2,
    "no-line": -5,
    "other-publisher": -8,
    "changed": -8,
    "not-local": -2,
    "other-machine": -9,
    "version": -21,
    "state": None,
    "not-started": -11,
    "trial-ended": -10,
    "ended": -10,
    "clock": -88,
}


@dataclass(frozen=True, slots=True, kw_only=True)
class LocalLicense:
    """A line that may be used now, until ``ends_at`` in seconds since 1970."""

    line: FeatureLine
    ends_at: float
    uses: UseRecord

    def note_use(self) -> None:
        """Record the time, so that a clock that is set back is noticed. Raises ConfigError."""
        if self.ends_at < inf:
            self.uses.note(min(borrowing.read_clock(), self.ends_at))


class LocalUse:
    """A lease that uses a local license; see ``BorrowedLease``."""

    seat_id = ""

    def __init__(self, found: LocalLicense, request: CheckoutRequest) -> None:
        self._found = found
        now, at, line = monotonic(), borrowing.read_clock(), found.line
        left_s = found.ends_at - at
        grant = Grant(
            id=request.id,
            feature=line.name,
            version=line.version,
            count=request.count,
            seq=0,
            ttl_s=left_s,
            renew_s=left_s,
            granted_at=datetime.fromtimestamp(at, UTC).isoformat(timespec="seconds"),
            nonce=request.nonce,
            node="",
            role=None,
            cluster="",
            term=0,
            license_expires=str(_day_of(found.ends_at - 1)) if left_s < inf else "",
            vendor_string=line.attribute("VENDOR_STRING") or "",
            is_local=True,
        )
        self.record = LeaseRecord(grant, request, sent_at=now)
        # Both times come from this computer, so no margin is needed.
        self.record.valid_until = now + left_s

    def end(self) -> None:
        """Note until when the license was used."""
        with suppress(ConfigError):
            self._found.note_use()

    def forget(self) -> None:
        """Do nothing: no other program waits for a local license."""


@contextmanager
def add_refusal(refusal: LocalLicenseRefused) -> Iterator[None]:
    """Let an error of the servers also say why the license file was of no use."""
    try:
        yield
    except PalError as error:
        error.local_license, error.args = refusal, (f"{refusal.message}\n{error.message}",)
        raise


def refusing_flow(flow: Flow[Result], refusal: LocalLicenseRefused) -> Flow[Result]:
    """Run a flow within `add_refusal`."""
    with add_refusal(refusal):
        return (yield from flow)


def begin_use(path: str, feature: str, version: str, keys: tuple[bytes, ...]) -> LocalLicense:
    """Do what `find_license` does, and record the use. That starts a trial."""
    found = find_license(path, feature, version, keys)
    try:
        found.note_use()
    except ConfigError as error:
        # A license with a fixed end loses only the guard of its clock.
        if find_trial_days(found.line):
            why = f"the start of the trial cannot be recorded: {error.message.rstrip('.')}"
            raise _refusal(path, feature, "state", why) from error
    return found


def find_license(
    path: str | os.PathLike[str], feature: str, version: str, keys: tuple[bytes, ...]
) -> LocalLicense:
    """Return the best line of a file for this feature. Blocks for reading it; starts no trial.

    Raises:
        LocalLicenseRefused: No line can be used.
    """
    name = os.fspath(path)
    try:
        read = read_license_file(name)
    except ConfigError as error:
        if isinstance(error.__cause__, FileNotFoundError):
            raise _refusal(name, feature, "missing", "there is no such file") from None
        why = error.message.removeprefix(name).lstrip(":, ").rstrip(".")
        raise _refusal(name, feature, "unreadable", why) from error
    verdicts = [_judge(read, line, version, keys) for line in read.features if line.name == feature]
    if usable := [each for each in verdicts if isinstance(each, LocalLicense)]:
        return max(usable, key=lambda each: (not is_trial(each.line), each.ends_at))
    refusals = [each for each in verdicts if not isinstance(each, LocalLicense)]
    refusals += [("unreadable", f"line {e.line}: {e.message.rstrip('.')}") for e in read.errors[:1]]
    none = "no-line", f"it has no line for {feature}"
    cause, why = max(refusals, key=lambda each: list(_CODES).index(each[0]), default=none)
    raise _refusal(name, feature, cause, why)


def _judge(
    read: LicenseFile, line: FeatureLine, version: str, keys: tuple[bytes, ...]
) -> LocalLicense | tuple[str, str]:
    """Return the license of a line, or else a cause and its words."""
    signature, signer = check_signature(read, line), (read_sign(line.sign or "") or [b""])[0]
    if signature is Signature.ALTERED:
        return "changed", f"line {line.line} was changed after it was signed"
    if signer not in keys:
        return "other-publisher", "it is signed by another publisher, or not at all"
    if why := explain_not_local(line):
        return "not-local", f"line {line.line} is no local license: {why}"
    own = [*(each.hostid for each in machine_ids()), f"HOSTNAME={socket.gethostname()}"]
    if not is_hostid_of(line.hostid or "", [*own, "DEMO"]):
        return "other-machine", f"it is for another machine, {line.hostid}; this one is {own[0]}"
    if not version_key(version) or version_key(version) > version_key(line.version):
        return "version", f"it covers versions up to {line.version}, not {version}"
    return _judge_time(line, signer)


def _judge_time(line: FeatureLine, signer: bytes) -> LocalLicense | tuple[str, str]:
    now, days = borrowing.read_clock(), find_trial_days(line)
    # Another file with a trial of this feature does not start it again.
    uses = UseRecord(f"{signer.hex()} {line.vendor} {line.name}" if days else line.sign or "")
    ends_at = _start_of(line.expiry) + DAY_S if line.expiry else inf
    try:
        if days or line.expiry:
            uses.read()
    except ConfigError as error:
        if days:
            return "state", f"the start of the trial is not known: {error.message.rstrip('.')}"
    if days:
        ends_at = min(ends_at, (uses.first_at or now) + days * DAY_S)
    found, used_at = LocalLicense(line=line, ends_at=ends_at, uses=uses), uses.used_at or 0.0
    if now < used_at - CLOCK_SLACK_S:
        shown, last = _format_time(now), _format_time(used_at)
        return "clock", f"the clock was set back: it shows {shown}, but it has shown {last}"
    if max(now, used_at) >= ends_at:
        # Only a trial that has begun: an ended file must not use up a later one.
        if uses.first_at or not days:
            with suppress(ConfigError):
                found.note_use()
        cause, what = ("trial-ended", "trial") if is_trial(line) else ("ended", "license")
        return cause, f"the {what} has ended: its last day was {_day_of(ends_at - 1)} (UTC)"
    starts = parse_date(line.attribute("START") or "")
    if starts and now < _start_of(starts):
        return "not-started", f"it starts on {starts} (UTC)"
    return found


def _refusal(path: str, feature: str, cause: str, why: str) -> LocalLicenseRefused:
    message = f"{feature}: the license file {path} cannot be used: {why}."
    return LocalLicenseRefused(message, feature=feature, reason=cause, code=_CODES[cause])


def _start_of(day: date) -> float:
    return datetime.combine(day, time(), UTC).timestamp()


def _day_of(at: float) -> date:
    return date.fromordinal(date(1970, 1, 1).toordinal() + int(at // DAY_S))


def _format_time(at: float) -> str:
    return datetime.fromtimestamp(at, UTC).strftime("%Y-%m-%d %H:%M UTC")

"""Alerts for the administrator, reported as ``warnings`` in the status response."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from palclient.text.source import REMOVE_TXT_ADVICE
from palserver.model.license_lines import PoolLine, count_for_version, valid_spans
from palserver.model.problems import format_utc
from palserver.model.timing import LONG_AGO

MAX_NAMES_SHOWN = 3

LinesByFeature = Mapping[str, Sequence[PoolLine]]
"""The license lines that provide each feature's seats."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Alert:
    """A warning that states a problem and its fix. Clients can read it, so it has no file paths."""

    kind: str
    text: str


class ServerHealth(NamedTuple):
    """A server's ``/healthz`` state and the text of its alerts."""

    health: str
    warnings: Sequence[str]


def abbreviate_names(names: Sequence[str]) -> str:
    """Join the first few names and count the rest, as in ``a, b, c and 2 more``."""
    more = len(names) - MAX_NAMES_SHOWN
    return ", ".join(names[:MAX_NAMES_SHOWN]) + (f" and {more} more" if more > 0 else "")


def has_valid_line(pools: LinesByFeature, wall_s: float) -> bool:
    """Return whether any seat can be granted."""
    return any(line.is_valid_at(wall_s) for lines in pools.values() for line in lines)


def license_alerts(
    pools: LinesByFeature,
    wall_s: float,
    upcoming: Mapping[float, LinesByFeature] | None = None,
    *,
    warn_before_s: float,
    ignored_files: Sequence[str] = (),
) -> Iterator[Alert]:
    """Yield one alert per near or past license expiry date, and one if no license is usable.

    ``upcoming`` maps future times to the license lines that take effect then. ``ignored_files``
    were skipped for their ``.txt`` extension, and are mentioned because one may be the renewal.
    """
    ending: dict[float, list[str]] = {}
    for feature, lines in pools.items():
        stages = {LONG_AGO: lines} | {at: e.get(feature, ()) for at, e in (upcoming or {}).items()}
        last = max(line.until_s for line in lines)
        for end in {*stages, *(line.until_s for each in stages.values() for line in each)}:
            is_near = wall_s < end <= wall_s + warn_before_s
            if (is_near and not _is_renewed(stages, end)) or wall_s >= end == last:
                ending.setdefault(end, []).append(feature)
    for end, features in sorted(ending.items()):
        text = _expiry_alert(
            "license", f"A license for {abbreviate_names(features)}", end, wall_s
        ).text
        if ignored_files:
            text += (
                f" {abbreviate_names(ignored_files)} {'are' if ignored_files[1:] else 'is'}"
                f" not read. {REMOVE_TXT_ADVICE}"
            )
        yield Alert(kind="license", text=text)
    if not pools:
        text = "Cannot grant seats: the license has no usable lines. See the log for details."
        yield Alert(kind="license", text=text)
    elif not has_valid_line(pools, wall_s) and not any(end <= wall_s for end in ending):
        text = (
            "Cannot grant seats: the license's start date is in the future. Check the server's"
            " clock and log."
        )
        yield Alert(kind="license", text=text)


def _is_renewed(timeline: Mapping[float, Sequence[PoolLine]], change_s: float) -> bool:
    """Whether every version has at least as many seats at ``change_s`` as just before."""
    before, after = (
        valid_spans(timeline[max(start_s for start_s in timeline if start_s <= wall_s)], wall_s)
        for wall_s in (change_s - 1, change_s)
    )
    versions = {span.line.version for span in before}
    return all(count_for_version(after, v) >= count_for_version(before, v) for v in versions)


def certificate_alerts(
    until_s: float, wall_s: float, purpose: str = "TLS", *, warn_before_s: float
) -> Iterator[Alert]:
    """Yield an alert if a certificate has expired or will expire soon."""
    if until_s <= wall_s + warn_before_s:
        yield _expiry_alert("certificate", f"The {purpose} certificate", until_s, wall_s)


def _expiry_alert(kind: str, subject: str, until_s: float, wall_s: float) -> Alert:
    verb = "expires" if wall_s < until_s else "expired"
    last_day = format_utc(until_s - 1)[:10]
    text = f"{subject} {verb} on {last_day}. Install a new one, and run `palserver reread`."
    return Alert(kind=kind, text=text)

"""What needs an administrator's attention: the ``warnings`` of the status reply."""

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
"""The license lines behind each feature."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Alert:
    """One warning, with its cause and remedy in ``text``. Clients see it, so it names no path."""

    kind: str
    text: str


class ServerHealth(NamedTuple):
    """A server's health: the state that its ``/healthz`` names, and the texts of its alerts."""

    health: str
    warnings: Sequence[str]


def abbreviate_names(names: Sequence[str]) -> str:
    """Return the first names, and how many more there are."""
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
    """Warn of seats that end soon, and of pools whose lines have all ended; once for each date.

    ``coming`` has the pools that take the place of these, by the time at which they do.
    ``unread`` names the files that are passed over as ``.txt``; one of them may be the renewal.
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
        text = _ending("license", f"A license of {abbreviate_names(features)}", end, wall_s).text
        if ignored_files:
            text += f" {abbreviate_names(ignored_files)} {'are' if ignored_files[1:] else 'is'} not read. {REMOVE_TXT_ADVICE}"
        yield Alert(kind="license", text=text)
    if not pools:
        text = "No seat is granted: the license has no line that is served. The log says why."
        yield Alert(kind="license", text=text)
    elif not has_valid_line(pools, wall_s) and not any(end <= wall_s for end in ending):
        text = (
            "No seat is granted: no license line that is served has started. Check the server's"
            " clock, and see its log."
        )
        yield Alert(kind="license", text=text)


def _is_renewed(stages: Mapping[float, Sequence[PoolLine]], end_s: float) -> bool:
    """Whether each version has as many seats from this time on as before it."""
    before, after = (
        valid_spans(stages[max(at for at in stages if at <= wall_s)], wall_s)
        for wall_s in (end_s - 1, end_s)
    )
    versions = {span.line.version for span in before}
    return all(count_for_version(after, v) >= count_for_version(before, v) for v in versions)


def certificate_alerts(
    until_s: float, wall_s: float, purpose: str = "TLS", *, warn_before_s: float
) -> Iterator[Alert]:
    """Warn of a certificate that ends soon, or has ended."""
    if until_s <= wall_s + warn_before_s:
        yield _ending("certificate", f"The {purpose} certificate", until_s, wall_s)


def _ending(kind: str, subject: str, until_s: float, wall_s: float) -> Alert:
    verb = "expires" if wall_s < until_s else "expired"
    last_day = format_utc(until_s - 1)[:10]
    text = f"{subject} {verb} on {last_day}. Install a new one, and run `palserver reread`."
    return Alert(kind=kind, text=text)

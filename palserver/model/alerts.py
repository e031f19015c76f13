"""What needs an administrator's attention: the ``warnings`` of the status reply."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass

from palserver.model.license_lines import LicensedLine
from palserver.model.problems import utc_text
from palserver.model.timing import HOUR_S

NOTICE_S = 30 * 24 * HOUR_S
"""How long before its end a license or certificate is warned of."""

NAMES_SHOWN = 3


@dataclass(frozen=True, slots=True, kw_only=True)
class Alert:
    """A cause and its remedy in ``text``. Clients see it, so it names no path."""

    kind: str
    text: str


def license_alerts(pools: Mapping[str, Sequence[LicensedLine]], wall_s: float) -> Iterator[Alert]:
    """Warn of lines that end soon, and of pools whose lines have all ended; once for each date."""
    ending: dict[float, list[str]] = {}
    for feature, lines in pools.items():
        ends = {line.until_s for line in lines}
        for end in ends:
            if wall_s < end <= wall_s + NOTICE_S or wall_s >= end == max(ends):
                ending.setdefault(end, []).append(feature)
    for end, features in sorted(ending.items()):
        more = len(features) - NAMES_SHOWN
        names = ", ".join(features[:NAMES_SHOWN]) + (f" and {more} more" if more > 0 else "")
        yield _ending("license", f"A license of {names}", end, wall_s)


def certificate_alerts(until_s: float, wall_s: float) -> Iterator[Alert]:
    """Warn of a certificate that ends soon, or has ended."""
    if until_s <= wall_s + NOTICE_S:
        yield _ending("certificate", "The TLS certificate", until_s, wall_s)


def _ending(kind: str, subject: str, until_s: float, wall_s: float) -> Alert:
    verb, last_day = "expires" if wall_s < until_s else "expired", utc_text(until_s - 1)[:10]
    text = f"{subject} {verb} on {last_day}. Install a new one, and run `palserver reread`."
    return Alert(kind=kind, text=text)

"""Find the future days on which a server will switch to other lines of its license files. No I/O.

With several license files, the date decides which FEATURE lines are served. For example, a renewal
replaces the old license on its start date. The server needs these days to switch on time, and to
leave out the warning about an ending license if a renewal follows.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime, time

from palclient.licenses.active_lines import depends_on_date, list_change_dates, select_active_lines
from palclient.licenses.file.model import LicenseFile
from palclient.licenses.overlapping_orders import find_signers
from palserver.config.files.license_sources import LicenseSources, utc_day
from palserver.licensing.rules.pool_lines import build_pool_lines
from palserver.model.alerts import LinesByFeature, abbreviate_names
from palserver.model.problems import format_utc
from palserver.model.timing import LONG_AGO, NEVER


@dataclass(frozen=True, slots=True, kw_only=True)
class LicenseSchedule:
    """The days on which other license lines will be served, as when a renewal starts.

    Times are in seconds since 1970.

    Attributes:
        from_s: The start of the period for which this object is valid.
        until_s: The end of that period. The server must then choose its license lines again.
        pools: Maps the time of each coming change to the license lines of each feature from then
            on. It has only the changes within the next ``--warn-days`` days.
        new_keys: A warning for each of these changes after which a feature is signed with another
            publisher's key.
    """

    from_s: float = LONG_AGO
    until_s: float = NEVER
    upcoming_pools: Mapping[float, LinesByFeature] = field(default_factory=dict)
    key_change_warnings: Sequence[str] = ()


def build_license_schedule(
    sources: LicenseSources, served: LicenseFile, wall_s: float, warning_period_s: float
) -> LicenseSchedule:
    """Return how the served license lines will change soon, for example when a renewal starts.

    ``wall_s`` is the present time, and ``notice_s`` is how many seconds to look ahead. ``sources``
    has all lines of the license files, and ``served`` has the lines that are served now.
    """
    joined = sources.merged_license
    if not depends_on_date(joined):
        return LicenseSchedule()
    turns = [datetime.combine(day, time(), UTC).timestamp() for day in list_change_dates(joined)]
    # The result changes on each of these days, and also ``notice_s`` before, when warnings begin.
    marks = [*turns, *(each - warning_period_s for each in turns)]
    chosen = {
        turn: select_active_lines(joined, utc_day(turn), has_main=sources.main is not None)
        for turn in turns
        if wall_s < turn <= wall_s + warning_period_s
    }
    return LicenseSchedule(
        from_s=max((each for each in marks if each <= wall_s), default=LONG_AGO),
        until_s=min((each for each in marks if each > wall_s), default=NEVER),
        upcoming_pools={turn: build_pool_lines(each) for turn, each in chosen.items()},
        key_change_warnings=tuple(_list_new_keys(served, chosen)),
    )


def _list_new_keys(served: LicenseFile, chosen: Mapping[float, LicenseFile]) -> Iterator[str]:
    known = set(find_signers(served))
    features = {feature for feature, _ in known}
    for turn, each in chosen.items():
        new = set(find_signers(each)) - known
        known |= new
        if names := sorted({feature for feature, _ in new} & features):
            yield (
                f"From {format_utc(turn)[:10]}, {abbreviate_names(names)} is signed with another key. Update"
                " the applications that check it before, or ask the publisher for the present key."
            )

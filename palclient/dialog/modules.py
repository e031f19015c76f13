"""Find the modules whose license is about to end, or has ended, while the program's goes on.

A module is a feature that a stored license key has brought, other than the feature of the window.
The program takes it with ``checkout``, which has no window that could warn the user.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from datetime import date, timedelta
from math import ceil

from palclient.client import wall_clock
from palclient.client.local.license import find_license
from palclient.dialog.local_terms import read_terms
from palclient.errors import LocalLicenseRefused
from palclient.keys.model import KeptKey, Line, Outcome
from palclient.keys.schedule import DAY_S, list_dated
from palclient.values import Value

# For how many days after its end a module is mentioned. The user may have cancelled it.
MENTIONED_DAYS = 90


class Module(Value):
    """A module of which the license window tells.

    Attributes:
        kept: The stored license key that has brought the module.
        days_left: The days until its license ends, rounded up; 0 once it has ended.
        is_ending: Whether its license is in the product's last ``remind_days``.
    """

    feature: str
    kept: KeptKey
    last_day: date
    days_left: int
    is_ending: bool


def find_modules(
    keys: Mapping[KeptKey, Collection[Line]],
    path: str,
    publisher_keys: tuple[bytes, ...],
    *,
    feature: str,
    last_day: date | None,
    remind_days: int,
) -> tuple[Module, ...]:
    """Return the modules that need the user, the earliest end first. Blocks for reading ``path``.

    ``keys`` has each key with its lines. ``last_day`` is the end of the license for ``feature``; a
    module that lasts as long needs no warning of its own. A module is listed in its last
    ``remind_days``. Beside a permanent license it is also listed if the shop has refused its key,
    or if it has ended. Beside a subscription it is not, since the refusal of an evaluation key
    would make a paid subscription look unpaid.
    """
    now = wall_clock.read_clock()
    found: dict[str, Module] = {}
    for kept, lines in keys.items():
        for line in list_dated((*kept.dated_lines, *lines), lines):
            days_left = ceil((line.ends_at - now) / DAY_S)
            if line.feature == feature or days_left <= -MENTIONED_DAYS:
                continue
            module = Module(
                feature=line.feature,
                kept=kept,
                last_day=date(1970, 1, 1) + timedelta(seconds=line.ends_at - 1),
                days_left=max(0, days_left),
                is_ending=0 < days_left <= remind_days,
            )
            if _needs_user(module, last_day) and _is_last(module, line, path, publisher_keys):
                found.setdefault(line.feature, module)
    return tuple(sorted(found.values(), key=lambda each: each.last_day))


def _needs_user(module: Module, program_last_day: date | None) -> bool:
    if program_last_day is not None:
        return module.is_ending and module.last_day < program_last_day
    return module.is_ending or not module.days_left or module.kept.outcome is Outcome.REFUSED


def _is_last(module: Module, line: Line, path: str, publisher_keys: tuple[bytes, ...]) -> bool:
    """Return whether the module ends with ``line``: no other key or mailed license outlasts it."""
    wanted = (path, line.feature, line.version, publisher_keys)
    try:
        best = find_license(*wanted, only="bought")
    except LocalLicenseRefused:
        return not module.days_left
    return read_terms(*wanted, best.last_day).last_day == module.last_day

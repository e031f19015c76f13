"""Which days ``keep-names`` keeps, and the notice that lets an administrator catch a typo."""

from __future__ import annotations

from datetime import date, timedelta

from palserver.config.settings import Settings
from palserver.history.usage_counter import local_day


def get_first_kept_day(days: int, wall_s: float) -> date:
    """Return the oldest local day whose names are kept: today and the previous ``days`` stay."""
    return local_day(wall_s) - timedelta(days=days)


def describe_retention(settings: Settings, wall_s: float) -> list[str]:
    """Return the lines that announce what will be deleted, or none without ``keep-names``."""
    if not settings.keep_names:
        return []
    correction = (
        "A correction only takes effect after `palserver reread`."
        if settings.is_controlled_by_ini("keep-names")
        else "To correct the flag, restart the server; `palserver reread` only applies the"
        " settings file."
    )
    extent = (
        f"keep-names is {settings.keep_names}, so the first day that is kept is now"
        f" {get_first_kept_day(settings.keep_names, wall_s)}. Older events, log lines, user names,"
        " hosts and addresses are permanently deleted."
    )
    timing = (
        "Deletion begins one to two hours after the server starts or the value changes, and then"
        f" runs daily. {correction}"
    )
    return [extent, timing]

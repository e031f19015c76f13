"""The date of this computer, by which loans, local licenses and trials end.

Call it as an attribute of this module: the fixture ``local_license`` replaces it here.
"""

from datetime import UTC, datetime


def read_clock() -> float:
    """Return the seconds since 1970 by the clock of this computer."""
    return datetime.now(UTC).timestamp()

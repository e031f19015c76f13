"""The wall clock of this computer, by which loans, local licenses and trials end.

Write ``wall_clock.read_clock()``, and do not import the function by name. The pytest fixture
``local_license`` replaces it in this module to simulate other dates.
"""

from datetime import UTC, datetime


def read_clock() -> float:
    """Return the seconds since 1970 by the clock of this computer."""
    return datetime.now(UTC).timestamp()

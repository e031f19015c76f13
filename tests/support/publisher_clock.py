"""Set the date on which licenses are issued. An expiry before that date is rejected."""

from datetime import UTC, datetime

BEFORE_SIMULATIONS_S = datetime(2026, 12, 1, tzinfo=UTC).timestamp()
"""Earlier than every simulated date, which the real date will not always be."""


def freeze_issuing_clock(setattr_, wall_s=BEFORE_SIMULATIONS_S):
    """Freeze the time at which licenses are issued. ``setattr_`` is ``monkeypatch.setattr``."""

    class FrozenDatetime(datetime):
        @classmethod
        def now(cls, tz=None):
            return datetime.fromtimestamp(wall_s, tz)

    setattr_("palclient.issuing.datetime", FrozenDatetime)

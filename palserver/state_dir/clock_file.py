"""``clock.json``: the time of the last run, against which a start checks the clock.

It is only a witness. Without it, or with a damaged one, the clock is believed.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

from palserver.model.clock_trust import SavedClock
from palserver.state_dir.json_file import read_json, write_json

NAME = "clock.json"
VERSION = 1
LATEST_S = 1e11


def read_saved_clock(folder: Path) -> SavedClock | None:
    """Return what the last run has saved of its clock, if anything. Blocks."""
    with suppress(OSError, ValueError, TypeError, KeyError):
        members = read_json(folder / NAME)
        saved = SavedClock._make(float(members[name]) for name in SavedClock._fields)
        if members["version"] == VERSION and all(0 <= each < LATEST_S for each in saved):
            return saved
    return None


def write_saved_clock(folder: Path, saved: SavedClock) -> None:
    """Store the clock for the next run, if the disk allows it. Blocks, but does not flush."""
    with suppress(OSError):
        write_json(folder / NAME, {"version": VERSION, **saved._asdict()}, flushes=False)

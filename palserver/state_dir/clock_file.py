"""``clock.json``: the time of the last run, against which a start checks the clock.

It is only a witness. Without it, or with a damaged one, the clock is believed.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

from palserver.model.clock_trust import SavedClockState
from palserver.state_dir.json_file import read_json, write_json

CLOCK_FILE = "clock.json"
FORMAT_VERSION = 1
MAX_TIMESTAMP_S = 1e11


def read_saved_clock(folder: Path) -> SavedClockState | None:
    """Return what the last run has saved of its clock, if anything. Blocks."""
    with suppress(OSError, ValueError, TypeError, KeyError):
        members = read_json(folder / CLOCK_FILE)
        saved = SavedClockState._make(float(members[name]) for name in SavedClockState._fields)
        if members["version"] == FORMAT_VERSION and all(
            0 <= each < MAX_TIMESTAMP_S for each in saved
        ):
            return saved
    return None


def write_saved_clock(folder: Path, saved: SavedClockState) -> None:
    """Store the clock for the next run, if the disk allows it. Blocks, but does not flush."""
    with suppress(OSError):
        write_json(folder / CLOCK_FILE, {"version": FORMAT_VERSION, **saved._asdict()}, flush=False)

"""``clock.json``: the time of the last run, against which a start checks the clock.

It is only a witness. Without it, or with a damaged one, the clock is believed.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

from palserver.model.clock_trust import Mark
from palserver.state.json_file import read_json, write_json

NAME = "clock.json"
VERSION = 1
LATEST_S = 1e11


def read_mark(folder: Path) -> Mark | None:
    """Return the stored mark, if there is one. Blocks."""
    with suppress(OSError, ValueError, TypeError, KeyError):
        members = read_json(folder / NAME)
        mark = Mark._make(float(members[name]) for name in Mark._fields)
        if members["version"] == VERSION and all(0 <= each < LATEST_S for each in mark):
            return mark
    return None


def write_mark(folder: Path, mark: Mark) -> None:
    """Store a mark, if the disk allows it. Blocks, but does not flush."""
    with suppress(OSError):
        write_json(folder / NAME, {"version": VERSION, **mark._asdict()}, flushes=False)

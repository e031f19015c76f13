"""Convert the seat table of release 87c3004 (format 1) to the current format.

The new log replaces the old one in one rename, so a kill leaves one of them whole. The ballot has
the same members in both formats, and every start writes it again.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from fakeserver.runtime.state_lines import (
    FIRST_FORMAT,
    FORMAT,
    InvalidStateError,
    check_format,
    decode_line,
    encode_line,
    fsync_directory,
    write_all,
)
from palserver.model.json_fields import to_json


def read_format(path: Path) -> int | None:
    """Return the format of a log, None if it has no header. Raises StateRefused for a newer one."""
    with suppress(FileNotFoundError), open(path, "rb") as file:
        header = decode_line(file.readline())
        if isinstance(header, dict) and "format" in header:
            check_format(header, path)
            return int(header["format"])
    return None


def migrate_table(path: Path) -> None:
    """Convert a log of format 1. Raises StateRefused; no record is lost then."""
    first, *lines = path.read_bytes().splitlines(keepends=True)
    header, batches = decode_line(first), [decode_line(line) for line in lines]
    if None in batches[:-1]:
        raise InvalidStateError(
            f"The state in {path} was altered: line {batches.index(None) + 2} does not fit its"
            " checksum."
        )
    try:
        entry = _as_entry(record for batch in batches for record in batch or ())
    except (KeyError, TypeError, ValueError) as error:
        raise InvalidStateError(
            f"The state in {path} was altered: a record is incomplete."
        ) from error
    # An incomplete last line must stay one: it tells the node that it may lack records (E2).
    # Each log of format 1 began with a batch.
    is_torn = not batches or batches[-1] is None
    content = encode_line({**header, "format": FORMAT}) + encode_line(entry)
    _replace(path, content + b"torn" if is_torn else content)


def _as_entry(records: Iterable[Mapping[str, Any]]) -> dict[str, object]:
    """Return the newest record of each seat and dead id, as one entry of the log."""
    # Format 1 has records of term 0 for seats that no master wrote.
    written = sorted((each for each in records if each["term"]), key=_version)
    seats = {(each["feature"], each["index"]): each for each in written if "dead" not in each}
    dead = {each["dead"]: each for each in written if "dead" in each}
    # A master of that release dropped the death of a held id from its table, not from its log.
    for seat in seats.values():
        if seat["grant"]:
            dead.pop(seat["grant"]["id"], None)
    # Each master stamped all seats with its term, and a node took its operations without a gap.
    # So the newest record says how far the table is.
    return {
        "lineage": [_version(each) for each in written[-1:]],
        "records": [
            *(_as_array(seats[key]) for key in sorted(seats)),
            *([name, *_version(each)] for name, each in dead.items()),
        ],
    }


def _version(record: Mapping[str, Any]) -> tuple[int, int]:
    return record["term"], record["op"]


def _as_array(seat: Mapping[str, Any]) -> list[object]:
    members = [seat["feature"], seat["index"], *_version(seat), seat["seq"]]
    if grant := seat["grant"]:
        members += (grant["id"], grant["version"], grant["count"], to_json(grant["holder"]))
        members += (float(grant["ttl_s"]), float(grant["granted_at"]), grant["nonce"])
    return members


def _replace(path: Path, content: bytes) -> None:
    fresh = path.with_name(f"{path.name}.new")
    try:
        with open(fresh, "wb", buffering=0) as file:
            write_all(file, content)
            os.fsync(file.fileno())
        fresh.replace(path)
        fsync_directory(path.parent)
    except OSError as error:
        with suppress(OSError):
            fresh.unlink()
        raise InvalidStateError(
            f"The state in {path} cannot be converted from format {FIRST_FORMAT}: {error.strerror}."
            " Nothing is lost; start the node again when its folder can be written."
        ) from error

"""Migration of the table log from format 1 (release 87c3004) to the current format.

The log is replaced by an atomic rename, so a crash leaves either version intact. The ballot needs
no migration: its fields are unchanged, and it is rewritten at every startup.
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
    """Return a log's format, or None without a header. Raises InvalidStateError if unsupported."""
    with suppress(FileNotFoundError), open(path, "rb") as file:
        header = decode_line(file.readline())
        if isinstance(header, dict) and "format" in header:
            check_format(header, path)
            return int(header["format"])
    return None


def migrate_table(path: Path) -> None:
    """Convert a format 1 log in place. On failure, raise InvalidStateError and lose no data."""
    header_line, *lines = path.read_bytes().splitlines(keepends=True)
    header = decode_line(header_line)
    batches = [decode_line(line) for line in lines]
    if None in batches[:-1]:  # A crash can only damage the last line.
        raise InvalidStateError(
            f"The state in {path} is corrupt: line {batches.index(None) + 2} has an invalid"
            " checksum."
        )
    try:
        entry = _build_log_entry(record for batch in batches for record in batch or ())
    except (KeyError, TypeError, ValueError) as error:
        raise InvalidStateError(
            f"The state in {path} is corrupt: a record is incomplete."
        ) from error
    # If the old log was cut short, end the new one with an invalid line too, so that the node still
    # detects the data loss. A complete format 1 log has at least one batch.
    is_torn = not batches or batches[-1] is None
    content = encode_line({**header, "format": FORMAT}) + encode_line(entry)
    if is_torn:
        content += b"torn"
    _replace_atomically(path, content)


def _build_log_entry(records: Iterable[Mapping[str, Any]]) -> dict[str, object]:
    """Convert the records of a legacy (format 1) log to a single entry in the current format.

    Keeps the newest record of each seat, and the tombstones that mark finished checkouts.
    """
    # Term 0 marks placeholders for seats that were never written.
    written = sorted((record for record in records if record["term"]), key=_version)
    seats = {}
    tombstones = {}
    for record in written:
        if "dead" in record:
            tombstones[record["dead"]] = record  # The value of "dead" is a checkout ID.
        else:
            seats[record["feature"], record["index"]] = record
    # Format 1 logs can contain obsolete tombstones for checkouts that still hold a seat.
    for seat in seats.values():
        if seat["grant"]:
            tombstones.pop(seat["grant"]["id"], None)
    # Every master rewrote all seats in its term, and logs had no gaps, so the newest record gives
    # the log position ("lineage").
    return {
        "lineage": [_version(record) for record in written[-1:]],
        "records": [
            *(_encode_seat(seats[key]) for key in sorted(seats)),
            *([checkout_id, *_version(record)] for checkout_id, record in tombstones.items()),
        ],
    }


def _version(record: Mapping[str, Any]) -> tuple[int, int]:
    return record["term"], record["op"]


def _encode_seat(seat: Mapping[str, Any]) -> list[object]:
    fields = [seat["feature"], seat["index"], *_version(seat), seat["seq"]]
    if grant := seat["grant"]:
        fields += (grant["id"], grant["version"], grant["count"], to_json(grant["holder"]))
        fields += (float(grant["ttl_s"]), float(grant["granted_at"]), grant["nonce"])
    return fields


def _replace_atomically(path: Path, content: bytes) -> None:
    """Replace the log with its migrated content, so that a crash leaves one version intact."""
    temp_path = path.with_name(f"{path.name}.new")
    try:
        with open(temp_path, "wb", buffering=0) as file:
            write_all(file, content)
            os.fsync(file.fileno())
        temp_path.replace(path)
        fsync_directory(path.parent)
    except OSError as error:
        with suppress(OSError):
            temp_path.unlink()
        raise InvalidStateError(
            f"Cannot migrate {path} from format {FIRST_FORMAT}: {error.strerror}."
            " No data was lost. Restart the node once its state directory is writable."
        ) from error

"""The lines of a node's state files: a checksum, a space and JSON."""

from __future__ import annotations

import errno
import json
import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any, BinaryIO
from zlib import crc32

from palserver.model.json_fields import to_json

FORMAT = 3
FIRST_FORMAT = 1  # see `migration`; format 2 was never released


class InvalidStateError(Exception):
    """The stored state is not this node's, or was altered. The message is for the user."""


def encode_line(value: object, *, width: int = 0) -> bytes:
    """Encode a line, with its JSON padded with spaces to ``width`` bytes."""
    content = to_json(value).ljust(width).encode("ascii")
    return b"%08x %b\n" % (crc32(content), content)


def verify_checksum(line: bytes) -> bytes | None:
    """Return the JSON of a line, or None if the line is incomplete."""
    content = line[9:-1]
    return content if line[:9] == b"%08x " % crc32(content) and line[-1:] == b"\n" else None


def decode_line(line: bytes) -> Any:
    """Decode a line of `encode_line`, an object. Return None if it is incomplete."""
    content = verify_checksum(line)
    return None if content is None else json.loads(content)


def write_all(file: BinaryIO, content: bytes) -> None:
    """Write in one piece, or raise OSError."""
    written = file.write(content)
    if written != len(content):
        reason = f"only {written} of {len(content)} bytes could be written"
        raise OSError(errno.ENOSPC, reason, file.name)


def check_format(fields: Mapping[str, object], path: Path) -> None:
    """Raise StateRefused for a format that this version cannot read."""
    if fields.get("format") not in (FIRST_FORMAT, FORMAT):
        raise InvalidStateError(
            f"The state in {path} has format {fields.get('format')!r}, of another version; this one"
            f" reads format {FORMAT}. Use the version that wrote it, or another folder."
        )


def check_format_and_cluster(fields: Mapping[str, object], path: Path, *, cluster: str) -> None:
    """Raise StateRefused for the state of another cluster or of another version."""
    check_format(fields, path)
    if fields.get("cluster") != cluster:
        raise InvalidStateError(
            f"The state in {path} belongs to cluster {fields.get('cluster')!r}; this node is one of"
            f" cluster {cluster!r}."
        )


def fsync_directory(folder: Path) -> None:
    """Flush a folder, so that a rename survives a power cut. Not needed on Windows."""
    if os.name == "nt":
        return
    descriptor = os.open(folder, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)

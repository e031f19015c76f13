"""The line format of a node's state files: a CRC-32, a space and JSON."""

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
FIRST_FORMAT = 1  # See `migration`. Format 2 was never released.


class InvalidStateError(Exception):
    """The stored state is corrupt or unusable by this node. The message is shown to the user."""


def encode_line(value: object, *, width: int = 0) -> bytes:
    """Encode a line, with its JSON padded with spaces to ``width`` bytes."""
    content = to_json(value).ljust(width).encode("ascii")
    return b"%08x %b\n" % (crc32(content), content)


def verify_checksum(line: bytes) -> bytes | None:
    """Return a line's JSON payload, or None if the line is incomplete or corrupt."""
    content = line[9:-1]
    return content if line[:9] == b"%08x " % crc32(content) and line[-1:] == b"\n" else None


def decode_line(line: bytes) -> Any:
    """Decode the output of `encode_line`, or return None if it is incomplete or corrupt."""
    content = verify_checksum(line)
    return None if content is None else json.loads(content)


def write_all(file: BinaryIO, content: bytes) -> None:
    """Write ``content`` in a single call, raising OSError on a short write."""
    written = file.write(content)
    if written != len(content):
        reason = f"only {written} of {len(content)} bytes could be written"
        raise OSError(errno.ENOSPC, reason, file.name)


def check_format(fields: Mapping[str, object], path: Path) -> None:
    """Raise InvalidStateError if this version cannot read the file's format."""
    if fields.get("format") not in (FIRST_FORMAT, FORMAT):
        raise InvalidStateError(
            f"The state in {path} has format {fields.get('format')!r}, but this version reads"
            f" format {FORMAT}. Use the version that wrote it, or a different state directory."
        )


def check_format_and_cluster(fields: Mapping[str, object], path: Path, *, cluster: str) -> None:
    """Raise InvalidStateError if the file has an unsupported format or another cluster's ID."""
    check_format(fields, path)
    if fields.get("cluster") != cluster:
        raise InvalidStateError(
            f"The state in {path} belongs to cluster {fields.get('cluster')!r}, but this node is in"
            f" cluster {cluster!r}."
        )


def fsync_directory(directory: Path) -> None:
    """Flush a directory, so that a rename survives a power failure. Not needed on Windows."""
    if os.name == "nt":
        return
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)

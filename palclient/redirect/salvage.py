"""Recover the settings of a file that is too large or binary, so that it can be classified.

A directory search reports such a file as failed if its name suggests a license client, or if its
first 16 MiB contain evidence of licensing, or a host from ``--from`` or ``--from-host`` outside
another program's settings. Without those filters, a conflicting SERVERNAME that would otherwise be
changed also counts.
"""

from __future__ import annotations

import re

from palclient.formats.ini import IniDocument
from palclient.platforms.file_in_use import open_with_retries
from palclient.text.decoding import detect_encoding
from palclient.text.source import read_limited

SCAN_LIMIT_BYTES = 16 << 20

# Two or more ASCII characters encoded as UTF-16 or UTF-32.
_WIDE_TEXT = re.compile(rb"(?:[\t\r\n -~]\0(?:\0\0)?){2,1000}")
_CONTROL_TO_LINE_END = bytes(
    ord("\n") if byte < ord(" ") and byte != ord("\t") else byte for byte in range(256)
)


def salvage_ini(path: str) -> IniDocument:
    """Extract the ASCII text from the start of an oversized or binary file. Raises OSError.

    The result is only suitable for classification, because offsets and line numbers are lost.
    """
    with open_with_retries(path) as file:
        raw, _ = read_limited(file, SCAN_LIMIT_BYTES)
    raw = raw.removeprefix(detect_encoding(raw).bom)
    raw = _WIDE_TEXT.sub(lambda text: text[0].replace(b"\0", b""), raw)
    raw = raw.translate(_CONTROL_TO_LINE_END)
    return IniDocument(raw=raw, encoding="8-bit", path=path, text=raw.decode("latin-1"))

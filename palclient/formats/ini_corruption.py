"""Recognize an INI file whose content was lost in a crash."""

from __future__ import annotations

import re

from palclient.text.decoding import detect_encoding
from palclient.text.lexical import LINE_END

_SETTING = re.compile(r"[^;#=]+=")


def is_zero_filled(raw: bytes) -> bool:
    """Return whether a file is padded with NUL bytes and holds no complete setting.

    A power failure leaves such a file if its new size reached the disk, but its data did not. A
    setting is complete if its line ending is present; otherwise its value may be truncated.
    """
    encoding = detect_encoding(raw)
    if encoding.is_wide and encoding.bom:
        # A UTF-16 BOM followed by NUL bytes looks like that of UTF-32.
        text = raw[: len(raw) // 2 * 2].decode("utf-16", "replace")
    else:
        text = raw.decode("latin-1")
    content = text.rstrip("\0")
    # NUL bytes between the characters indicate an intact file in an unsupported encoding.
    if content == text or "\0" in content:
        return False
    complete_lines = LINE_END.split(content)[:-1]
    return not any(map(_SETTING.match, complete_lines))

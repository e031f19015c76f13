"""Put signatures into the text of a license, and keep the rest as it is written."""

from __future__ import annotations

import re

from palclient.licenses.file.feature_lines import FeatureLine, PackageLine
from palclient.licenses.file.lexer import split_lines
from palclient.licenses.file.reader import read_license_file
from palclient.licenses.file.signing import SigningKey

# A quoted text, which stays, or a signature with the blanks and line breaks before it.
_OLD_SIGN = re.compile(r'("[^"]*")|(?<![\s\\])[\s\\]+SIGN=(?:"[^"]*"|[^\s\\]*)', re.IGNORECASE)
_match_no_record = re.compile(r"(?i)\s*(?:#(?!\d+\b)|USE_SERVER\b|$)").match


def sign_license(text: str, key: SigningKey) -> str:
    """Return ``text`` with a new signature on each valid FEATURE, INCREMENT and PACKAGE line."""
    read, lines = read_license_file(text.encode()), split_lines(text.rstrip("\r\n\x1a"))
    to_sign: dict[int, FeatureLine | PackageLine] = {each.line: each for each in read.features}
    to_sign |= {each.line: each for each in read.packages}
    starts = {*to_sign, *(each.line for each in read.servers), *(one.line for one in read.vendors)}
    end = len(lines)
    for start in sorted(starts, reverse=True):
        if start in to_sign:
            while _match_no_record(lines[end - 1]):
                end -= 1
            record = _OLD_SIGN.sub(r"\1", "\n".join(lines[start - 1 : end])).rstrip(" \t\\")
            lines[start - 1 : end] = [f"{record} \\\n    SIGN={key.sign_for(read, to_sign[start])}"]
        end = start - 1
    return "".join(f"{line}\n" for line in lines)

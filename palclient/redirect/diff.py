"""Format a change as a human-readable unified diff, with secrets masked."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from difflib import Match, SequenceMatcher
from itertools import groupby
from operator import eq

from palclient.connection_settings import SETTINGS
from palclient.formats.access_key import hide_access_key
from palclient.formats.ini import IniDocument
from palclient.formats.proxy import hide_credentials
from palclient.redirect.results import MAX_DIFF_LINE_LENGTH, Splice
from palclient.text.excerpt import escape_unprintable

_CONTEXT_LINES = 3  # lines around a change, as in diff(1)

# A section, or a setting with a value. A key in Base64 may end in "=", but has nothing after it.
_SETTING = r"\s*(?:\[[^\]]*\]\s*$|(?P<name>[^\s;#=][^=]*)=\s*[^\s=])"
# palclient's own settings, including likely misspellings of LICENSE_ACCESS_KEY.
_KEYS = "|".join(setting.key for setting in SETTINGS if setting.key)
_PALCLIENT_KEY = rf"(?i){_KEYS}|(?:PALCLIENT|LICEN[CS]E|AC+ES+)?[\w -]?KEY|.*AC+ES+.?KEY"

# A password-like key, also in a comment or a connection string, and the rest of its line.
_PASSWORD = re.compile(
    r"(?i)((?:(?:pass(?:w(?:or)?[dt]|phrase|code)|kennwort|pwd|secret|token|credential"
    r"|(?:api|auth|private)[ _.-]?key)[\w .-]{0,30}"
    r"|(?<!by)(?<!com)pass[0-9]?|pw)\s{0,80}[=:]\s*)\S.*"
)
_URL_PASSWORD = re.compile(r"(://[^\s:/@]{0,200}:)[^\s/]{1,200}@")

# As in difflib: (tag, old_start, old_end, new_start, new_end).
_Opcode = tuple[str, int, int, int, int]


def format_diff(document: IniDocument, new_content: bytes, splices: Sequence[Splice]) -> str:
    """Return a unified diff from ``document`` to ``new_content``, the result of ``splices``.

    The diff has no file headers, and is empty if nothing changed. Line endings are normalized, and
    control characters are escaped so that they cannot affect the terminal.
    """
    start, end, line_offset = _find_context_range(document, splices)
    size_change = len(new_content) - len(document.raw)
    old_lines = _decode_lines(document.raw[start:end], document)
    new_lines = _decode_lines(new_content[start : end + size_change], document)
    output: list[str] = []
    for hunk in _find_hunks(old_lines, new_lines, is_single_edit=len(splices) == 1):
        output.append(_format_hunk_header(hunk, line_offset))
        for tag, old_start, old_end, new_start, new_end in hunk:
            old_block = old_lines[old_start:old_end]
            if tag == "equal":
                output += [f" {_sanitize(_hide_passwords(line))}\n" for line in old_block]
            else:
                output += [f"-{_sanitize(line)}\n" for line in old_block]
                output += [f"+{_sanitize(line)}\n" for line in new_lines[new_start:new_end]]
    return "".join(output)


def _format_hunk_header(hunk: list[_Opcode], line_offset: int) -> str:
    _, old_start, _, new_start, _ = hunk[0]
    _, _, old_end, _, new_end = hunk[-1]
    old_range = _format_range(old_start, old_end, line_offset)
    new_range = _format_range(new_start, new_end, line_offset)
    return f"@@ -{old_range} +{new_range} @@\n"


def _find_hunks(old: list[str], new: list[str], *, is_single_edit: bool) -> Iterable[list[_Opcode]]:
    """Return the diff hunks with their context lines, like difflib's `get_grouped_opcodes`."""
    if not is_single_edit or old == new:
        matcher = _AlignedLineMatcher if len(old) == len(new) else SequenceMatcher
        return matcher(None, old, new).get_grouped_opcodes(_CONTEXT_LINES)
    # Fast path (a third of difflib's time): one edit lies between the common prefix and suffix.
    start = _count_common_prefix(old, new)
    suffix_length = _count_common_prefix(old[start:][::-1], new[start:][::-1])
    old_end = len(old) - suffix_length
    new_end = len(new) - suffix_length
    context_start = max(0, start - _CONTEXT_LINES)
    trailing_context = min(suffix_length, _CONTEXT_LINES)
    hunk = [
        ("equal", context_start, start, context_start, start),
        ("replace", start, old_end, start, new_end),
        ("equal", old_end, old_end + trailing_context, new_end, new_end + trailing_context),
    ]
    return [hunk]


class _AlignedLineMatcher(SequenceMatcher[str]):
    """Compares lines by position, avoiding difflib's quadratic search when no line has moved."""

    a: Sequence[str]
    b: Sequence[str]

    def get_matching_blocks(self) -> list[Match]:
        blocks = []
        index = 0
        for is_equal, lines in groupby(map(eq, self.a, self.b)):
            size = len(list(lines))
            if is_equal:
                blocks.append(Match(index, index, size))
            index += size
        return [*blocks, Match(index, index, 0)]


def _count_common_prefix(old: list[str], new: list[str]) -> int:
    """Return the number of leading lines that are equal."""
    for index, (old_line, new_line) in enumerate(zip(old, new, strict=False)):
        if old_line != new_line:
            return index
    return min(len(old), len(new))


def _find_context_range(document: IniDocument, splices: Sequence[Splice]) -> tuple[int, int, int]:
    """Return the byte range of the edits and their context, and the number of lines before it.

    Only this range is diffed, because splitting every file into lines would dominate a large run.
    """
    raw = document.raw
    if document.encoding.startswith("utf-16"):  # Newlines cannot be found by a byte search.
        return 0, len(raw), 0
    start = splices[0].start
    end = splices[-1].start + len(splices[-1].old)
    # Extend the range to whole lines, and then by the context lines on each side.
    for _ in range(_CONTEXT_LINES + 1):
        start = raw.rfind(b"\n", 0, max(0, start))
        next_newline = raw.find(b"\n", end)
        end = len(raw) if next_newline < 0 else next_newline + 1
    start += 1
    lf_count, cr_count, crlf_count = (raw.count(eol, 0, start) for eol in (b"\n", b"\r", b"\r\n"))
    return start, end, lf_count + cr_count - crlf_count


def _format_range(start: int, end: int, line_offset: int) -> str:
    """Format a 1-based line range. As in diff(1), an empty range starts at the preceding line."""
    length = end - start
    return f"{line_offset + start + (1 if length else 0)},{length}"


def _decode_lines(raw: bytes, document: IniDocument) -> list[str]:
    is_8_bit = document.encoding == "8-bit"  # UTF-8 without a BOM, a code page, or a mixture
    text = raw.decode("latin-1" if is_8_bit else document.encoding, "replace")
    text = text.removeprefix("\ufeff").replace("\r\n", "\n").replace("\r", "\n")
    lines = text.removesuffix("\n").split("\n") if text else []
    return list(map(document.readable, lines)) if is_8_bit else lines


def _hide_passwords(line: str) -> str:
    return _URL_PASSWORD.sub(r"\1***@", _PASSWORD.sub(r"\1***", line))


def _sanitize(text: str) -> str:
    """Mask credentials and access keys in a line, and escape its control characters."""
    masked = hide_access_key(hide_credentials(text), guesses=not _is_third_party_setting(text))
    return escape_unprintable(masked, limit=MAX_DIFF_LINE_LENGTH, keep="\t")


def _is_third_party_setting(line: str) -> bool:
    """Return whether a line belongs to another application, whose IDs may resemble access keys."""
    match = re.match(_SETTING, line)
    return match is not None and not re.fullmatch(_PALCLIENT_KEY, (match["name"] or "").strip())

"""Add and change the lines of an INI file's content, leaving all other bytes unchanged."""

from __future__ import annotations

import re

from palclient.formats.ini import IniDocument, read_ini
from palclient.text.lexical import LINE_END, QUOTES, WHITESPACE

_SECTION_HEADER = re.compile(
    rf"(?:\A|(?<=[\r\n]))[{WHITESPACE}]*+\[(?P<name>[^\r\n]*)\][^\r\n]*+(?P<end>\r\n|\r|\n|)"
)


def plan_insertion(
    document: IniDocument, section: str, entry: str, default_newline: str
) -> tuple[int, int, bytes]:
    """Plan to put the line ``entry`` at the top of a section, which is appended if necessary.

    ``default_newline`` applies if the file has no line ending yet. Returns the entry's line number,
    the offset in ``document.raw`` and the bytes to insert there.
    """
    content = document.text
    headers = _find_section_headers(document)
    header = _find_section(headers, section)
    newline = _detect_newline(content, headers) or default_newline
    if header is not None:
        position = header.end()
        # A header on the last line may have no line ending.
        insertion = entry + newline if header["end"] else newline + entry
    else:
        position = len(content)
        insertion = f"[{section}]{newline}{entry}{newline}"
        if content and not content.endswith(("\r", "\n")):
            insertion = newline + insertion
    line, byte_offset = document.locate(position)
    line += insertion[: insertion.index(entry)].count(newline)
    return line, byte_offset, document.encode(insertion)


def set_value(content: bytes, name: str, value: str, *, in_any_section: bool) -> bytes:
    """Return INI content with a setting updated in place, or added below the SERVERNAME line.

    Unless ``in_any_section``, only an entry in SERVERNAME's section is updated.
    """
    document = read_ini(content)
    servername_entry = document.servername_entry()
    entry = document.find(name, section=None if in_any_section else servername_entry.section)
    if entry is not None:
        quote_size = len(document.encode(entry.quote))
        start = entry.span[0] - quote_size
        end = entry.span[1] + quote_size
        return content[:start] + document.encode(value) + content[end:]
    line_end = LINE_END.search(document.text)
    assert line_end is not None  # A section header always precedes SERVERNAME.
    offset = servername_entry.span[1] + len(document.encode(servername_entry.quote))
    return content[:offset] + document.encode(f"{line_end[0]}{name}={value}") + content[offset:]


def protect_quotes(value: str) -> str:
    """Quote a value that starts with a quote, because the parser strips one pair of them."""
    return f'"{value}"' if value.startswith(tuple(QUOTES)) else value


def _find_section_headers(document: IniDocument) -> list[re.Match[str]]:
    # Windows ignores a section header that directly follows a UTF-8 BOM.
    return [
        header
        for header in _SECTION_HEADER.finditer(document.text)
        if header.start() > 0 or document.encoding != "utf-8"
    ]


def _find_section(headers: list[re.Match[str]], name: str) -> re.Match[str] | None:
    for header in headers:
        if header["name"].strip(WHITESPACE).lower() == name.lower():
            return header
    return None


def _detect_newline(content: str, headers: list[re.Match[str]]) -> str:
    """Return the line ending that a file uses, if any, preferring that of its headers."""
    for header in headers:
        if header["end"]:
            return header["end"]
    for newline in ("\r\n", "\n"):
        if newline in content:
            return newline
    return ""

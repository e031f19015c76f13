"""Properties of SERVERNAME and INI files: any input gives a value or a documented error."""

from __future__ import annotations

import ipaddress
import re

import pytest
from hypothesis import given
from hypothesis import strategies as st

from palclient.errors import IniError, ServerNameError
from palclient.formats.ini import IniDocument, read_ini
from palclient.formats.servername import parse_servername
from palclient.models import Endpoint, ServerName

pytestmark = pytest.mark.long

LABELS = st.from_regex(r"[A-Za-z0-9_-]{0,12}[A-Za-z_-][A-Za-z0-9_-]{0,12}", fullmatch=True)
NAMES = st.lists(LABELS, min_size=1, max_size=5).map(".".join)
HOSTS = (
    NAMES
    | st.ip_addresses(v=4).map(str)
    | st.ip_addresses(v=6).map(str).filter(lambda address: "%" not in address)
)
ENDPOINTS = st.builds(Endpoint, host=HOSTS, port=st.none() | st.integers(1, 65535))


def has_distinct_hosts(endpoints: list[Endpoint]) -> bool:
    return len({endpoint.host.lower() for endpoint in endpoints}) == len(endpoints)


SERVERNAMES = st.builds(
    ServerName,
    endpoints=(
        st.lists(ENDPOINTS, min_size=1, max_size=1)
        | st.lists(ENDPOINTS, min_size=3, max_size=3).filter(has_distinct_hosts)
    ).map(tuple),
)

# Fragments of valid SERVERNAME values and of common mistakes.
PIECES = [
    "27000",
    "@",
    "lic1",
    "lic2",
    "10.0.0.7",
    "256.1.1.1",
    "[::1]",
    "::1",
    ",",
    ";",
    ":",
    ".",
    " ",
    "\t",
    "|",
    '"',
    "'",
    "-",
    "0",
    "65536",
    "\x1a",
    "\v",
]
PIECES += [
    "%X%",
    "#",
    "//",
    "license.lic",
    "C:\\",
    "=",
    "SERVERNAME=",
    "\uff0c",
    "\uff1b",
    "\u200b",
    "é",
    "\n",
    "\x1b",
    "[",
    "]",
    "http://",
    "27000@lic3",
]
SERVERNAME_LIKE_TEXT = st.lists(st.sampled_from(PIECES), max_size=14).map("".join)
ANY_TEXT = (
    SERVERNAME_LIKE_TEXT | st.text(max_size=60) | st.text(alphabet="27@ab.,;: []-", max_size=30)
)


@given(SERVERNAMES)
def test_servername_round_trips_through_str(servername: ServerName) -> None:
    text = str(servername)
    assert parse_servername(text) == servername
    assert str(parse_servername(text)) == text


def parse_or_error(text: str) -> ServerName | ServerNameError:
    """Parse a SERVERNAME, and return the error instead of raising it."""
    try:
        return parse_servername(text)
    except ServerNameError as error:
        return error


@given(ANY_TEXT)
def test_any_text_parses_or_raises_well_formed_error(text: str) -> None:
    """A valid SERVERNAME has one or three servers and no semicolon, and survives a round trip.

    An error is printable, points into the text, and suggests only a valid replacement.
    """
    result = parse_or_error(text)
    if isinstance(result, ServerName):
        assert ";" not in text
        assert len(result.endpoints) in {1, 3}
        assert parse_servername(str(result)) == result
        return
    assert result.value == text
    assert 0 <= result.position <= len(text)
    assert (
        result.suggestion is None or str(parse_servername(result.suggestion)) == result.suggestion
    )
    assert all(char.isprintable() or char in "\n\t" for char in str(result))


GROUPS = st.sampled_from(["1", "ab", "FFFF", "::", "::", ":", ":", "0", "0db8", "12345", "1.2.3.4"])
ADDRESSES = st.lists(GROUPS, min_size=1, max_size=17).map("".join) | st.ip_addresses(v=6).map(str)


@given(st.lists(st.ip_addresses(v=6), min_size=3, max_size=3), st.sampled_from(["27000@", "@", ""]))
def test_duplicate_ipv6_address_is_rejected_in_any_notation(
    addresses: list[ipaddress.IPv6Address], port: str
) -> None:
    spellings = (addresses[0].compressed, addresses[1].exploded, addresses[2].exploded.upper())
    text = ",".join(f"{port}[{spelling}]" for spelling in spellings)
    assert isinstance(parse_or_error(text), ServerName) == (len(set(addresses)) == 3)


@given(ADDRESSES | st.text(alphabet="0123456789abcdefF:.", max_size=40))
def test_ipv6_validation_matches_ipaddress_module(address: str) -> None:
    try:
        is_valid = bool(ipaddress.IPv6Address(address))
    except ValueError:
        is_valid = False
    assert isinstance(parse_or_error(f"27000@[{address}]"), ServerName) == is_valid


@given(SERVERNAME_LIKE_TEXT.filter(lambda text: ";" not in text))
def test_semicolon_at_any_position_is_rejected(text: str) -> None:
    for offset in range(len(text) + 1):
        assert isinstance(parse_or_error(f"{text[:offset]};{text[offset:]}"), ServerNameError)


LINES = st.sampled_from(
    [
        "[a]",
        "[A] ;x",
        "[b",
        "]",
        "SERVERNAME=27000@old",
        " servername = 'x' ",
        "ServerName\t=",
        "; SERVERNAME=c",
        "k=v",
        "",
        "=",
        "[",
        "é=ü",
        '"',
        "SERVERNAME=a;b",
    ]
)
LINE_ENDINGS = st.sampled_from(["\n", "\r\n", "\r", "\n\n", " \x1a\n"])
TEXTS = st.lists(st.tuples(LINES, LINE_ENDINGS), max_size=12).map(
    lambda pairs: "".join(line + end for line, end in pairs)
)
ENCODINGS = st.sampled_from(
    [
        (b"", "latin-1"),
        (b"", "utf-8"),
        (b"\xef\xbb\xbf", "utf-8"),
        (b"\xff\xfe", "utf-16-le"),
        (b"\xfe\xff", "utf-16-be"),
    ]
)


@st.composite
def damaged_ini_files(draw: st.DrawFn) -> bytes:
    """Generate INI content with up to two bytes inserted, removed or replaced."""
    bom, codec = draw(ENCODINGS)
    content = bom + draw(TEXTS).encode(codec)
    offset = draw(st.integers(0, len(content)))
    return (
        content[:offset] + draw(st.binary(max_size=2)) + content[offset + draw(st.integers(0, 2)) :]
    )


def lines_of(document: IniDocument) -> list[str]:
    """Return the lines of a document."""
    return re.split(r"\r\n|\r|\n", document.text)


@given(damaged_ini_files() | st.binary(max_size=60))
def test_any_bytes_are_read_losslessly_or_raise_ini_error(content: bytes) -> None:
    try:
        document = read_ini(content)
    except IniError:
        return
    assert document.raw == content
    # Generating the warnings must not raise.
    list(document.warnings())
    # Each entry's position must be on a SERVERNAME line, after the "=".
    for entry in document.entries():
        line = lines_of(document)[entry.line - 1]
        assert line.lstrip(" \t\v\f\x1a").lower().startswith("servername")
        assert "=" in line[: entry.column]


@given(damaged_ini_files())
def test_replacing_value_changes_only_its_span_and_is_reversible(content: bytes) -> None:
    try:
        document = read_ini(content)
    except IniError:
        return
    new_value = "27001@new1,27001@new2,27001@new3"
    for old_entry in document.entries():
        result = document.spliced(old_entry, new_value)
        start, end = old_entry.span
        assert result.startswith(content[:start])
        assert result.endswith(content[end:])
        new_document = read_ini(result)
        new_entry = new_document.entries()[document.entries().index(old_entry)]
        assert new_entry.value == new_value
        assert new_entry.line == old_entry.line
        assert new_entry.shadowed_by == old_entry.shadowed_by
        # Printable ASCII is certain to encode back to the original bytes.
        if old_entry.value.isascii() and old_entry.value.isprintable():
            assert new_document.spliced(new_entry, old_entry.value) == content


@given(damaged_ini_files())
def test_any_ini_file_yields_valid_servername_or_documented_error(content: bytes) -> None:
    try:
        result = str(read_ini(content).servername())
    except (IniError, ServerNameError) as error:
        result = str(error)
    # Error messages start with "INI content" when there is no file name.
    assert result.startswith("INI content") or str(parse_servername(result)) == result

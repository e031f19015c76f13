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


def differ(endpoints: list[Endpoint]) -> bool:
    """Return whether all hosts differ, so that no entry duplicates another (N5)."""
    return len({endpoint.host.lower() for endpoint in endpoints}) == len(endpoints)


SERVERNAMES = st.builds(
    ServerName,
    endpoints=(
        st.lists(ENDPOINTS, min_size=1, max_size=1)
        | st.lists(ENDPOINTS, min_size=3, max_size=3).filter(differ)
    ).map(tuple),
)

#: Text that is nearly a SERVERNAME: the pieces of which real ones and real mistakes are made.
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
NEARLY = st.lists(st.sampled_from(PIECES), max_size=14).map("".join)
ANYTHING = NEARLY | st.text(max_size=60) | st.text(alphabet="27@ab.,;: []-", max_size=30)


@given(SERVERNAMES)
def test_formatting_and_parsing_round_trips(servername: ServerName) -> None:
    """N6: format(parse(x)) == x for every canonical x."""
    text = str(servername)
    assert parse_servername(text) == servername
    assert str(parse_servername(text)) == text


def parsed(text: str) -> ServerName | ServerNameError:
    """Return the value, or its error."""
    try:
        return parse_servername(text)
    except ServerNameError as error:
        return error


@given(ANYTHING)
def test_any_text_is_a_servername_or_an_error_that_points_into_it(text: str) -> None:
    """N3, N6."""
    found = parsed(text)
    if isinstance(found, ServerName):
        assert ";" not in text
        assert len(found.endpoints) in {1, 3}
        assert parse_servername(str(found)) == found
        return
    assert found.value == text
    assert 0 <= found.position <= len(text)
    assert found.suggestion is None or str(parse_servername(found.suggestion)) == found.suggestion
    assert all(char.isprintable() or char in "\n\t" for char in str(found))


GROUPS = st.sampled_from(["1", "ab", "FFFF", "::", "::", ":", ":", "0", "0db8", "12345", "1.2.3.4"])
ADDRESSES = st.lists(GROUPS, min_size=1, max_size=17).map("".join) | st.ip_addresses(v=6).map(str)


@given(st.lists(st.ip_addresses(v=6), min_size=3, max_size=3), st.sampled_from(["27000@", "@", ""]))
def test_two_spellings_of_one_ipv6_address_are_one_server(
    addresses: list[ipaddress.IPv6Address], port: str
) -> None:
    """N5."""
    spellings = (addresses[0].compressed, addresses[1].exploded, addresses[2].exploded.upper())
    text = ",".join(f"{port}[{spelling}]" for spelling in spellings)
    assert isinstance(parsed(text), ServerName) == (len(set(addresses)) == 3)


@given(ADDRESSES | st.text(alphabet="0123456789abcdefF:.", max_size=40))
def test_brackets_accept_the_addresses_that_ipaddress_accepts(address: str) -> None:
    """N2."""
    try:
        is_one = bool(ipaddress.IPv6Address(address))
    except ValueError:
        is_one = False
    assert isinstance(parsed(f"27000@[{address}]"), ServerName) == is_one


@given(NEARLY.filter(lambda text: ";" not in text))
def test_a_semicolon_anywhere_is_refused(text: str) -> None:
    """N3."""
    for at in range(len(text) + 1):
        assert isinstance(parsed(f"{text[:at]};{text[at:]}"), ServerNameError)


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
ENDS = st.sampled_from(["\n", "\r\n", "\r", "\n\n", " \x1a\n"])
TEXTS = st.lists(st.tuples(LINES, ENDS), max_size=12).map(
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
def contents(draw: st.DrawFn) -> bytes:
    """Generate files that look like INI files, with some damage."""
    bom, codec = draw(ENCODINGS)
    content = bom + draw(TEXTS).encode(codec)
    at = draw(st.integers(0, len(content)))
    return content[:at] + draw(st.binary(max_size=2)) + content[at + draw(st.integers(0, 2)) :]


def lines_of(document: IniDocument) -> list[str]:
    """Return the lines of a document."""
    return re.split(r"\r\n|\r|\n", document.text)


@given(contents() | st.binary(max_size=60))
def test_any_bytes_are_read_without_loss_or_raise_an_ini_error(content: bytes) -> None:
    """I3."""
    try:
        document = read_ini(content)
    except IniError:
        return
    assert document.raw == content
    list(document.warnings())
    for entry in document.entries():
        line = lines_of(document)[entry.line - 1]
        assert line.lstrip(" \t\v\f\x1a").lower().startswith("servername")
        assert "=" in line[: entry.column]


@given(contents())
def test_a_splice_changes_only_its_span_and_can_be_undone(content: bytes) -> None:
    """R1."""
    try:
        document = read_ini(content)
    except IniError:
        return
    new = "27001@new1,27001@new2,27001@new3"
    for before in document.entries():
        result = document.spliced(before, new)
        start, end = before.span
        assert result.startswith(content[:start])
        assert result.endswith(content[end:])
        again = read_ini(result)
        after = again.entries()[document.entries().index(before)]
        assert after.value == new
        assert after.line == before.line
        assert after.shadowed_by == before.shadowed_by
        if before.value.isascii() and before.value.isprintable():
            assert again.spliced(after, before.value) == content


@given(contents())
def test_any_file_has_a_servername_or_raises_a_documented_error(content: bytes) -> None:
    """I2."""
    try:
        found = str(read_ini(content).servername())
    except (IniError, ServerNameError) as error:
        found = str(error)
    assert found.startswith("INI content") or str(parse_servername(found)) == found

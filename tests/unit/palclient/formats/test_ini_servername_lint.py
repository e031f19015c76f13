"""Edge cases of the checks for INI lines that fail to select a server.

tests/integration/client/test_ignored_servernames.py checks that the warnings reach the user.
"""

import pytest

from palclient.formats.ini import read_ini
from palclient.formats.ini_servername_lint import (
    MAX_WARNINGS,
    find_ignored_ports,
    find_ignored_servernames,
    has_empty_servername,
)
from palclient.formats.servername import parse_servername


def make_ini_with_servernames(values):
    """Return an INI document with one section, which has a SERVERNAME line for each value."""
    lines = ["[License]", *(f"SERVERNAME={value}" for value in values)]
    return read_ini("\n".join(lines).encode())


@pytest.mark.parametrize(
    "lines, is_empty",
    [
        (b"SERVERNAME=", True),
        (b"SERVERNAME=' '\nTLS=yes", True),
        (b"SERVERNAME=\n  27000@lic1", False),
        (b"SERVERNAME=\nSERVERNAME=lic1", False),
        (b"TLS=yes", False),
    ],
)
def test_servername_is_empty_only_if_present_and_no_line_names_server(lines, is_empty):
    assert has_empty_servername(read_ini(b"[License]\n" + lines)) is is_empty


def test_repeated_servername_causes_warning_only_if_value_differs():
    document = make_ini_with_servernames(["@lic2", "@lic1", "@LIC2", "@lic3"])
    # Line 1 is the section header, so these are @lic1 and @lic3.
    assert [warning.line for warning in find_ignored_servernames(document)] == [3, 5]


def test_only_servername_outside_section_gets_advice_to_add_section():
    document = read_ini(b"SERVERNAME=@a\n[Net]\nSERVERNAME=@a\nSERVERNAME=@b")
    outside_warning, repeated_warning = find_ignored_servernames(document)
    assert "[License]" in outside_warning.message
    assert "[License]" not in repeated_warning.message


def test_only_last_warning_suggests_combining_three_servers():
    document = make_ini_with_servernames(["@a", "@b", "", "@c"])
    *earlier_warnings, last_warning = find_ignored_servernames(document)
    assert "SERVERNAME=@a,@b,@c" in last_warning.message
    assert not any("SERVERNAME=" in warning.message for warning in earlier_warnings)


@pytest.mark.parametrize(
    "values", [["", "@a"], ["@a,@b", "@c"], ["@a", "@b", "@c", "@d"], ["@a", "@b", "<server>"]]
)
def test_combined_line_is_not_suggested_without_three_valid_values(values):
    warnings = find_ignored_servernames(make_ini_with_servernames(values))
    assert "SERVERNAME=" not in warnings[-1].message


def test_number_of_servername_warnings_is_limited():
    document = make_ini_with_servernames(f"@lic{number}" for number in range(2 * MAX_WARNINGS))
    assert len(find_ignored_servernames(document)) == MAX_WARNINGS


@pytest.mark.parametrize(
    "port_line, example",
    [
        (b"PORT=80", "80@b"),
        (b"ServerPort=28000", "28000@b"),
        (b"PORT=280000", "PORT@b"),
        (b"PORT=auto", "PORT@b"),
    ],
)
def test_port_key_warning_shows_example_for_first_server_without_port(port_line, example):
    document = read_ini(b"[License]\nSERVERNAME=1@a,@b,@c\n" + port_line)
    (warning,) = find_ignored_ports(document, document.servername())
    assert warning.line == 3
    assert example in warning.message


@pytest.mark.parametrize("lines", [b"SERVERNAME=lic1\nPORT=", b"PORT=28000"])
def test_port_key_causes_no_warning_if_empty_or_file_has_no_servername(lines):
    document = read_ini(b"[License]\n" + lines)
    assert list(find_ignored_ports(document, parse_servername("lic1"))) == []


@pytest.mark.parametrize(
    "value, triad",
    [
        ("1@a\n1@b\n1@c", "1@a,1@b,1@c"),
        ("1@a,\r\n  1@b,\r\n  1@c\r\nTLS=yes", "1@a,1@b,1@c"),
        ("1@a\n\n; standby\n,1@b, 1@[::1] ; last", "1@a,1@b,1@[::1]"),
        ("\n1@a\n1@b\n1@c", "1@a,1@b,1@c"),
        ("1@a\nServerName2=1@b\nServerName3 = 1@c", "1@a,1@b,1@c"),
        ("a\nb\nc", "@a,@b,@c"),
    ],
)
def test_triad_on_several_lines_gets_single_line_as_advice(value, triad):
    [warning] = find_ignored_servernames(make_ini_with_servernames([value]))
    assert warning.message.endswith(f"SERVERNAME={triad}")


@pytest.mark.parametrize(
    "below", ["quiet\nfast", "help@example.com", ";1@b", "Old=1@b", "[Recent]\n1@b", "1@A"]
)
def test_other_lines_below_servername_cause_no_warning(below):
    assert find_ignored_servernames(make_ini_with_servernames([f"1@a\n{below}"])) == ()

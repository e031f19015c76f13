"""Parsing license files, and the diagnostics shown in the reference page."""

from __future__ import annotations

import doctest
import os
from datetime import date
from pathlib import Path

import pytest

from fakeserver.model import license_files
from palclient.errors import LicenseFileError
from palclient.licenses.file import reader
from palclient.licenses.file.hostid import is_hostid_of
from palclient.licenses.file.lexer import SIZE_LIMIT_BYTES
from palclient.licenses.file.reader import read_license_file
from palclient.licenses.options import reader as options_file
from palclient.text.diagnostics import MAX_DIAGNOSTICS, Diagnostic, format_diagnostic
from tests.support.doc_pages import assert_documented_output, read_doc_examples
from tests.support.license_parsing import (
    HEADER,
    SIGN,
    list_diagnostics,
    parse_license,
    parse_with_feature,
)


def test_triad_license_exposes_servers_features_and_packages() -> None:
    license_file = parse_license(
        f"{HEADER}USE_SERVER\nFEATURE A palisade 8.0 31-dec-2030 5 {SIGN}\nPACKAGE A palisade 8.0"
        f" COMPONENTS='B' {SIGN}\n".replace("'", '"')
    )

    assert [
        (
            server.host,
            server.hostid,
            server.port,
            server.primary_is_master,
            server.heartbeat_interval_s,
            server.line,
        )
        for server in license_file.servers
    ] == [
        ("lic1", "0A0027000001", 27000, True, 10, 1),
        ("lic2", "0A0027000002", 27000, False, None, 2),
        ("lic3", "0A0027000003", 27000, False, None, 3),
    ]
    assert license_file.is_triad is True
    assert license_file.primary_is_master is True
    assert license_file.heartbeat_interval_s == 10

    assert [vendor.name for vendor in license_file.vendors] == ["palisade"]
    assert license_file.use_server

    assert [
        (
            feature_line.kind,
            feature_line.name,
            feature_line.vendor,
            feature_line.version,
            feature_line.expiry,
            feature_line.count,
            feature_line.sign,
            feature_line.line,
        )
        for feature_line in license_file.features
    ] == [("FEATURE", "A", "palisade", "8.0", date(2030, 12, 31), 5, "123456789012", 6)]
    assert [
        (
            package.name,
            package.version,
            [component.name for component in package.components],
            package.is_suite,
        )
        for package in license_file.packages
    ] == [("A", "8.0", ["B"], False)]
    assert license_file.problems == ()


def test_heartbeat_interval_defaults_to_20_seconds() -> None:
    assert parse_license(HEADER.replace(" HEARTBEAT_INTERVAL=10", "")).heartbeat_interval_s == 20
    assert parse_license("").heartbeat_interval_s == 20


def test_spaces_around_equals_sign_give_single_error() -> None:
    assert list_diagnostics(HEADER.replace("INTERVAL=10", "INTERVAL = 10")) == [
        "1:50 error: HEARTBEAT_INTERVAL has no value."
    ]


def test_server_timeout_is_alias_for_heartbeat_interval() -> None:
    # The first SERVER line has HEARTBEAT_INTERVAL=10.
    license_file = parse_license(HEADER.replace("HEARTBEAT_INTERVAL", "SERVER_TIMEOUT"))
    assert license_file.servers[0].heartbeat_interval_s == 10


def test_keywords_are_case_insensitive() -> None:
    text = (
        f"{HEADER}FEATURE A palisade 8.0 31-DEC-2030 5 {SIGN}\nINCREMENT A palisade 8.0 permanent"
        f" 5 {SIGN}\n"
    )
    lowercase_text = "\n".join(
        " ".join([line.split()[0].lower(), *line.split()[1:]]) for line in text.splitlines()
    )
    lowercase_text = lowercase_text.replace("PRIMARY_IS_MASTER", "primary_is_master").replace(
        "HEARTBEAT_INTERVAL", "heartbeat_interval"
    )
    assert parse_license(lowercase_text) == parse_license(text)


@pytest.mark.parametrize("newline", ["\r\n", "\r", "\n"])
def test_all_line_endings_parse_identically(newline: str) -> None:
    text = f"{HEADER}FEATURE A palisade 8.0 permanent 5 \\\n  {SIGN}\n"
    assert parse_license(text.replace("\n", newline)) == parse_license(text)
    assert not parse_license(text.replace("\n", newline)).problems


def test_line_continues_across_comment_and_inside_quotes() -> None:
    license_file = parse_license(
        f'{HEADER}FEATURE A palisade 8.0 \\\n# was 3\n  permanent 5 NOTICE="Licensed \\\n\t to '
        f' me" {SIGN} \\\n'
    )
    assert not license_file.problems
    assert license_file.features[0].attributes == (
        ("NOTICE", "Licensed to  me"),
        ("SIGN", "123456789012"),
    )


def test_backslash_continues_comment_unless_keyword_follows() -> None:
    """Commenting out the first line of a continued FEATURE must disable the rest of it too."""
    license_file = parse_license(
        f"{HEADER}# FEATURE old palisade 8.0 permanent 5 \\\n  {SIGN}\n# x \\\nFEATURE A palisade"
        f" 8.0 permanent 5 {SIGN}\n#1 of 2\n"
    )
    assert not license_file.problems
    assert [line.name for line in license_file.features] == ["A"]


def test_decimal_hostid_with_hash_is_not_parsed_as_comment() -> None:
    assert (
        parse_license("SERVER lic1 \\\n #386956968 27000\nVENDOR p\n").servers[0].hostid
        == "#386956968"
    )


def test_comment_inside_continuation_does_not_swallow_next_line() -> None:
    """A line that was commented out may still end with its backslash."""
    license_file = parse_license(
        f"{HEADER}FEATURE A palisade 8.0 \\\n# permanent 3 \\\n  permanent 5 {SIGN}\n"
    )
    assert [line.count for line in license_file.features] == [5]


def test_trailing_comment_is_reported_and_ignored() -> None:
    """Comments must be whole lines. A backslash after a trailing one still continues the line."""
    text = (
        "SERVER lic1 #386956968 27000 # our first one\nVENDOR palisade\nFEATURE A palisade 8.0"
        f' permanent 5 {SIGN} # of Bob\'s \\\n HOSTID=ANY NOTICE="# 1"\n'
    )
    assert list_diagnostics(text) == [
        "1:30 error: Comment at the end of a line.",
        "3:54 warning: Comment at the end of a line.",
    ]
    (line,) = parse_license(text).features
    assert line.hostid == "ANY"
    assert line.attribute("NOTICE") == "# 1"


def test_quoted_value_continues_without_backslash_with_warning() -> None:
    """Newer FLEXnet servers accept this. A quote that is never closed is still an error."""
    text = (
        f'{HEADER}FEATURE A palisade 8.0 permanent 5 NOTICE="Licensed\nto me" {SIGN}\nFEATURE B'
        f' palisade 8.0 permanent 5 NOTICE="x {SIGN}\n'
    )
    assert [line.attribute("NOTICE") for line in parse_license(text).features] == ["Licensed to me"]
    assert (
        list_diagnostics(text)[0]
        == "6:1 warning: This line continues the one above, which does not end with a backslash."
    )
    assert "7:36 error: Unclosed quote." in list_diagnostics(text)


def test_auth_value_may_contain_spaces() -> None:
    """FLEXnet's common vendor daemon writes ``AUTH={ vendor=( LK=... ) }``."""
    assert (
        list_diagnostics(
            f"{HEADER}FEATURE A palisade 8.0 permanent 5 AUTH={{ palisade=( LK=123 ) }}\n"
        )
        == []
    )


def test_license_module_doctests_pass() -> None:
    for module in (reader, options_file, license_files):
        results = doctest.testmod(module)
        assert results.failed == 0
        assert results.attempted > 0


def test_unknown_keyword_line_does_not_absorb_next_line() -> None:
    """After a valid FEATURE line, ``HOSTID=ANY`` would be read as a continuation."""
    assert list_diagnostics(f"{HEADER}FEATUER A palisade\nHOSTID=ANY\n") == [
        "5:1 error: Unknown keyword FEATUER.",
        "6:1 warning: Unknown keyword HOSTID=ANY; the line is ignored.",
    ]


def test_trailing_ctrl_z_is_ignored() -> None:
    """DOS editors append Ctrl-Z as an end-of-file marker."""
    assert read_license_file(f"{HEADER}\x1a".encode()).problems == ()


def test_triad_options_on_single_server_get_warnings() -> None:
    assert list_diagnostics(
        "SERVER h ANY 27000 PRIMARY_IS_MASTER SERVER_TIMEOUT=5\nVENDOR d\n"
    ) == [
        "1:20 warning: PRIMARY_IS_MASTER has no effect for a single server.",
        "1:38 warning: SERVER_TIMEOUT has no effect for a single server.",
    ]


def test_late_server_line_and_demo_hostid_are_reported() -> None:
    assert list_diagnostics(
        f"VENDOR d\nFEATURE A d 1 permanent 1 {SIGN}\nSERVER h DEMO 27000\n"
    ) == [
        "3:1 warning: SERVER line after a FEATURE line.",
        "3:10 error: A server cannot have the host ID DEMO.",
    ]


def test_huge_numbers_are_rejected_without_exception() -> None:
    """``int()`` raises ValueError for numbers with thousands of digits."""
    diagnostics = list_diagnostics(
        f"SERVER h ANY 27000 HEARTBEAT_INTERVAL={'9' * 5000}\nVENDOR d\n"
    )
    assert diagnostics[0].startswith(
        "1:20 error: HEARTBEAT_INTERVAL must be a number of seconds, got '9999"
    )
    assert not is_hostid_of(f"#{'9' * 5000}", ["ANY"])
    assert parse_with_feature(f"8.0 1-jan-0 {'9' * 5000} {SIGN}").features == ()


def test_spaces_after_backslash_get_warning() -> None:
    assert list_diagnostics(f"{HEADER}FEATURE A palisade 8.0 permanent 5 \\ \n {SIGN}\n") == [
        "5:36 warning: Spaces after the backslash."
    ]


def test_keyword_after_backslash_starts_new_line() -> None:
    """If a continuation line was deleted, the next feature must not be lost too."""
    text = (
        f"{HEADER}FEATURE A palisade 8.0 permanent 5 {SIGN} \\\nFEATURE B palisade 8.0 permanent 5"
        f" {SIGN}\n"
    )
    assert [line.name for line in parse_license(text).features] == ["A", "B"]
    assert list_diagnostics(text) == [
        "6:1 warning: A backslash joins this FEATURE line to the line above."
    ]


@pytest.mark.parametrize(
    "expiry",
    ["permanent", "PERMANENT", "1-jan-0", "01-jan-00", "1-JAN-000", "31-dec-0000", "0-jan-0"],
)
def test_permanent_and_year_zero_mean_no_expiry(expiry: str) -> None:
    license_file = parse_with_feature(f"8.0 {expiry} 5 {SIGN}")
    assert license_file.features[0].expiry is None
    assert not license_file.problems


@pytest.mark.parametrize(
    "expiry",
    [
        "31-dec-30",
        "31-dec",
        "31/12/2030",
        "2030-12-31",
        "31-dez-2030",
        "31-feb-2030",
        "0-jan-2030",
        "never",
        "1-jan-20300",
    ],
)
def test_feature_with_invalid_expiry_is_dropped(expiry: str) -> None:
    """An unparsable date must not become a permanent license."""
    license_file = parse_with_feature(f"8.0 {expiry} 5 {SIGN}")
    assert license_file.features == ()
    assert [problem.severity for problem in license_file.problems] == ["error"]


@pytest.mark.parametrize(
    "text, count",
    [("5", 5), ("uncounted", None), ("UNCOUNTED", None), ("0", None), ("1000000000", 10**9)],
)
def test_valid_seat_count_is_parsed(text: str, count: int | None) -> None:
    license_file = parse_with_feature(f"8.0 permanent {text} HOSTID=ANY {SIGN}")
    assert license_file.features[0].count == count
    assert not license_file.problems


@pytest.mark.parametrize("count", ["-1", "5.0", "many", "1000000001", "\u0665", "1" * 5000])
def test_feature_with_invalid_seat_count_is_dropped(count: str) -> None:
    assert parse_with_feature(f"8.0 permanent {count} HOSTID=ANY {SIGN}").features == ()


def test_upgrade_line_has_from_and_to_versions() -> None:
    license_file = parse_license(f"{HEADER}UPGRADE A palisade 7.0 8.0 permanent 5 {SIGN}\n")
    assert [
        (feature_line.kind, feature_line.from_version, feature_line.version)
        for feature_line in license_file.features
    ] == [("UPGRADE", "7.0", "8.0")]


def test_legacy_syntax_is_parsed() -> None:
    """Old files have DAEMON and FEATURESET lines, and attributes without keywords."""
    license_file = parse_license(
        'SERVER h 17007ea8 1700\nDAEMON d /opt/d "/opt/d options" 1701\nFEATURESET d 12345\nFEATURE'
        ' A d 1.0 1-jan-0 0 0123456789AB "x y" 17007ea8\n'
    )
    assert license_file.problems == ()
    assert [
        (vendor.name, vendor.path, vendor.options, vendor.port) for vendor in license_file.vendors
    ] == [("d", "/opt/d", "/opt/d options", 1701)]
    assert license_file.features[0].attributes == (
        ("KEY", "0123456789AB"),
        ("VENDOR_STRING", "x y"),
        ("HOSTID", "17007ea8"),
    )


def test_vendor_line_accepts_options_and_port_keywords() -> None:
    license_file = parse_license("SERVER h ANY\nvendor d options=/opt/d.opt PORT=1701\n")
    assert [(vendor.path, vendor.options, vendor.port) for vendor in license_file.vendors] == [
        (None, "/opt/d.opt", 1701)
    ]


def test_vendor_line_accepts_quoted_keywords() -> None:
    (vendor,) = parse_license(
        'SERVER h ANY\nVENDOR d "options=C:\\Program Files\\d.opt" "port=1701"\n'
    ).vendors
    assert vendor.path is None
    assert vendor.options == r"C:\Program Files\d.opt"
    assert vendor.port == 1701


def test_invalid_vendor_lines_are_reported() -> None:
    assert list_diagnostics("SERVER h ANY\nVENDOR d PORT=0\n") == ["2:10 error: Invalid port 0."]
    assert list_diagnostics("SERVER h ANY\nVENDOR d a b c\n") == [
        "2:14 warning: Unexpected c on a VENDOR line."
    ]
    assert list_diagnostics("SERVER h ANY\nVENDOR d\nVENDOR\nVENDOR d\n") == [
        "3:1 error: VENDOR line without a name.",
        "4:1 warning: Vendor d is listed twice.",
    ]


@pytest.mark.parametrize(
    "version, advice",
    [
        (".5", "such as 0.5."),
        ("1.", "such as 1.0."),
        (".", "0.0"),
        ("v1", "such as 8.0"),
        ("1..2", "such as 8.0"),
    ],
)
def test_invalid_version_advice_gives_example(version: str, advice: str) -> None:
    (problem,) = parse_license(
        f"{HEADER}FEATURE A palisade {version} permanent 5 {SIGN}\n"
    ).problems
    assert problem.message == f"Invalid version '{version}'."
    assert advice in problem.advice


def test_latin1_and_utf8_parse_identically() -> None:
    text = f'{HEADER}FEATURE A palisade 8.0 permanent 5 NOTICE="Zürich" {SIGN}\n'
    assert (
        read_license_file(text.encode("latin-1"))
        == read_license_file(text.encode())
        == parse_license(text)
    )
    assert parse_license(text).features[0].attribute("notice") == "Zürich"


def test_byte_order_mark_is_accepted_with_warning() -> None:
    with_bom = read_license_file(b"\xef\xbb\xbf" + HEADER.encode())
    assert [problem.severity for problem in with_bom.problems] == ["warning"]
    assert len(with_bom.servers) == 3

    for codec in ("utf-16-le", "utf-16-be"):
        utf16_file = read_license_file(("\ufeff" + HEADER).encode(codec))
        assert [problem.severity for problem in utf16_file.problems] == ["warning"]
        assert len(utf16_file.servers) == 3


def test_package_accepts_legacy_key_and_component_versions() -> None:
    license_file = parse_license(
        f"{HEADER}FEATURE s palisade 1.0 permanent 3 {SIGN}\nPACKAGE s palisade 1.0 0123456789AB"
        ' COMPONENTS="a:1.5:2 b" OPTIONS=X\n'
    )
    assert license_file.problems == ()
    assert [
        (component.name, component.version, component.count)
        for component in license_file.packages[0].components
    ] == [
        ("a", "1.5", 2),
        ("b", None, None),
    ]


def test_invalid_package_component_is_reported() -> None:
    assert list_diagnostics(
        f'{HEADER}FEATURE s palisade 1.0 permanent 3 {SIGN}\nPACKAGE s palisade COMPONENTS="a:x"'
        f" {SIGN}\n"
    ) == ["6:20 error: Invalid component a:x."]


def test_invalid_attributes_are_reported() -> None:
    assert list_diagnostics(
        f"{HEADER}FEATURE A palisade 8.0 permanent 5 NOTICE= {SIGN} {SIGN} HOSTID=x START=x\n"
    ) == [
        "5:36 warning: NOTICE= has no value.",
        "5:62 warning: Second SIGN= on the line.",
        "5:80 error: Invalid host ID 'x': neither a number nor a known keyword.",
        "5:95 error: Invalid date x.",
    ]


@pytest.mark.parametrize(
    "attribute",
    [
        "ISSUED=01/05/2025",
        "ISSUED=permanent",
        "START=2025-05-01",
        "START=",
        "HOSTID=x",
        "HOSTID=",
        "BORROW=0",
        "OVERDRAFT=some",
        "HOST_BASED=-1",
        "USER_BASED=1.5",
        "DUP_GROUP=UHX",
        "SUITE_DUP_GROUP=ALL",
        "SIGN=",
        "AUTH={x",
        'NOTICE="x',
        "NOTICE=\N{LEFT DOUBLE QUOTATION MARK}x",
    ],
)
def test_line_with_invalid_attribute_is_dropped_and_supersedes_nothing(attribute: str) -> None:
    """This must hold even after earlier errors have exhausted the limit on diagnostics."""
    invalid_lines = f"FEATURE X palisade x permanent 5 {SIGN}\n" * 600
    text = (
        f"{HEADER}{invalid_lines}INCREMENT A palisade 8.0 permanent 5 {SIGN}\n"
        f"INCREMENT A palisade 8.0 permanent 5 SUPERSEDE ISSUED=1-may-2025 {SIGN} {attribute}\n"
    )
    assert [(line.name, line.superseded_by) for line in parse_license(text).features] == [
        ("A", None)
    ]
    assert len(parse_license(text.replace(invalid_lines, "")).errors) == 1


def test_documented_and_vendor_specific_attributes_are_accepted() -> None:
    fields = (
        "ISSUED=1-may-2025 START=01-MAY-2025 HOSTID=ANY BORROW=72 OVERDRAFT=2 HOST_BASED=5"
        ' USER_BASED DUP_GROUP=UHD SUITE_DUP_GROUP=site FLOAT_OK=ANY ISSUER="a b" SN=1-2'
        ' VENDOR_STRING="a:b" PLATFORMS="i86_n" sort=100 asset_info="x" OTHER=1'
    )
    license_file = parse_license(f"{HEADER}FEATURE A palisade 8.0 permanent 5 {fields} {SIGN}\n")
    assert license_file.problems == ()
    assert len(license_file.features) == 1


def test_trailing_comment_on_server_line_is_server_error() -> None:
    """Any entry in ``server_errors`` prevents a server from starting (T12)."""
    (error,) = parse_license("SERVER lic1 ANY 27000 # the old one\nVENDOR palisade\n").server_errors
    assert error.message == "Comment at the end of a line."


@pytest.mark.parametrize("servers", [HEADER.partition("VENDOR")[0], "SERVER this_host ANY\n"])
def test_use_server_file_needs_no_vendor_line(servers: str) -> None:
    """SERVER lines and USE_SERVER alone point clients to the servers."""
    assert list_diagnostics(f"{servers}USE_SERVER\n") == []
    assert list_diagnostics(servers)[0].endswith("The file has no VENDOR line.")


def test_only_counted_features_need_vendor_line() -> None:
    """Uncounted features are not served by a vendor daemon."""
    uncounted = f"FEATURE B other 1.0 permanent uncounted HOSTID=ANY {SIGN}\n"
    package = f'PACKAGE B other 1.0 COMPONENTS="C" {SIGN}\n'
    assert list_diagnostics(f"{HEADER}{uncounted}{package}") == []
    assert list_diagnostics(f"SERVER h ANY 27000\n{uncounted}") == []
    assert list_diagnostics(f"{HEADER}{uncounted}FEATURE D other 1.0 permanent 5 {SIGN}\n") == [
        "6:11 error: Vendor other of D has no VENDOR line."
    ]


def test_auth_line_may_use_vendor_line_with_other_name() -> None:
    """FLEXnet's common vendor daemon serves several vendors, whose lines use AUTH, not SIGN."""
    line = "INCREMENT gas alpha 1.0 permanent 1 "
    auth = "AUTH={ alpha=( SIGN=12 ) beta=( LK=34 SIGN=56 ) }\n"
    assert list_diagnostics(f"{HEADER}{line}{auth}") == []
    assert list_diagnostics(f"SERVER h ANY 27000\n{line}{auth}")[0].endswith(
        "The file has no VENDOR line."
    )
    assert list_diagnostics(f"{HEADER}{line}{SIGN}\n") == [
        "5:15 error: Vendor alpha of gas has no VENDOR line."
    ]


def test_multi_vendor_auth_is_parsed_as_one_attribute() -> None:
    """``AUTH={...}`` has one SIGN for each vendor."""
    license_file = parse_with_feature(
        '8.0 permanent 5 AUTH={ a=( LK=0 SIGN="1 2" ) b=( SIGN=3 ) } TS_OK'
    )
    assert license_file.problems == ()
    assert license_file.features[0].attributes == (
        ("AUTH", "{ a=( LK=0 SIGN=1 2 ) b=( SIGN=3 ) }"),
        ("TS_OK", ""),
    )


def test_unclosed_auth_brace_is_reported() -> None:
    assert list_diagnostics(
        f"{HEADER}FEATURE A palisade 8.0 permanent 5 AUTH={{ a=( SIGN=1 )\n"
    ) == ["5:36 error: AUTH={ has no closing brace."]


TWO_FEATURE_LICENSE = (
    f"{HEADER}FEATURE A palisade 8.0 permanent 5 {SIGN}\nFEATURE B palisade 8.0 permanent 5\n"
)


@pytest.mark.parametrize(
    "text",
    [
        TWO_FEATURE_LICENSE.replace("\n", " "),
        TWO_FEATURE_LICENSE.replace("\n", " ").lower(),
        TWO_FEATURE_LICENSE.replace("\n", ""),
        TWO_FEATURE_LICENSE.replace("palisade\n", "palisade  "),
        f"{TWO_FEATURE_LICENSE}SERVER h ANY 27000 USE_SERVER",
        f"USE_SERVER {TWO_FEATURE_LICENSE}",
    ],
)
def test_missing_line_breaks_give_single_error(text: str) -> None:
    """Copying a license from a web page or an email can join its lines."""
    (message,) = list_diagnostics(text)
    assert "error: A line break is missing before the " in message


@pytest.mark.parametrize("value", ["PATH=/srv/lic1server", "/opt/v2daemon", "OPTIONS=site7vendor"])
def test_value_ending_in_keyword_is_not_taken_for_joined_line(value: str) -> None:
    """For example, the "server" in ``PATH=/srv/lic1server`` does not start a SERVER line."""
    text = TWO_FEATURE_LICENSE.replace("VENDOR palisade", f"VENDOR palisade {value}")
    assert value in text
    assert list_diagnostics(text) == list_diagnostics(TWO_FEATURE_LICENSE)


def test_keyword_as_name_or_value_is_not_taken_for_joined_line() -> None:
    text = f'{HEADER}FEATURE SERVER palisade 8.0 permanent 5 NOTICE="FEATURE" "PACKAGE" {SIGN}\n'
    assert list_diagnostics(text) == []
    assert list_diagnostics("SERVER VENDOR ANY 27000\nVENDOR DAEMON\n") == []


@pytest.mark.parametrize(
    "host",
    [
        "<put.hostname.here>",
        "<name of your server>",
        "${HOST}",
        "%COMPUTERNAME%",
        "{{host}}",
        "your_hostname",
        "hostname",
        "put_hostname_here",
        "yourserver",
        "[server]",
    ],
)
def test_placeholder_host_is_server_error(host: str) -> None:
    """Publishers send templates with a host such as ``<name of your server>`` to fill in."""
    license_file = parse_license(f"SERVER {host} ANY 27000\nVENDOR palisade\n")
    assert [problem.message for problem in license_file.server_errors] == [
        f"{host} is a placeholder, not a host."
    ]


@pytest.mark.parametrize(
    "field, path",
    [
        ("<path_to_daemon>", "<path_to_daemon>"),
        ('"<MATLABROOT>\\etc\\d.exe"', "<MATLABROOT>\\etc\\d.exe"),
        ("/opt/d OPTIONS=<options.opt>", "<options.opt>"),
    ],
)
def test_placeholder_path_on_vendor_line_is_reported(field: str, path: str) -> None:
    text = f"SERVER lic1 ANY 27000\nVENDOR palisade {field}\n"
    assert [problem.message for problem in parse_license(text).problems] == [
        f"{path} is a placeholder, not a file."
    ]


@pytest.mark.parametrize(
    "host", ["this_host", "here", "hostname1", "change", "put.example.org", "[2001:db8::7]"]
)
def test_unusual_host_name_is_not_taken_for_placeholder(host: str) -> None:
    """This includes FLEXnet's ``this_host``, which stands for the host that the client contacts."""
    assert list_diagnostics(f"SERVER {host} ANY 27000\nVENDOR palisade\n") == []


def test_duplicate_server_check_normalizes_ipv6_addresses() -> None:
    first = "SERVER 2001:db8::7 ANY 27000\n"
    second = "SERVER 2001:DB8:0::7 ANY {0}\n"
    template = f"{first}{second}SERVER lic3 ANY 27000\nVENDOR d\n"
    assert list_diagnostics(template.format(27000)) == [
        "2:1 error: Server 2001:DB8:0::7 is listed twice.",
    ]
    assert list_diagnostics(template.format(27001)) == [
        "2:1 warning: Two servers are on 2001:DB8:0::7."
    ]


def test_feature_is_valid_through_expiry_date() -> None:
    license_file = parse_with_feature(f"8.0 31-dec-2030 5 {SIGN}")
    line = license_file.features[0]
    assert not line.is_expired(date(2030, 12, 31))
    assert line.is_expired(date(2031, 1, 1))


def test_server_errors_include_only_errors_in_server_lines() -> None:
    """An invalid feature version lets a server start, but a fourth SERVER line does not."""
    assert parse_license(f"{HEADER}FEATURE A palisade x permanent 5 {SIGN}\n").server_errors == ()
    assert [
        problem.line for problem in parse_license(f"{HEADER}SERVER lic4 ANY 27000\n").server_errors
    ] == [5]


def test_unreadable_binary_or_oversized_file_raises(tmp_path: Path) -> None:
    sources: list[str | Path] = [tmp_path, tmp_path / "nope", "a\0b"]
    if hasattr(os, "mkfifo"):
        os.mkfifo(tmp_path / "pipe")
        sources.append(tmp_path / "pipe")
    for source in sources:
        with pytest.raises(LicenseFileError, match="cannot be read"):
            read_license_file(source)
    with pytest.raises(LicenseFileError, match="line 2: found a NUL byte"):
        read_license_file(b"SERVER\n\0")
    with pytest.raises(LicenseFileError, match="larger than 4 MiB"):
        read_license_file(b"#" * (SIZE_LIMIT_BYTES + 1))


def test_license_read_from_str_or_path_records_path(tmp_path: Path) -> None:
    path = tmp_path / "license.dat"
    path.write_text(HEADER)
    assert read_license_file(path).path == read_license_file(str(path)).path == str(path)
    assert read_license_file(path).servers == parse_license(HEADER).servers


@pytest.mark.long(each_python=True)
def test_diagnostic_count_is_limited() -> None:
    text = f"{HEADER}{'x' * 9}\n" + "x\n" * 10 * MAX_DIAGNOSTICS
    assert len(parse_license(text).problems) == MAX_DIAGNOSTICS


def test_server_errors_are_reported_beyond_diagnostic_limit() -> None:
    """A license needs one or three SERVER lines. Other problems must not crowd out that error."""
    text = (
        "?\n" * 2 * MAX_DIAGNOSTICS
        + "FEATURE\n" * 2 * MAX_DIAGNOSTICS
        + "SERVER lic1 ANY 27000\nSERVER lic2 ANY 27000\n"
    )
    assert [problem.message for problem in parse_license(text).server_errors] == [
        "There are 2 SERVER lines."
    ]
    # Each of these SERVER lines gets a warning of its own.
    many_servers = parse_license("USE_SERVER\n" + "SERVER lic1 ANY\n" * 2 * MAX_DIAGNOSTICS)
    assert f"There are {2 * MAX_DIAGNOSTICS} SERVER lines." in [
        problem.message for problem in many_servers.server_errors
    ]


@pytest.mark.long
def test_large_input_is_parsed_in_linear_time() -> None:
    """A quadratic reader would exceed the suite's timeout."""
    assert parse_license("FEATURE \\\n" + "a \\\n" * 40_000).features == ()
    assert parse_license("FEATURE " + '"a' * 80_000).features == ()
    assert len(parse_license("SERVER lic1 ANY 27000\n" * 10_000).servers) == 10_000


def test_explain_shows_printable_line_with_caret_and_advice() -> None:
    """The caret must mark the right column of a long line with a tab and an escape sequence."""
    text = f"{HEADER}FEATURE A palisade 8.0 permanent many {'x' * 200}\tSIGN= x\x1b[2J\n"
    output = "\n".join(
        parse_license(text).explain(problem) for problem in parse_license(text).problems
    )
    assert "\x1b" not in output
    assert all(line.isprintable() for line in output.splitlines())
    for problem in parse_license(text).problems:
        location, line, caret, advice = parse_license(text).explain(problem).splitlines()
        assert location.startswith(f"license file, line 5, column {problem.column}: ")
        assert line[caret.index("^")] == text.splitlines()[4][problem.column - 1]
        assert advice.strip() == problem.advice


def test_diagnostic_for_empty_file_has_no_excerpt_or_caret() -> None:
    # Only two lines remain: the message and the advice.
    assert format_diagnostic(parse_license("").problems[0], name="x", lines=[""]).count("\n") == 1


def format_lint_output(text: str) -> str:
    """Return what ``palclient license lint`` prints for a file, without the summary."""
    license_file = parse_license(text)
    problems: list[Diagnostic] = list(license_file.problems)
    return (
        "".join(
            f"{format_diagnostic(problem, name='license.dat', lines=text.splitlines())}\n"
            for problem in problems
        )
        or "No problems.\n"
    )


def test_documented_license_examples_match_lint_output() -> None:
    assert_documented_output("license-file.md", "license", format_lint_output)


def test_reference_page_has_enough_distinct_license_examples() -> None:
    """Without examples, the comparison of the page with real lint output would pass vacuously."""
    examples = read_doc_examples("license-file.md", "license")
    assert len(examples) == len(set(examples)), "Remove the duplicate from license-file.md."
    assert len(examples) >= 18, "Restore the missing examples in license-file.md."


def test_caret_is_aligned_after_wide_characters() -> None:
    """Some characters are two columns wide on a terminal."""
    file = parse_license(
        "SERVER lic1 ANY 27000\nVENDOR palisade\nFEATURE 許可 palisade eight permanent 5\n"
    )
    problem = next(problem for problem in file.problems if "eight" in problem.message)
    assert (
        file.explain(problem).splitlines()[2] == "    " + " " * len("FEATURE ____ palisade ") + "^"
    )

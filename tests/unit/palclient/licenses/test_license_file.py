"""License files: grammar, checks, host IDs, signatures, and the reference page."""

from __future__ import annotations

import doctest
import os
from datetime import date
from pathlib import Path

import pytest

from fakeserver.model import license_files
from palclient.errors import LicenseFileError
from palclient.formats.servername import parse_servername
from palclient.licenses.file import reader
from palclient.licenses.file.checks import check_expiry, check_servername
from palclient.licenses.file.hostid import find_hostid_error, is_hostid_of
from palclient.licenses.file.lexer import SIZE_LIMIT_BYTES
from palclient.licenses.file.model import LicenseFile
from palclient.licenses.file.reader import read_license_file
from palclient.licenses.file.signing import (
    build_signed_payload,
    format_sign_value,
    parse_sign_value,
)
from palclient.licenses.options import reader as options_file
from palclient.text.diagnostics import MAX_DIAGNOSTICS, Diagnostic, format_diagnostic
from tests.support.doc_pages import assert_documented_output, read_doc_examples

SERVERS = """SERVER lic1 0A0027000001 27000 PRIMARY_IS_MASTER HEARTBEAT_INTERVAL=10
SERVER lic2 0A0027000002 27000
SERVER lic3 0A0027000003 27000
VENDOR palisade
"""
SIGN = "SIGN=123456789012"


def read(text: str) -> LicenseFile:
    """Return the license file with this text."""
    return read_license_file(text.encode())


def messages(text: str) -> list[str]:
    """Return the diagnostics of a file, without the advice."""
    return [
        f"{problem.line}:{problem.column} {problem.severity}: {problem.message}"
        for problem in read(text).problems
    ]


def feature(rest: str) -> LicenseFile:
    """A license with one FEATURE line, of which ``rest`` follows the vendor."""
    return read(f"{SERVERS}FEATURE A palisade {rest}\n")


# ------------------------------------------------------------------------------------------ grammar


def test_a_triad_is_read_line_by_line() -> None:
    """api.md: the attributes of a license file."""
    license_file = read(
        f"{SERVERS}USE_SERVER\nFEATURE A palisade 8.0 31-dec-2030 5 {SIGN}\nPACKAGE A palisade 8.0"
        f" COMPONENTS='B' {SIGN}\n".replace("'", '"')
    )
    assert [
        (s.host, s.hostid, s.port, s.primary_is_master, s.heartbeat_interval_s, s.line)
        for s in license_file.servers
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
        (f.kind, f.name, f.vendor, f.version, f.expiry, f.count, f.sign, f.line)
        for f in license_file.features
    ] == [("FEATURE", "A", "palisade", "8.0", date(2030, 12, 31), 5, "123456789012", 6)]
    assert [
        (p.name, p.version, [c.name for c in p.components], p.is_suite)
        for p in license_file.packages
    ] == [("A", "8.0", ["B"], False)]
    assert license_file.problems == ()


def test_a_file_that_says_no_interval_has_twenty_seconds() -> None:
    """T10."""
    assert read(SERVERS.replace(" HEARTBEAT_INTERVAL=10", "")).heartbeat_interval_s == 20
    assert read("").heartbeat_interval_s == 20


def test_an_interval_with_blanks_around_the_equals_sign_is_one_error() -> None:
    """T10."""
    assert messages(SERVERS.replace("INTERVAL=10", "INTERVAL = 10")) == [
        "1:50 error: HEARTBEAT_INTERVAL has no value."
    ]


def test_server_timeout_sets_the_interval_too() -> None:
    """T10."""
    assert (
        read(SERVERS.replace("HEARTBEAT_INTERVAL", "SERVER_TIMEOUT"))
        .servers[0]
        .heartbeat_interval_s
        == 10
    )


def test_keywords_are_read_in_upper_and_lower_case() -> None:
    text = (
        f"{SERVERS}FEATURE A palisade 8.0 31-DEC-2030 5 {SIGN}\nINCREMENT A palisade 8.0 permanent"
        f" 5 {SIGN}\n"
    )
    lower = "\n".join(
        " ".join([line.split()[0].lower(), *line.split()[1:]]) for line in text.splitlines()
    )
    lower = lower.replace("PRIMARY_IS_MASTER", "primary_is_master").replace(
        "HEARTBEAT_INTERVAL", "heartbeat_interval"
    )
    assert read(lower) == read(text)


@pytest.mark.parametrize("end", ["\r\n", "\r", "\n"])
def test_all_line_ends_are_read(end: str) -> None:
    """CRLF."""
    text = f"{SERVERS}FEATURE A palisade 8.0 permanent 5 \\\n  {SIGN}\n"
    assert read(text.replace("\n", end)) == read(text)
    assert not read(text.replace("\n", end)).problems


def test_a_continued_line_may_contain_a_comment() -> None:
    """Continuation lines, comments."""
    license_file = read(
        f'{SERVERS}FEATURE A palisade 8.0 \\\n# was 3\n  permanent 5 NOTICE="Licensed \\\n\t to '
        f' me" {SIGN} \\\n'
    )
    assert not license_file.problems
    assert license_file.features[0].attributes == (
        ("NOTICE", "Licensed to  me"),
        ("SIGN", "123456789012"),
    )


def test_a_comment_continues_after_a_backslash_but_not_into_a_keyword() -> None:
    """Comments.

    A FEATURE line that is commented out must not leave its second half behind.
    """
    license_file = read(
        f"{SERVERS}# FEATURE old palisade 8.0 permanent 5 \\\n  {SIGN}\n# x \\\nFEATURE A palisade"
        f" 8.0 permanent 5 {SIGN}\n#1 of 2\n"
    )
    assert not license_file.problems
    assert [line.name for line in license_file.features] == ["A"]


def test_a_host_id_in_decimal_is_no_comment() -> None:
    """Host ID forms."""
    assert read("SERVER lic1 \\\n #386956968 27000\nVENDOR p\n").servers[0].hostid == "#386956968"


def test_a_comment_inside_a_continued_line_does_not_continue() -> None:
    """Comments.

    A line that was commented out may still end with its backslash.
    """
    license_file = read(
        f"{SERVERS}FEATURE A palisade 8.0 \\\n# permanent 3 \\\n  permanent 5 {SIGN}\n"
    )
    assert [line.count for line in license_file.features] == [5]


def test_a_comment_at_the_end_of_a_line_is_reported_and_ignored() -> None:
    """Grammar: a comment is a line.  What goes on below belongs to the line all the same."""
    text = (
        "SERVER lic1 #386956968 27000 # our first one\nVENDOR palisade\nFEATURE A palisade 8.0"
        f' permanent 5 {SIGN} # of Bob\'s \\\n HOSTID=ANY NOTICE="# 1"\n'
    )
    assert messages(text) == [
        "1:30 error: Comment at the end of a line.",
        "3:54 warning: Comment at the end of a line.",
    ]
    (line,) = read(text).features
    assert line.hostid == "ANY"
    assert line.attribute("NOTICE") == "# 1"


def test_a_quoted_text_may_continue_without_a_backslash() -> None:
    """Quoted strings.  As newer servers read it, and with a warning."""
    text = (
        f'{SERVERS}FEATURE A palisade 8.0 permanent 5 NOTICE="Licensed\nto me" {SIGN}\nFEATURE B'
        f' palisade 8.0 permanent 5 NOTICE="x {SIGN}\n'
    )
    assert [line.attribute("NOTICE") for line in read(text).features] == ["Licensed to me"]
    assert (
        messages(text)[0]
        == "6:1 warning: This line continues the one above, which does not end with a backslash."
    )
    assert "7:36 error: Unclosed quote." in messages(text)


def test_a_signature_in_braces_has_blanks_inside() -> None:
    """FLEXnet's common vendor daemon writes ``AUTH={ vendor=( LK=... ) }``."""
    assert (
        messages(f"{SERVERS}FEATURE A palisade 8.0 permanent 5 AUTH={{ palisade=( LK=123 ) }}\n")
        == []
    )


def test_the_examples_run() -> None:
    for module in (reader, options_file, license_files):
        tried = doctest.testmod(module)
        assert tried.failed == 0
        assert tried.attempted > 0


def test_an_unknown_line_does_not_continue() -> None:
    """Continuation lines without a backslash."""
    assert messages(f"{SERVERS}FEATUER A palisade\nHOSTID=ANY\n") == [
        "5:1 error: Unknown keyword FEATUER.",
        "6:1 warning: Unknown keyword HOSTID=ANY; the line is ignored.",
    ]


def test_ctrl_z_at_the_end_of_a_file_is_ignored() -> None:
    """Ctrl-Z, as in INI files (I1)."""
    assert read_license_file(f"{SERVERS}\x1a".encode()).problems == ()


def test_misplaced_lines_and_options_are_reported() -> None:
    """Checks.  What a triad needs means nothing for one server."""
    assert messages("SERVER h ANY 27000 PRIMARY_IS_MASTER SERVER_TIMEOUT=5\nVENDOR d\n") == [
        "1:20 warning: PRIMARY_IS_MASTER has no effect for a single server.",
        "1:38 warning: SERVER_TIMEOUT has no effect for a single server.",
    ]
    assert messages(f"VENDOR d\nFEATURE A d 1 permanent 1 {SIGN}\nSERVER h DEMO 27000\n") == [
        "3:1 warning: SERVER line after a FEATURE line.",
        "3:10 error: A server cannot have the host ID DEMO.",
    ]


def test_numbers_of_any_length_are_refused() -> None:
    """Python itself refuses to read numbers of thousands of digits."""
    assert messages(f"SERVER h ANY 27000 HEARTBEAT_INTERVAL={'9' * 5000}\nVENDOR d\n")[
        0
    ].startswith("1:20 error: HEARTBEAT_INTERVAL must be a number of seconds, got '9999")
    assert not is_hostid_of(f"#{'9' * 5000}", ["ANY"])
    assert feature(f"8.0 1-jan-0 {'9' * 5000} {SIGN}").features == ()


def test_blanks_after_a_backslash_are_reported() -> None:
    """Continuation lines."""
    assert messages(f"{SERVERS}FEATURE A palisade 8.0 permanent 5 \\ \n {SIGN}\n") == [
        "5:36 warning: Spaces after the backslash."
    ]


def test_a_keyword_after_a_backslash_starts_a_new_line() -> None:
    """Continuation lines.  One lost line must not take its neighbour along."""
    text = (
        f"{SERVERS}FEATURE A palisade 8.0 permanent 5 {SIGN} \\\nFEATURE B palisade 8.0 permanent 5"
        f" {SIGN}\n"
    )
    assert [line.name for line in read(text).features] == ["A", "B"]
    assert messages(text) == ["6:1 warning: A backslash joins this FEATURE line to the line above."]


@pytest.mark.parametrize(
    "text",
    ["permanent", "PERMANENT", "1-jan-0", "01-jan-00", "1-JAN-000", "31-dec-0000", "0-jan-0"],
)
def test_permanent_dates(text: str) -> None:
    """Dates."""
    license_file = feature(f"8.0 {text} 5 {SIGN}")
    assert license_file.features[0].expiry is None
    assert not license_file.problems


@pytest.mark.parametrize(
    "text",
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
def test_a_line_with_an_invalid_date_licenses_nothing(text: str) -> None:
    """Dates.  A date that cannot be read must not become a permanent license."""
    license_file = feature(f"8.0 {text} 5 {SIGN}")
    assert license_file.features == ()
    assert [problem.severity for problem in license_file.problems] == ["error"]


@pytest.mark.parametrize(
    "text, count",
    [("5", 5), ("uncounted", None), ("UNCOUNTED", None), ("0", None), ("1000000000", 10**9)],
)
def test_counts(text: str, count: int | None) -> None:
    """Counts and 'uncounted'."""
    license_file = feature(f"8.0 permanent {text} HOSTID=ANY {SIGN}")
    assert license_file.features[0].count == count
    assert not license_file.problems


@pytest.mark.parametrize("text", ["-1", "5.0", "many", "1000000001", "\u0665", "1" * 5000])
def test_a_line_with_an_invalid_count_licenses_nothing(text: str) -> None:
    """Counts."""
    assert feature(f"8.0 permanent {text} HOSTID=ANY {SIGN}").features == ()


def test_an_upgrade_has_two_versions() -> None:
    """UPGRADE."""
    license_file = read(f"{SERVERS}UPGRADE A palisade 7.0 8.0 permanent 5 {SIGN}\n")
    assert [(f.kind, f.from_version, f.version) for f in license_file.features] == [
        ("UPGRADE", "7.0", "8.0")
    ]


def test_lines_of_older_files_are_read() -> None:
    """The grammar.

    A key, a vendor string and a host ID without keywords; DAEMON; FEATURESET.
    """
    license_file = read(
        'SERVER h 17007ea8 1700\nDAEMON d /opt/d "/opt/d options" 1701\nFEATURESET d 12345\nFEATURE'
        ' A d 1.0 1-jan-0 0 0123456789AB "x y" 17007ea8\n'
    )
    assert license_file.problems == ()
    assert [(v.name, v.path, v.options, v.port) for v in license_file.vendors] == [
        ("d", "/opt/d", "/opt/d options", 1701)
    ]
    assert license_file.features[0].attributes == (
        ("KEY", "0123456789AB"),
        ("VENDOR_STRING", "x y"),
        ("HOSTID", "17007ea8"),
    )


def test_a_vendor_line_has_keywords_too() -> None:
    """VENDOR."""
    license_file = read("SERVER h ANY\nvendor d options=/opt/d.opt PORT=1701\n")
    assert [(v.path, v.options, v.port) for v in license_file.vendors] == [
        (None, "/opt/d.opt", 1701)
    ]
    (vendor,) = read(
        'SERVER h ANY\nVENDOR d "options=C:\\Program Files\\d.opt" "port=1701"\n'
    ).vendors
    assert vendor.path is None
    assert vendor.options == r"C:\Program Files\d.opt"
    assert vendor.port == 1701
    assert messages("SERVER h ANY\nVENDOR d PORT=0\n") == ["2:10 error: Invalid port 0."]
    assert messages("SERVER h ANY\nVENDOR d a b c\n") == [
        "2:14 warning: Unexpected c on a VENDOR line."
    ]
    assert messages("SERVER h ANY\nVENDOR d\nVENDOR\nVENDOR d\n") == [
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
def test_an_invalid_version_gets_an_example(version: str, advice: str) -> None:
    """Each problem with advice."""
    (problem,) = read(f"{SERVERS}FEATURE A palisade {version} permanent 5 {SIGN}\n").problems
    assert problem.message == f"Invalid version '{version}'."
    assert advice in problem.advice


def test_eight_bit_text_is_read() -> None:
    """Latin-1; a UTF-8 file keeps its letters."""
    text = f'{SERVERS}FEATURE A palisade 8.0 permanent 5 NOTICE="Zürich" {SIGN}\n'
    assert (
        read_license_file(text.encode("latin-1")) == read_license_file(text.encode()) == read(text)
    )
    assert read(text).features[0].attribute("notice") == "Zürich"


def test_byte_order_marks_are_reported() -> None:
    """Encodings."""
    with_bom = read_license_file(b"\xef\xbb\xbf" + SERVERS.encode())
    assert [problem.severity for problem in with_bom.problems] == ["warning"]
    assert len(with_bom.servers) == 3
    for codec in ("utf-16-le", "utf-16-be"):
        wide = read_license_file(("\ufeff" + SERVERS).encode(codec))
        assert [problem.severity for problem in wide.problems] == ["warning"]
        assert len(wide.servers) == 3


def test_a_package_may_have_an_old_key_and_versions_of_its_own() -> None:
    """PACKAGE."""
    license_file = read(
        f"{SERVERS}FEATURE s palisade 1.0 permanent 3 {SIGN}\nPACKAGE s palisade 1.0 0123456789AB"
        ' COMPONENTS="a:1.5:2 b" OPTIONS=X\n'
    )
    assert license_file.problems == ()
    assert [(c.name, c.version, c.count) for c in license_file.packages[0].components] == [
        ("a", "1.5", 2),
        ("b", None, None),
    ]
    assert messages(
        f'{SERVERS}FEATURE s palisade 1.0 permanent 3 {SIGN}\nPACKAGE s palisade COMPONENTS="a:x"'
        f" {SIGN}\n"
    ) == ["6:20 error: Invalid component a:x."]


def test_invalid_attributes_are_reported() -> None:
    """Quoted strings."""
    assert messages(
        f"{SERVERS}FEATURE A palisade 8.0 permanent 5 NOTICE= {SIGN} {SIGN} HOSTID=x START=x\n"
    ) == [
        "5:36 warning: NOTICE= has no value.",
        "5:62 warning: Second SIGN= on the line.",
        "5:80 error: Invalid host ID 'x': neither a number nor a known keyword.",
        "5:95 error: Invalid date x.",
    ]


@pytest.mark.parametrize(
    "field",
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
def test_a_line_with_an_error_in_an_optional_field_licenses_nothing(field: str) -> None:
    """Nor does it replace others.  More errors than are listed change nothing."""
    many = f"FEATURE X palisade x permanent 5 {SIGN}\n" * 600
    text = (
        f"{SERVERS}{many}INCREMENT A palisade 8.0 permanent 5 {SIGN}\n"
        f"INCREMENT A palisade 8.0 permanent 5 SUPERSEDE ISSUED=1-may-2025 {SIGN} {field}\n"
    )
    assert [(line.name, line.superseded_by) for line in read(text).features] == [("A", None)]
    assert len(read(text.replace(many, "")).errors) == 1


def test_valid_optional_fields_give_no_problem() -> None:
    """What is documented, and what vendors add."""
    fields = (
        "ISSUED=1-may-2025 START=01-MAY-2025 HOSTID=ANY BORROW=72 OVERDRAFT=2 HOST_BASED=5"
        ' USER_BASED DUP_GROUP=UHD SUITE_DUP_GROUP=site FLOAT_OK=ANY ISSUER="a b" SN=1-2'
        ' VENDOR_STRING="a:b" PLATFORMS="i86_n" sort=100 asset_info="x" OTHER=1'
    )
    license_file = read(f"{SERVERS}FEATURE A palisade 8.0 permanent 5 {fields} {SIGN}\n")
    assert license_file.problems == ()
    assert len(license_file.features) == 1


def test_a_comment_behind_a_server_line_keeps_the_server_from_starting() -> None:
    """T12: the lint calls it an error, so the fake triad refuses it, too."""
    (error,) = read("SERVER lic1 ANY 27000 # the old one\nVENDOR palisade\n").server_errors
    assert error.message == "Comment at the end of a line."


# --------------------------------------------------------------------------------- what is in force


def in_force(text: str) -> list[int]:
    """Return the numbers of the lines that no other line supersedes."""
    return [line.line for line in read(text).features if not line.superseded_by]


@pytest.mark.parametrize(
    "lines, expected",
    [
        (["f ISSUED=1-jan-2008", "f SUPERSEDE ISSUED=1-jan-2009"], [2]),
        # The order in the file does not matter, and START= stands for ISSUED=.
        (["f SUPERSEDE START=1-jan-2009", "f START=1-jan-2008"], [1]),
        # A line without a date is older than any other.
        (["f", "f SUPERSEDE ISSUED=1-jan-2009"], [2]),
        # Lines of the same date add up.
        (["f", "f SUPERSEDE ISSUED=1-jan-2009", "f SUPERSEDE ISSUED=1-jan-2009"], [2, 3]),
        (["f", "f SUPERSEDE ISSUED=1-jan-2009", "f ISSUED=2-jan-2009"], [2, 3]),
        # A list names the features; it need not contain the line's own.
        (["f", "g", "h", 'h SUPERSEDE="f g" ISSUED=1-jan-2009'], [3, 4]),
        (["g", "f SUPERSEDE ISSUED=1-jan-2009"], [1, 2]),
        # Without a date nothing is earlier.
        (["f", "f SUPERSEDE"], [1, 2]),
    ],
)
def test_supersede_takes_earlier_lines_out_of_force(lines: list[str], expected: list[int]) -> None:
    """SUPERSEDE and ISSUED."""
    text = "".join(
        f"INCREMENT {name} palisade 1.0 permanent 5 {rest} {SIGN}\n"
        for name, _, rest in (line.partition(" ") for line in lines)
    )
    assert in_force(text) == expected


def test_a_line_supersedes_only_lines_of_its_own_vendor() -> None:
    """Two vendors may sell features of one name."""
    text = f"INCREMENT f a 1.0 permanent 5 {SIGN}\n"
    assert in_force(f"{text}INCREMENT f b 1.0 permanent 5 SUPERSEDE ISSUED=1-jan-2009") == [1, 2]


def test_a_superseded_line_is_reported_once_and_not_as_expired() -> None:
    """One warning says why it has no effect."""
    text = (
        f"{SERVERS}FEATURE f palisade 1.0 1-jan-2009 5 ISSUED=1-jan-2008 {SIGN}\n"
        f"FEATURE f palisade 1.0 permanent 5 SUPERSEDE ISSUED=1-jan-2009 {SIGN}\n"
    )
    assert messages(text) == ["5:9 warning: f is superseded by line 6."]
    assert check_expiry(read(text), date(2030, 1, 1)) == ()


@pytest.mark.parametrize("servers", [SERVERS.partition("VENDOR")[0], "SERVER this_host ANY\n"])
def test_a_client_file_needs_no_vendor_and_no_licenses(servers: str) -> None:
    """SERVER lines and USE_SERVER alone point clients to the servers."""
    assert messages(f"{servers}USE_SERVER\n") == []
    assert messages(servers)[0].endswith("The file has no VENDOR line.")


def test_uncounted_licenses_need_no_vendor_line() -> None:
    """No daemon serves them.  A counted one of the same vendor still needs its line."""
    other = f"FEATURE B other 1.0 permanent uncounted HOSTID=ANY {SIGN}\n"
    package = f'PACKAGE B other 1.0 COMPONENTS="C" {SIGN}\n'
    assert messages(f"{SERVERS}{other}{package}") == []
    assert messages(f"SERVER h ANY 27000\n{other}") == []
    assert messages(f"{SERVERS}{other}FEATURE D other 1.0 permanent 5 {SIGN}\n") == [
        "6:11 error: Vendor other of D has no VENDOR line."
    ]


def test_a_common_daemon_serves_lines_with_auth() -> None:
    """Its VENDOR line has another name than the vendor of the lines."""
    line = "INCREMENT gas alpha 1.0 permanent 1 "
    auth = "AUTH={ alpha=( SIGN=12 ) beta=( LK=34 SIGN=56 ) }\n"
    assert messages(f"{SERVERS}{line}{auth}") == []
    assert messages(f"SERVER h ANY 27000\n{line}{auth}")[0].endswith("The file has no VENDOR line.")
    assert messages(f"{SERVERS}{line}{SIGN}\n") == [
        "5:15 error: Vendor alpha of gas has no VENDOR line."
    ]


def test_a_signature_for_several_vendors_is_one_attribute() -> None:
    """``AUTH={...}`` has one SIGN for each vendor."""
    license_file = feature('8.0 permanent 5 AUTH={ a=( LK=0 SIGN="1 2" ) b=( SIGN=3 ) } TS_OK')
    assert license_file.problems == ()
    assert license_file.features[0].attributes == (
        ("AUTH", "{ a=( LK=0 SIGN=1 2 ) b=( SIGN=3 ) }"),
        ("TS_OK", ""),
    )
    assert messages(f"{SERVERS}FEATURE A palisade 8.0 permanent 5 AUTH={{ a=( SIGN=1 )\n") == [
        "5:36 error: AUTH={ has no closing brace."
    ]


LINES = f"{SERVERS}FEATURE A palisade 8.0 permanent 5 {SIGN}\nFEATURE B palisade 8.0 permanent 5\n"


@pytest.mark.parametrize(
    "text",
    [
        LINES.replace("\n", " "),
        LINES.replace("\n", " ").lower(),
        LINES.replace("\n", ""),
        LINES.replace("palisade\n", "palisade  "),
        f"{LINES}SERVER h ANY 27000 USE_SERVER",
        f"USE_SERVER {LINES}",
    ],
)
def test_lines_that_run_together_are_one_error(text: str) -> None:
    """A file copied from a web page or a letter."""
    (message,) = messages(text)
    assert "error: A line break is missing before the " in message


@pytest.mark.parametrize("value", ["PATH=/srv/lic1server", "/opt/v2daemon", "OPTIONS=site7vendor"])
def test_a_value_may_end_like_a_line_begins(value: str) -> None:
    """Only a number, or a signature, is followed by a keyword in lower case."""
    text = LINES.replace("VENDOR palisade", f"VENDOR palisade {value}")
    assert value in text
    assert messages(text) == messages(LINES)


def test_a_feature_may_have_the_name_of_a_keyword() -> None:
    """The guard against joined lines must not hit names and texts."""
    text = f'{SERVERS}FEATURE SERVER palisade 8.0 permanent 5 NOTICE="FEATURE" "PACKAGE" {SIGN}\n'
    assert messages(text) == []
    assert messages("SERVER VENDOR ANY 27000\nVENDOR DAEMON\n") == []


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
def test_a_placeholder_is_no_host(host: str) -> None:
    """The vendor's template, sent as it is."""
    license_file = read(f"SERVER {host} ANY 27000\nVENDOR palisade\n")
    assert [one.message for one in license_file.server_errors] == [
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
def test_a_placeholder_is_no_path(field: str, path: str) -> None:
    """Templates have them on VENDOR lines, too; then the vendor daemon cannot start."""
    text = f"SERVER lic1 ANY 27000\nVENDOR palisade {field}\n"
    assert [one.message for one in read(text).problems] == [f"{path} is a placeholder, not a file."]


@pytest.mark.parametrize(
    "host", ["this_host", "here", "hostname1", "change", "put.example.org", "[2001:db8::7]"]
)
def test_an_unusual_name_is_no_placeholder(host: str) -> None:
    """``this_host`` is documented: clients replace it by the host that they ask."""
    assert messages(f"SERVER {host} ANY 27000\nVENDOR palisade\n") == []


# ----------------------------------------------------------------------------------------- host IDs


@pytest.mark.parametrize(
    "text",
    "0A0027000001 17007ea8 #386956968 ANY any DEMO INTERNET=10.0.*.7 INTERNET=2001:db8::7"
    " HOSTNAME=lic1 USER=ann DISK_SERIAL_NUM=3e2e17fd X=1".split(),
)
def test_valid_host_ids(text: str) -> None:
    """Host ID forms."""
    assert find_hostid_error(text) is None


@pytest.mark.parametrize(
    "text",
    [
        "",
        "lic1",
        "0A:00:27:00:00:01",
        "0A-00-27-00-00-01",
        "#",
        "#x",
        "HOSTNAME=",
        "INTERNET=10.0.0.256",
        "INTERNET=10.0",
        "INTERNET=:x",
        "DISK_SERIAL_NUM=xyz",
    ],
)
def test_invalid_host_ids(text: str) -> None:
    """Host ID forms."""
    assert find_hostid_error(text)


@pytest.mark.parametrize(
    "hostid, own",
    [
        ("0a0027000001", "0A0027000001"),
        ("17007ea8 0A0027000001", "0A0027000001"),
        ("ANY", "0A0027000001"),
        ("#386956968", "17107ea8"),
        ("INTERNET=10.0.*.*", "internet=10.0.3.7"),
        ("ID=1234-5678", "ID=12345678"),
        ("hostname=LIC1", "HOSTNAME=lic1"),
    ],
)
def test_a_host_id_matches_its_machine(hostid: str, own: str) -> None:
    """T12."""
    assert is_hostid_of(hostid, [own, "x"])


@pytest.mark.parametrize(
    "hostid", ["", "0A0027000002", "INTERNET=10.1.*.*", "INTERNET=10.0.*", "DEMO"]
)
def test_a_host_id_matches_no_other_machine(hostid: str) -> None:
    """T12."""
    assert not is_hostid_of(hostid, ["0A0027000001", "INTERNET=10.0.3.7"])


# --------------------------------------------------------------------------- what else can be asked


@pytest.mark.parametrize(
    "servername, expected",
    [
        ("27000@lic1,27000@LIC2,27000@lic3", []),
        ("lic1,lic2,lic3", []),
        ("27000@lic1", ["error: The file has 3 SERVER lines, but SERVERNAME lists 1."]),
        (
            "27000@lic2,27000@lic1,27000@lic3",
            ["error: SERVERNAME lists the servers in a different order."],
        ),
        ("27000@lic1,27000@lic2,27000@lic4", ["error: lic3 is lic4 in SERVERNAME."]),
        (
            "27001@lic1,27000@lic2,27000@lic3",
            ["error: lic1 has port 27000, but 27001 in SERVERNAME."],
        ),
        (
            "27000@lic1.example.com,27000@lic2,27000@lic3",
            ["warning: lic1 is lic1.example.com in SERVERNAME."],
        ),
    ],
)
def test_servername_lists_the_same_hosts_in_the_same_order(
    servername: str, expected: list[str]
) -> None:
    """Given an INI, whether SERVERNAME lists the same hosts in the same order."""
    assert [
        f"{one.severity}: {one.message}"
        for one in check_servername(read(SERVERS), parse_servername(servername))
    ] == expected


def test_two_spellings_of_an_address_are_one_host() -> None:
    """Also in brackets, as in SERVERNAME."""
    first, second = "SERVER 2001:db8::7 ANY 27000\n", "SERVER 2001:DB8:0::7 ANY {0}\n"
    lines = f"{first}{second}SERVER lic3 ANY 27000\nVENDOR d\n"
    assert messages(lines.format(27000)) == [
        "2:1 error: Server 2001:DB8:0::7 is listed twice.",
    ]
    assert messages(lines.format(27001)) == ["2:1 warning: Two servers are on 2001:DB8:0::7."]
    here = read("SERVER [2001:db8::7] ANY 27000\nVENDOR d\n")
    assert check_servername(here, parse_servername("27000@[2001:db8:0::7]")) == ()


def test_servername_and_a_port_that_only_one_of_the_two_names() -> None:
    """T13: ``@host`` looks at 27000 to 27009, and a server without a port is there."""
    here = read("SERVER lic1 ANY\nVENDOR d\n")
    there = read("SERVER lic1 ANY 28000\nVENDOR d\n")
    assert [one.severity for one in check_servername(here, parse_servername("27000@lic1"))] == [
        "warning"
    ]
    assert [one.severity for one in check_servername(there, parse_servername("@lic1"))] == ["error"]
    assert check_servername(here, parse_servername("@lic1")) == ()


def test_a_line_is_valid_on_its_last_day_and_gets_a_warning_a_month_before() -> None:
    """Expired feature."""
    license_file = feature(f"8.0 31-dec-2030 5 {SIGN}")
    line = license_file.features[0]
    assert [line.is_expired(date(2030, 12, 31)), line.is_expired(date(2031, 1, 1))] == [False, True]
    assert check_expiry(license_file, date(2030, 11, 30)) == ()
    assert [one.message for one in check_expiry(license_file, date(2030, 12, 1))] == [
        "A expires in 30 days, on 2030-12-31."
    ]
    assert [one.message for one in check_expiry(license_file, date(2031, 1, 1))] == [
        "A expired on 2030-12-31."
    ]


def test_only_errors_of_server_lines_keep_a_server_from_starting() -> None:
    """T12."""
    assert read(f"{SERVERS}FEATURE A palisade x permanent 5 {SIGN}\n").server_errors == ()
    assert [one.line for one in read(f"{SERVERS}SERVER lic4 ANY 27000\n").server_errors] == [5]


def test_the_signed_text_is_the_one_of_the_page() -> None:
    """docs/reference/license-file.md, SIGN."""
    license_file = read(
        f'{SERVERS}FEATURE A palisade 8.0 31-dec-2030 5 NOTICE="Zürich" sort=1 {SIGN} TS_OK\n'
    )
    assert (
        build_signed_payload(license_file, license_file.features[0]) == b'["palclient license'
        b' 1",["0a0027000001","0a0027000002","0a0027000003"],"FEATURE",'
        b'["A","palisade","8.0",null,"2030-12-31",5],'
        b'[["NOTICE","Z\\u00fcrich"],["TS_OK",""]]]'
    )


@pytest.mark.parametrize(
    "old, new",
    [
        ("lic1", "other"),
        (" 27000", " 28000"),
        ("SERVER lic1 0A0027000001", "server lic1   0a0027000001"),
        (" PRIMARY_IS_MASTER", ""),
        ("VENDOR", "DAEMON"),
        ("sort=1", "sort=2"),
    ],
)
def test_what_an_administrator_may_change_is_not_signed(old: str, new: str) -> None:
    """docs/reference/license-file.md, SIGN; T11: files may have different orders."""
    text = f"{SERVERS}FEATURE A palisade 8.0 31-dec-2030 5 sort=1 {SIGN}\n"
    before, after = read(text), read(text.replace(old, new))
    assert before != after or old.startswith(("SERVER", "VENDOR"))
    assert build_signed_payload(before, before.features[0]) == build_signed_payload(
        after, after.features[0]
    )


@pytest.mark.parametrize(
    "old, new",
    [
        ("0A0027000002", "0A0027000009"),
        ("FEATURE", "INCREMENT"),
        ("8.0", "8.1"),
        ("2030", "2031"),
        (" 5 ", " 6 "),
        ("=x", "=y"),
        (" A ", " B "),
        ("TS_OK", ""),
    ],
)
def test_what_is_licensed_is_signed(old: str, new: str) -> None:
    """T12: an altered line does not fit its signature."""
    text = f"{SERVERS}FEATURE A palisade 8.0 31-dec-2030 5 NOTICE=x TS_OK {SIGN}\n"
    before, after = read(text), read(text.replace(old, new))
    assert build_signed_payload(before, before.features[0]) != build_signed_payload(
        after, after.features[0]
    )


def test_a_damaged_signature_of_our_own_form_is_recognized() -> None:
    """T12: damage must not look like another vendor's form."""
    sign = format_sign_value(b"k" * 32, b"s" * 64)
    assert parse_sign_value(sign) == (b"k" * 32, b"s" * 64)
    assert (
        parse_sign_value(sign[:-1])
        == parse_sign_value(sign.upper())
        == parse_sign_value(sign + "0")
        == (b"", b"")
    )
    assert parse_sign_value("0123456789AB") is parse_sign_value("") is None


# ---------------------------------------------------------------------------------------- bad input


def test_a_file_that_cannot_be_read_is_a_license_file_error(tmp_path: Path) -> None:
    """api.md: reading is total, unless the file cannot be read at all."""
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


def test_a_path_is_read_and_kept(tmp_path: Path) -> None:
    """api.md: str or PathLike is a path, bytes is content."""
    path = tmp_path / "license.dat"
    path.write_text(SERVERS)
    assert read_license_file(path).path == read_license_file(str(path)).path == str(path)
    assert read_license_file(path).servers == read(SERVERS).servers


def test_the_number_of_problems_is_bounded() -> None:
    assert (
        len(read(f"{SERVERS}{'x' * 9}\n" + "x\n" * 10 * MAX_DIAGNOSTICS).problems)
        == MAX_DIAGNOSTICS
    )


def test_other_problems_do_not_displace_errors_of_server_lines() -> None:
    """T12."""
    text = (
        "?\n" * 2 * MAX_DIAGNOSTICS
        + "FEATURE\n" * 2 * MAX_DIAGNOSTICS
        + "SERVER lic1 ANY 27000\nSERVER lic2 ANY 27000\n"
    )
    assert [one.message for one in read(text).server_errors] == ["There are 2 SERVER lines."]
    many = read("USE_SERVER\n" + "SERVER lic1 ANY\n" * 2 * MAX_DIAGNOSTICS)  # each with a warning
    assert f"There are {2 * MAX_DIAGNOSTICS} SERVER lines." in [
        one.message for one in many.server_errors
    ]


@pytest.mark.long
def test_a_long_line_takes_linear_time() -> None:
    """A quadratic reader would exceed the suite's timeout."""
    assert read("FEATURE \\\n" + "a \\\n" * 40_000).features == ()
    assert read("FEATURE " + '"a' * 80_000).features == ()
    assert len(read("SERVER lic1 ANY 27000\n" * 10_000).servers) == 10_000


def test_a_problem_is_shown_with_its_line_and_a_caret() -> None:
    """Line, column."""
    text = f"{SERVERS}FEATURE A palisade 8.0 permanent many {'x' * 200}\tSIGN= x\x1b[2J\n"
    shown = "\n".join(read(text).explain(problem) for problem in read(text).problems)
    assert "\x1b" not in shown
    assert all(line.isprintable() for line in shown.splitlines())
    for problem in read(text).problems:
        place, line, caret, advice = read(text).explain(problem).splitlines()
        assert place.startswith(f"license file, line 5, column {problem.column}: ")
        assert line[caret.index("^")] == text.splitlines()[4][problem.column - 1]
        assert advice.strip() == problem.advice


def test_a_problem_of_an_empty_line_is_shown_without_a_caret() -> None:
    """An empty file."""
    assert format_diagnostic(read("").problems[0], name="x", lines=[""]).count("\n") == 1


# ----------------------------------------------------------------------------------------- the page


def seen(text: str) -> str:
    """Return what ``palclient license lint`` prints for a file, without the summary."""
    license_file = read(text)
    problems: list[Diagnostic] = list(license_file.problems)
    return (
        "".join(
            f"{format_diagnostic(problem, name='license.dat', lines=text.splitlines())}\n"
            for problem in problems
        )
        or "No problems.\n"
    )


def test_the_page_of_license_files_shows_the_real_messages() -> None:
    """The messages are the product."""
    assert_documented_output("license-file.md", "license", seen)


def test_the_page_has_no_duplicate_examples() -> None:
    """A page without examples would pass the test above."""
    shown = read_doc_examples("license-file.md", "license")
    assert len(shown) == len(set(shown)) >= 18


def test_the_caret_is_under_its_word_after_wide_characters() -> None:
    """Some characters are two columns wide on a terminal."""
    file = read("SERVER lic1 ANY 27000\nVENDOR palisade\nFEATURE 許可 palisade eight permanent 5\n")
    problem = next(problem for problem in file.problems if "eight" in problem.message)
    assert (
        file.explain(problem).splitlines()[2] == "    " + " " * len("FEATURE ____ palisade ") + "^"
    )

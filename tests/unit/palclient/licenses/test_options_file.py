"""Options files (G7): grammar, matching, checks, and the reference page."""

from __future__ import annotations

from datetime import date
from pathlib import Path

import pytest

from palclient.errors import LicenseFileError
from palclient.licenses.file.reader import read_license_file
from palclient.licenses.options.reader import (
    OptionRule,
    OptionsFile,
    check_options,
    read_options_file,
)
from palclient.text.diagnostics import format_diagnostic
from tests.support.doc_pages import assert_documented_output, read_doc_examples


def read(text: str) -> OptionsFile:
    """Return the options file with this text."""
    return read_options_file(text.encode())


def messages(text: str) -> list[str]:
    """Return the diagnostics of a file, without the advice."""
    return [
        f"{problem.line}:{problem.column} {problem.severity}: {problem.message}"
        for problem in read(text).problems
    ]


def only(text: str) -> OptionRule:
    """Return the only rule of a file without problems."""
    options = read(text)
    assert options.problems == ()
    (rule,) = options.rules
    return rule


@pytest.mark.parametrize(
    "text, rule",
    [
        (
            "INCLUDE f USER ann",
            OptionRule(keyword="INCLUDE", feature="f", type="USER", name="ann", line=1),
        ),
        (
            "include f user ann",
            OptionRule(keyword="INCLUDE", feature="f", type="USER", name="ann", line=1),
        ),
        ("INCLUDEALL HOST pc1", OptionRule(keyword="INCLUDEALL", type="HOST", name="pc1", line=1)),
        (
            "EXCLUDE f DISPLAY d",
            OptionRule(keyword="EXCLUDE", feature="f", type="DISPLAY", name="d", line=1),
        ),
        (
            "EXCLUDEALL INTERNET 10.0.*.*",
            OptionRule(keyword="EXCLUDEALL", type="INTERNET", name="10.0.*.*", line=1),
        ),
        (
            "RESERVE 2 f PROJECT x",
            OptionRule(keyword="RESERVE", count=2, feature="f", type="PROJECT", name="x", line=1),
        ),
        (
            'MAX 3 f USER "ann b"',
            OptionRule(keyword="MAX", count=3, feature="f", type="USER", name="ann b", line=1),
        ),
        ("LINGER f 3600", OptionRule(keyword="LINGER", feature="f", linger_s=3600, line=1)),
        (
            "LINGER f:VERSION=2.0 0",
            OptionRule(
                keyword="LINGER", feature="f", qualifier=("VERSION", "2.0"), linger_s=0, line=1
            ),
        ),
        (
            'LINGER "a:b version=2.0" 0',
            OptionRule(
                keyword="LINGER", feature="a:b", qualifier=("VERSION", "2.0"), linger_s=0, line=1
            ),
        ),
        # Quotes around the usual form change nothing.
        *(
            (
                f"LINGER {feature} 0",
                OptionRule(
                    keyword="LINGER", feature="f", qualifier=("VERSION", "8.0"), linger_s=0, line=1
                ),
            )
            for feature in (
                "f:VERSION=8.0",
                '"f:VERSION=8.0"',
                '"f VERSION=8.0"',
                '"f version=8.0"',
            )
        ),
        ("LINGER a:b 0", OptionRule(keyword="LINGER", feature="a:b", linger_s=0, line=1)),
    ],
)
def test_each_rule_is_read(text: str, rule: OptionRule) -> None:
    """G7."""
    assert only(text) == rule


def test_a_comment_at_the_end_of_a_line_adds_no_members_to_a_group() -> None:
    """G7: a '#' starts a comment, but older servers know only whole lines."""
    text = 'GROUP a ann # the boss\nINCLUDE f USER ann # too\nEXCLUDE f USER "#ann"\n; another\n'
    assert read(text).members("GROUP", "a") == ("ann",)
    assert [rule.name for rule in read(text).rules] == ["ann", "#ann"]
    assert messages(text) == [
        "1:13 warning: Comment at the end of a line.",
        "2:20 warning: Comment at the end of a line.",
        "4:1 error: Unknown option ;.",
    ]


def test_groups_of_one_name_are_one_group() -> None:
    """G7: GROUP and HOST_GROUP; a line may go on."""
    options = read(
        "# who\r\nGROUP a ann \\\r\n  bob\r\nHOST_GROUP a pc1\r\nGROUP a cleo\r\nMAX 1 f GROUP"
        " a\r\n"
    )
    assert options.problems == ()
    assert [(group.kind, group.name, group.members) for group in options.groups] == [
        ("GROUP", "a", ("ann", "bob", "cleo")),
        ("HOST_GROUP", "a", ("pc1",)),
    ]
    assert options.members("GROUP", "a") == ("ann", "bob", "cleo")
    assert options.members("GROUP", "b") == ()


@pytest.mark.parametrize(
    "rule, is_meant",
    [
        ("USER ann", True),
        ("USER Ann", False),
        ("USER a?n", False),
        ("USER a[n]n*", False),
        ("USER a*", True),
        ('PROJECT ""', False),
        ("HOST pc1", True),
        ("HOST 10.0.0.*", True),
        ("DISPLAY :0", True),
        ("INTERNET 10.0.*.*", True),
        ("INTERNET 10.1.*.*", False),
        ("PROJECT x", True),
        ("GROUP people", True),
        ("HOST_GROUP machines", True),
        ("GROUP machines", False),
    ],
)
# A column of the table.
def test_a_rule_applies_to_those_that_it_names(rule: str, is_meant: bool) -> None:  # noqa: FBT001
    """G7."""
    options = read(
        f"GROUP people bob ann\nHOST_GROUP machines pc1\nGROUP machines pc1\nINCLUDEALL {rule}\n"
    )
    assert (
        options.is_meant(
            options.rules[0], user="ann", host="pc1", display=":0", address="10.0.0.7", project="x"
        )
        is is_meant
    )
    assert not options.is_meant(options.rules[0], user="", host="", project="")


def test_names_in_groups_may_match_in_any_case() -> None:
    """GROUPCASEINSENSITIVE, by default OFF.  Names outside groups keep their case."""
    text = (
        "GROUP team Ann BOB\nHOST_GROUP lab PC*\nINCLUDE f GROUP team\nINCLUDE f HOST_GROUP lab\n"
    )
    for line, expected in (("ON", True), ("on", True), ("OFF", False)):
        options = read(f"{text}INCLUDE f USER Ann\nGROUPCASEINSENSITIVE {line}\n")
        assert options.problems == ()
        assert [options.is_meant(rule, user="ann", host="pc1") for rule in options.rules] == [
            expected,
            expected,
            False,
        ]


@pytest.mark.parametrize(
    "line, message",
    [
        ("GROUPCASEINSENSITIVE YES", "Unexpected YES on the GROUPCASEINSENSITIVE line."),
        ("ACTIVATION_EXPIRY_DAYS E soon", "DAYS must be a whole number, got soon."),
        ("ACTIVATION_LOWWATER E:FID=1", "ACTIVATION_LOWWATER line without count."),
        ("AUTOMATIC_REREAD", "AUTOMATIC_REREAD line without argument."),
        ("BORROW_LOWWATER f few", "COUNT must be a whole number, got few."),
        ("DAEMON_SELECT_TIMEOUT 1s", "SECONDS must be a whole number, got 1s."),
        ("DEBUGLOG", "DEBUGLOG line without file."),
        ("DEBUGLOG d.log AUTO_ROLLOVER big", "MEGABYTES must be a whole number, got big."),
        ("EXCLUDE f INTERNET 10.0.0.300", "10.0.0.300 is not an IP address."),
        ("INCLUDEALL INTERNET pc7", "pc7 is not an IP address."),
        ("EXCLUDE_BORROW f HOST", "EXCLUDE_BORROW line without name."),
        ("DEBUGLOG d.log AUTO_ROLLOVER", "Unexpected AUTO_ROLLOVER on the DEBUGLOG line."),
        ("DEBUGLOG C:\\My logs\\d.log", "Unexpected logs\\d.log on the DEBUGLOG line."),
        ("REPORTLOG r.rl OBF_ADDMARK", "Unexpected OBF_ADDMARK on the REPORTLOG line."),
        ("EXCLUDE_ENTITLEMENT E WHO a", "Unknown type WHO."),
        ("EXCLUDE_ENTITLEMENT E PROJECT a", "Unknown type PROJECT."),
        ("EXCLUDEALL_ENTITLEMENT USER", "EXCLUDEALL_ENTITLEMENT line without name."),
        ("FQDN_MATCHING loose", "Unexpected loose on the FQDN_MATCHING line."),
        ("INCLUDE_BORROW f GROUP nobody", "GROUP nobody is not defined."),
        ("INCLUDE_ENTITLEMENT E ann", "ann has no type."),
        ("INCLUDEALL_ENTITLEMENT USER a b", "Unexpected b on the INCLUDEALL_ENTITLEMENT line."),
        ("MAX_BORROW_HOURS f 1.5", "HOURS must be a whole number, got 1.5."),
        ("MAX_CONNECTIONS -1", "COUNT must be a whole number, got -1."),
        ("MAX_OVERDRAFT 3 f", "COUNT must be a whole number, got f."),
        ("NOLOG IN QUEUED", "Unexpected QUEUED on the NOLOG line."),
        ("REPORTLOG", "REPORTLOG line without file."),
        ("REPORTLOG + r.rl", "'+' stands alone."),
        ("TIMEOUT f", "TIMEOUT line without seconds."),
        ("TIMEOUTALL twelve", "SECONDS must be a whole number, got twelve."),
    ],
)
def test_the_arguments_of_every_documented_option_are_checked(line: str, message: str) -> None:
    """Also of those that are not enforced."""
    options = read(line)
    assert [problem.message for problem in options.errors] == [message]


def test_valid_lines_of_every_other_option_give_only_a_warning() -> None:
    """The table must not refuse what is documented."""
    lines = (
        "ACTIVATION_EXPIRY_DAYS E:FID=1 3|ACTIVATION_LOWWATER E 6|AUTOMATIC_REREAD off"
        '|DAEMON_SELECT_TIMEOUT 2|DEBUGLOG +"C:\\a b\\d.log"'
        "|DEBUGLOG d.log OBF_ADDMARK AUTO_ROLLOVER 10"
        "|EXCLUDE_ENTITLEMENT E USER a|EXCLUDEALL_ENTITLEMENT HOST pc1|FQDN_MATCHING lenient"
        "|INCLUDE_ENTITLEMENT E USER a|INCLUDEALL_ENTITLEMENT USER a|MAX_CONNECTIONS 100"
        "|MAX_OVERDRAFT f 1|NOLOG DENIED|REPORTLOG +r.rl|REPORTLOG r.rl hide_user"
        "|TIMEOUT f 3600|TIMEOUTALL 3600"
    ).split("|")
    options = read("\n".join(lines))
    assert options.errors == ()
    assert [other.line for other in options.others] == list(range(1, len(lines) + 1))


def test_the_rules_of_borrowing_are_read() -> None:
    """B4: hours are numbers, and a ban on borrowing does not conflict with INCLUDE."""
    options = read(
        "MAX_BORROW_HOURS f 24\nBORROW_LOWWATER f:VERSION=1.0 3\nEXCLUDE_BORROW f USER a\n"
        "INCLUDE f USER a\nINCLUDE_BORROW f INTERNET 10.*.*.*\nINCLUDE_BORROW f INTERNET 2001:db8:*"
    )
    assert options.problems == ()
    assert [(rule.keyword, rule.count, rule.name) for rule in options.rules] == [
        ("MAX_BORROW_HOURS", 24, None),
        ("BORROW_LOWWATER", 3, None),
        ("EXCLUDE_BORROW", None, "a"),
        ("INCLUDE", None, "a"),
        ("INCLUDE_BORROW", None, "10.*.*.*"),
        ("INCLUDE_BORROW", None, "2001:db8:*"),
    ]


@pytest.mark.parametrize(
    "pattern, address, is_meant",
    [
        ("*", "10.0.0.7", True),
        ("*.*.*.*", "10.0.0.7", True),
        ("10.0.0.*", "10.0.0.7", True),
        ("10.*", "10.0.0.7", True),
        ("10.0.0.1*", "10.0.0.7", False),
        ("10.0.0.7", "10.0.0.7", True),
        ("*", "fec0::7", True),
        ("FEC0:0:0:0:0:0:0:7", "fec0::7", True),
        ("fec0::7", "FEC0::0007", True),
        ("FEC0:*", "fec0::7", True),
        ("fec0:0000:*:*:*:*:*:0007", "fec0::7", True),
        ("fec1:*", "fec0::7", False),
    ],
)
def test_wildcards_are_valid_in_every_part_of_an_address(
    pattern: str, address: str, *, is_meant: bool
) -> None:
    """As the documentation has it, for IPv4 and IPv6."""
    options = read(f"INCLUDE f INTERNET {pattern}")
    assert options.problems == ()
    assert options.is_meant(options.rules[0], user="a", host="b", address=address) is is_meant


@pytest.mark.parametrize(
    "text",
    [
        "10.0.0",
        "10.0.0.0/8",
        "10.0.0.0/*",
        "10.0.0.1-9",
        "300.*",
        "1.*.3.4.5",
        "x*",
        ":x",
        "fec0:*:x",
    ],
)
def test_what_is_no_address_is_an_error(text: str) -> None:
    """Masks and ranges are documented nowhere."""
    (problem,) = read(f"INCLUDE f INTERNET {text}").errors
    assert problem.message == f"{text} is not an IP address."


def test_other_options_are_kept_and_reported() -> None:
    """G7: others are parsed and reported as not enforced."""
    options = read("MAX_CONNECTIONS 3600\nnolog QUEUED\n")
    assert [(other.keyword, other.arguments, other.line) for other in options.others] == [
        ("MAX_CONNECTIONS", ("3600",), 1),
        ("NOLOG", ("QUEUED",), 2),
    ]
    assert [problem.severity for problem in options.problems] == ["warning", "warning"]
    assert options.errors == ()


def test_every_invalid_word_of_a_line_is_reported() -> None:
    """G7."""
    assert messages("MAX x f WHO a") == [
        "1:5 error: COUNT must be a whole number, got x.",
        "1:9 error: Unknown type WHO.",
    ]


@pytest.mark.parametrize(
    "text",
    [
        "RESERVE x f USER a",
        "MAX -1 f USER a",
        "LINGER f 99999999999",
        "INCLUDE f WHO a",
        "INCLUDE f USER",
        "INCLUDE",
        "MAX 1 f a",
    ],
)
def test_an_invalid_line_is_no_rule(text: str) -> None:
    """G7."""
    assert read(text).rules == ()
    assert len(read(text).errors) == 1


LICENSE = read_license_file(
    b"SERVER h ANY 27000\nVENDOR v\nFEATURE f v 1.0 permanent 3 SIGN=1\nINCREMENT f v 1.0 permanent"
    b" 2 SIGN=1\nFEATURE u v 1.0 permanent 0 HOSTID=ANY SIGN=1\nFEATURE s v 1.0 permanent 2"
    b' SIGN=1\nPACKAGE s v COMPONENTS="part:1.0" SIGN=1\n'
)


@pytest.mark.parametrize(
    "text, expected",
    [
        ("MAX 1 f USER a\nMAX 1 s USER a\nMAX 1 part USER a\nINCLUDEALL USER a\n", []),
        ("MAX 1 F USER a\n", ["1: The license has no feature F."]),
        (
            "TIMEOUTALL 900\nTIMEOUT f:VERSION=1.0 900\nTIMEOUT g 9\n",
            ["3: The license has no feature g."],
        ),
        ("RESERVE 3 f USER a\nRESERVE 2 f USER b\nRESERVE 9 u USER a\n", []),
        (
            'RESERVE 4 f:VERSION=1.0 USER a\nRESERVE 4 "f:VERSION=7.0" USER a\n',
            ["2: No license line for f has version 7.0."],
        ),
        (
            "RESERVE 3 f USER a\nRESERVE 3 f USER b\n",
            ["2: 6 seats of f are reserved, but only 5 exist."],
        ),
    ],
)
def test_options_are_checked_against_the_license(text: str, expected: list[str]) -> None:
    """lint with --options beside a license."""
    assert LICENSE.problems == ()
    assert [
        f"{problem.line}: {problem.message}" for problem in check_options(read(text), LICENSE)
    ] == expected


def test_lines_out_of_force_bring_no_seats_to_reserve() -> None:
    """Superseded and expired lines."""
    license_file = read_license_file(
        b"SERVER h ANY 27000\nVENDOR v\nINCREMENT f v 1.0 permanent 9 SIGN=1\n"
        b"INCREMENT f v 1.0 permanent 2 SUPERSEDE ISSUED=1-jan-2025 SIGN=1\n"
        b"INCREMENT f v 1.0 1-jan-2026 4 ISSUED=1-jan-2025 SIGN=1\n"
    )
    options = read("RESERVE 3 f USER a\n")
    assert check_options(options, license_file, date(2026, 1, 1)) == ()
    (problem,) = check_options(options, license_file, date(2026, 1, 2))
    assert problem.message == "3 seats of f are reserved, but only 2 exist."


def test_rules_for_different_versions_do_not_conflict() -> None:
    """G7: EXCLUDE is looked at first."""
    assert messages("INCLUDE f:VERSION=1.0 USER a\nEXCLUDE f:VERSION=2.0 USER a\n") == []
    assert messages("INCLUDE f USER a\nEXCLUDE f USER a\n") == [
        "1:1 warning: a is both included and excluded."
    ]


def test_a_file_that_cannot_be_read_is_a_license_file_error(tmp_path: Path) -> None:
    """api."""
    with pytest.raises(LicenseFileError, match="cannot be read"):
        read_options_file(tmp_path / "nope")
    path = tmp_path / "palisade.opt"
    path.write_bytes(b"LINGER f 1")
    assert read_options_file(path).path == str(path)
    assert (
        read("MAX")
        .explain(read("MAX").problems[0])
        .startswith("options file, line 1, column 1: error: MAX line without count.\n    MAX\n")
    )


def seen(text: str) -> str:
    """Return what ``palclient license lint --options`` prints for a file, without the summary."""
    return (
        "".join(
            f"{format_diagnostic(problem, name='palisade.opt', lines=text.splitlines())}\n"
            for problem in read(text).problems
        )
        or "No problems.\n"
    )


def test_the_page_of_options_files_shows_the_real_messages() -> None:
    """The messages are the product."""
    assert_documented_output("options-file.md", "options", seen)


def test_the_page_has_no_duplicate_examples() -> None:
    """A page without examples would pass the test above."""
    shown = read_doc_examples("options-file.md", "options")
    assert len(shown) == len(set(shown)) >= 4


@pytest.mark.parametrize(
    "line", ['INCLUDE f USER "ann', "INCLUDE f GROUP nobody", "INCLUDE f USER \N{EN DASH}x"]
)
def test_a_line_with_any_error_has_no_effect(line: str) -> None:
    """As the page says.  An INCLUDE that names nobody would bar everybody."""
    options = read(f"EXCLUDE f USER bob\n{line}\n")
    assert len(options.errors) == 1
    assert [rule.keyword for rule in options.rules] == ["EXCLUDE"]


@pytest.mark.parametrize("line", ["EXCLUDE {} USER ann", "TIMEOUT {} 900"])
def test_what_limits_a_feature_is_checked(line: str) -> None:
    """With a typing error there, a rule applies to nothing."""

    def said(feature: str) -> str:
        return "\n".join(map(str, read_options_file(line.format(feature).encode()).problems))

    assert "Did you mean VERSION?" in said("F:VERSON=8.0")
    assert "VERSION= has no value" in said("F:VERSION=")
    assert said("F:asset_info=12") == said('"F VERSION=8.0"') == said("F")

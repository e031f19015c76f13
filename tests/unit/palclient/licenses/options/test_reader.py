"""Options files (G7): grammar, matching, checks, and the reference page."""

from __future__ import annotations

from datetime import date
from pathlib import Path

import pytest

from palclient.errors import LicenseFileError
from palclient.licenses.file.reader import read_license_file
from palclient.licenses.options.checks import check_options
from palclient.licenses.options.reader import (
    OptionRule,
    OptionsFile,
    read_options_file,
)
from palclient.text.diagnostics import format_diagnostic
from tests.support.doc_pages import assert_documented_output, read_doc_examples


def parse_options(text: str) -> OptionsFile:
    return read_options_file(text.encode())


def list_diagnostics(text: str) -> list[str]:
    """Parse an options file, and return its problems as "line:column severity: message"."""
    return [
        f"{problem.line}:{problem.column} {problem.severity}: {problem.message}"
        for problem in parse_options(text).problems
    ]


def parse_single_rule(text: str) -> OptionRule:
    options = parse_options(text)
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
def test_valid_rule_is_parsed(text: str, rule: OptionRule) -> None:
    assert parse_single_rule(text) == rule


@pytest.mark.parametrize(
    "text, names",
    [
        ("EXCLUDE f USER eve #123", ["eve"]),
        ("EXCLUDE f USER eve #123 Ann\u2019s request", ["eve"]),
        ("EXCLUDE f USER #123 #4 is a name", ["#123"]),
        ("GROUP g ann #123 bob has left \\\n  cy", ["ann", "cy"]),
        ("GROUP #1 #2 ann", ["#2", "ann"]),
        ("GROUP g #1 #2 #3", ["#1", "#2", "#3"]),
    ],
)
def test_numbered_comment_follows_complete_option(text: str, names: list[str]) -> None:
    options = read_options_file(text.encode())
    assert options.problems == ()
    members = [member for group in options.groups for member in group.members]
    assert [rule.name for rule in options.rules] + members == names


def test_trailing_comment_is_ignored() -> None:
    """A quoted "#" or a ";" starts none."""
    text = 'GROUP a ann # the boss\nINCLUDE f USER ann # too\nEXCLUDE f USER "#ann"\n; another\n'
    assert parse_options(text).members("GROUP", "a") == ("ann",)
    assert [rule.name for rule in parse_options(text).rules] == ["ann", "#ann"]
    assert list_diagnostics(text) == ["4:1 error: Unknown option ;."]


def test_group_lines_with_same_kind_and_name_are_merged() -> None:
    options = parse_options(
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
    "rule, matches",
    [
        ("USER ann", True),
        ("USER Ann", True),
        ("USER a?n", True),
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
def test_rule_matches_only_clients_it_names(rule: str, matches: bool) -> None:  # noqa: FBT001
    """``is_meant`` returns whether a rule, such as "USER a*", applies to a client."""
    options = parse_options(
        f"GROUP people bob ann\nHOST_GROUP machines pc1\nGROUP machines pc1\nINCLUDEALL {rule}\n"
    )
    assert (
        options.is_meant(
            options.rules[0], user="ann", host="pc1", display=":0", address="10.0.0.7", project="x"
        )
        is matches
    )
    assert not options.is_meant(options.rules[0], user="", host="", project="")


def test_case_is_ignored_unless_groupcaseinsensitive_is_off() -> None:
    text = (
        "GROUP team Ann BOB\nHOST_GROUP lab PC*\nINCLUDE f GROUP team\nINCLUDE f HOST_GROUP lab\n"
        "INCLUDE f USER Ann\nINCLUDE f HOST PC1\nINCLUDE f DISPLAY PC1\n"
    )
    for setting in ("", "GROUPCASEINSENSITIVE on", "GROUPCASEINSENSITIVE off"):
        options = parse_options(text + setting)
        assert options.problems == ()
        assert options.ignores_group_case is setting.endswith("on")
        matches = {options.is_meant(rule, user="ann", host="pc1") for rule in options.rules}
        assert matches == {not setting.endswith("off")}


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
def test_invalid_option_arguments_are_reported(line: str, message: str) -> None:
    """Options that palserver does not enforce are validated too."""
    options = parse_options(line)
    assert [problem.message for problem in options.errors] == [message]


def test_valid_non_rule_options_are_parsed_without_errors() -> None:
    """Documented FLEXnet options that are not access rules are collected in ``others``."""
    lines = (
        "ACTIVATION_EXPIRY_DAYS E:FID=1 3|ACTIVATION_LOWWATER E 6|AUTOMATIC_REREAD off"
        '|DAEMON_SELECT_TIMEOUT 2|DEBUGLOG +"C:\\a b\\d.log"'
        "|DEBUGLOG d.log OBF_ADDMARK AUTO_ROLLOVER 10"
        "|EXCLUDE_ENTITLEMENT E USER a|EXCLUDEALL_ENTITLEMENT HOST pc1|FQDN_MATCHING lenient"
        "|INCLUDE_ENTITLEMENT E USER a|INCLUDEALL_ENTITLEMENT USER a|MAX_CONNECTIONS 100"
        "|MAX_OVERDRAFT f 1|NOLOG DENIED|REPORTLOG +r.rl|REPORTLOG r.rl hide_user"
        "|TIMEOUT f 3600|TIMEOUTALL 3600"
    ).split("|")
    options = parse_options("\n".join(lines))
    assert options.errors == ()
    assert [option.line for option in options.others] == list(range(1, len(lines) + 1))


def test_borrowing_rules_are_parsed() -> None:
    """EXCLUDE_BORROW does not conflict with an INCLUDE for the same user."""
    options = parse_options(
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
    "pattern, address, matches",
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
def test_internet_rule_matches_ipv4_and_ipv6_wildcards(
    pattern: str, address: str, *, matches: bool
) -> None:
    options = parse_options(f"INCLUDE f INTERNET {pattern}")
    assert options.problems == ()
    assert options.is_meant(options.rules[0], user="a", host="b", address=address) is matches


@pytest.mark.parametrize(
    "text",
    [
        "10.0.0",
        "10.0.0.0/33",
        "10.0.0.1,x",
        "10.0.0.0/*",
        "10.0.0.9-1",
        "300.*",
        "1.*.3.4.5",
        "x*",
        ":x",
        "fec0:*:x",
    ],
)
def test_invalid_internet_pattern_is_error(text: str) -> None:
    (problem,) = parse_options(f"INCLUDE f INTERNET {text}").errors
    assert problem.message == f"{text} is not an IP address."


def test_unenforced_options_are_parsed_with_warning() -> None:
    options = parse_options("MAX_CONNECTIONS 3600\nnolog QUEUED\n")
    assert [(option.keyword, option.arguments, option.line) for option in options.others] == [
        ("MAX_CONNECTIONS", ("3600",), 1),
        ("NOLOG", ("QUEUED",), 2),
    ]
    assert [problem.severity for problem in options.problems] == ["warning"]
    assert options.errors == ()


def test_all_invalid_arguments_on_line_are_reported() -> None:
    assert list_diagnostics("MAX x f WHO a") == [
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
def test_invalid_line_gives_one_error_and_no_rule(text: str) -> None:
    assert parse_options(text).rules == ()
    assert len(parse_options(text).errors) == 1


# Feature f has five seats, u is uncounted, and s is a package with the component "part".
LICENSE = read_license_file(
    b"SERVER h ANY 27000\nVENDOR v\nFEATURE f v 1.0 permanent 3 SIGN=1\nINCREMENT f v 1.0 permanent"
    b" 2 SIGN=1\nFEATURE u v 1.0 permanent 0 HOSTID=ANY SIGN=1\nFEATURE s v 1.0 permanent 2"
    b' SIGN=1\nPACKAGE s v COMPONENTS="part:1.0" SIGN=1\n'
)


@pytest.mark.parametrize(
    "text, expected",
    [
        ("MAX 1 f USER a\nMAX 1 s USER a\nMAX 1 part USER a\nINCLUDEALL USER a\n", []),
        ("MAX 1 F USER a\nMAX 1 g USER a\n", ["2: The license has no feature g."]),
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
def test_check_options_reports_unlicensed_features_and_seats(
    text: str, expected: list[str]
) -> None:
    assert LICENSE.problems == ()
    assert [
        f"{problem.at.line}: {problem.message}"
        for problem in check_options(parse_options(text), LICENSE)
    ] == expected


def test_superseded_and_expired_seats_cannot_be_reserved() -> None:
    """Nine seats are superseded, two are permanent, and four expire after 2026-01-01."""
    license_file = read_license_file(
        b"SERVER h ANY 27000\nVENDOR v\nINCREMENT f v 1.0 permanent 9 SIGN=1\n"
        b"INCREMENT f v 1.0 permanent 2 SUPERSEDE ISSUED=1-jan-2025 SIGN=1\n"
        b"INCREMENT f v 1.0 1-jan-2026 4 ISSUED=1-jan-2025 SIGN=1\n"
    )
    options = parse_options("RESERVE 3 f USER a\n")
    assert check_options(options, license_file, date(2026, 1, 1)) == []
    (problem,) = check_options(options, license_file, date(2026, 1, 2))
    assert problem.message == "3 seats of f are reserved, but only 2 exist."


def test_include_and_exclude_conflict_unless_versions_differ() -> None:
    assert list_diagnostics("INCLUDE f:VERSION=1.0 USER a\nEXCLUDE f:VERSION=2.0 USER a\n") == []
    assert list_diagnostics("INCLUDE f USER a\nEXCLUDE f USER a\n") == [
        "1:1 warning: a is both included and excluded."
    ]


def test_missing_options_file_raises(tmp_path: Path) -> None:
    with pytest.raises(LicenseFileError, match="cannot be read"):
        read_options_file(tmp_path / "nope")


def test_options_read_from_file_record_path(tmp_path: Path) -> None:
    path = tmp_path / "palisade.opt"
    path.write_bytes(b"LINGER f 1")
    assert read_options_file(path).path == str(path)


def test_explain_shows_location_message_and_line() -> None:
    options = parse_options("MAX")
    assert options.explain(options.problems[0]).startswith(
        "options file, line 1, column 1: error: MAX line without count.\n    MAX\n"
    )


def format_lint_output(text: str) -> str:
    """Return what ``palclient license lint --options`` prints for a file, without the summary."""
    return (
        "".join(
            f"{format_diagnostic(problem, name='palisade.opt', lines=text.splitlines())}\n"
            for problem in parse_options(text).problems
        )
        or "No problems.\n"
    )


def test_documented_options_examples_match_lint_output() -> None:
    assert_documented_output("options-file.md", "options", format_lint_output)


def test_reference_page_has_enough_distinct_options_examples() -> None:
    """Without examples, the comparison of the page with real lint output would pass vacuously."""
    examples = read_doc_examples("options-file.md", "options")
    assert len(examples) == len(set(examples)), "Remove the duplicate from options-file.md."
    assert len(examples) >= 4, "Restore the missing examples in options-file.md."


@pytest.mark.parametrize(
    "line", ['INCLUDE f USER "ann', "INCLUDE f GROUP nobody", "INCLUDE f USER \N{EN DASH}x"]
)
def test_invalid_include_line_is_dropped(line: str) -> None:
    """An INCLUDE rule that matches nobody would lock out every user."""
    options = parse_options(f"EXCLUDE f USER bob\n{line}\n")
    assert len(options.errors) == 1
    assert [rule.keyword for rule in options.rules] == ["EXCLUDE"]


CLEAN_TEXT = 'GROUP staff ann bob\n# Second file\nMAX 1 f GROUP staff\nEXCLUDE f USER "Li\xa0Bo"\n'


@pytest.mark.parametrize(
    "old, new, encoding",
    [
        (" ", "\xa0", "utf-8"),
        (" ", "\xa0", "cp1252"),
        (" ", "\u202f", "utf-16"),
        ("ann ", "ann\xa0", "utf-8"),
        ("# Second", "\ufeff# Second", "utf-8"),
        ("MAX", "\ufeffMAX", "utf-8-sig"),
        ("MAX", "\ufeffMAX", "utf-16"),
        ("1 f GROUP ", "1 f GROUP\xa0", "cp1252"),
    ],
)
def test_pasted_spaces_and_inner_bom_are_read_as_in_clean_file(old, new, encoding):
    clean = read_options_file(CLEAN_TEXT.encode())
    options = read_options_file(CLEAN_TEXT.replace(old, new).encode(encoding))
    assert (options.groups, options.rules, options.errors) == (clean.groups, clean.rules, ())
    assert any("treated as ordinary spaces" in problem.message for problem in options.problems)


@pytest.mark.parametrize(
    "text, encoding",
    [
        ("GROUP staff Tomás", "cp850"),
        ("GROUP staff ann \\\n Tomás", "cp850"),
        ("EXCLUDE\tf\tUSER\tNicolá", "cp850"),
        ("GROUP staff あおい", "shift_jis"),
        ("GROUP\xa0staff jörg", "cp1252"),
    ],
)
def test_byte_that_may_be_letter_does_not_split_name(text, encoding):
    (error, *_) = read_options_file(text.encode(encoding)).errors
    assert "Save the file as UTF-8" in error.advice


@pytest.mark.parametrize("first", ["GROUP staff ann", "EXCLUDE f USER bob", "EXCLUDE f USER bob "])
@pytest.mark.parametrize("second", ["# Site B", "#####", "GROUP lab cy", "timeoutall 3600"])
def test_bom_ends_last_line_of_joined_file(first, second):
    clean = read_options_file(f"{first}\n{second}\nMAX 1 f USER cy".encode())
    options = read_options_file(f"{first}\ufeff{second}\nMAX\xa01 f USER cy".encode())
    assert (options.groups, options.enforced_rules) == (clean.groups, clean.enforced_rules)
    assert options.errors == ()


def test_rule_after_bom_can_be_commented_out():
    assert read_options_file("#\ufeffEXCLUDE f USER bob\n".encode()).rules == ()


@pytest.mark.parametrize(
    "first", ["# End of site A", "EXCLUDE f USER bob # left ", "#" * 20, "### End ###", "##End##"]
)
@pytest.mark.parametrize("second", ["INCLUDE f USER ann,cy", "exclude f USER cy", "GROUP lab cy"])
def test_rule_of_file_joined_to_comment_is_reported_as_void(first, second):
    options = read_options_file(f"{first}\ufeff{second}\nMAX 1 f USER cy".encode())
    (finding,) = options.findings
    assert finding.is_void
    assert (finding.at.line, finding.at.column) == (1, len(first) + 2)


@pytest.mark.parametrize("comment", ["#", "# ", "## ", "# End #"])
def test_commented_out_rule_after_bom_is_not_reported(comment):
    options = read_options_file(f"{comment}\ufeffEXCLUDE f USER bob\nMAX 1 f USER cy".encode())
    assert options.findings == ()

"""How names in options file rules match clients, and warnings for names that cannot match."""

import pytest

from palclient import read_options_file
from tests.support.simulated.dispatcher import DAY_S, DispatcherHarness

LICENSE_LINE = "FEATURE A acme 2.0 permanent 5"


@pytest.mark.parametrize(
    "target, holder, matches",
    [
        ("HOST ws12", "ann@ws12.corp.example", True),
        ("HOST ws1*", "ann@ws12.corp.example", True),
        ("HOST ws1", "ann@ws12.corp.example", False),
        ("HOST ws12.corp.example", "ann@ws12", True),
        ("HOST ws12.corp.example", "ann@ws12.home.example", False),
        ("HOST *.corp.example", "ann@ws12.corp.example", True),
        ("HOST *.corp.example", "ann@ws12", False),
        ("HOST *s1*", "ann@ws12", True),
        ("HOST 127", "ann@ws12", False),
        ("HOST ws12\nFQDN_MATCHING lenient", "ann@ws12.corp.example", True),
        ("HOST ws12\nFQDN_MATCHING exact", "ann@ws12.corp.example", False),
        ("HOST_GROUP g\nHOST_GROUP g ws12", "ann@ws12.corp.example", True),
        ("USER ann", "ann.lee@ws12", False),
        ("USER j\u00f6rg", "jo\u0308rg@mac", True),
        ("DISPLAY ws12", "ann@ws12", True),
        ("DISPLAY ws12", "ann@ws12.corp.example@:0", True),
        ("DISPLAY ws12:0", "ann@ws12@:0", True),
        ("DISPLAY ws12", "ann@big@ws12:0", True),
        ("DISPLAY ws12", "ann@ws12@thin3", False),
        ("GROUP g\nGROUP g bob \\\n  max \\\n  cy", "max@pc", True),
        ("GROUP g\nGROUP g bob \\\n  max linger \\\n  cy", "cy@pc", True),
    ],
)
def test_include_and_exclude_apply_only_to_matching_holder(target, holder, matches):
    assert read_options_file(f"EXCLUDE A {target}".encode()).problems == ()
    assert DispatcherHarness(LICENSE_LINE, options=f"EXCLUDE A {target}").checkout("1", holder) == (
        "excluded" if matches else 201
    )
    include_result = DispatcherHarness(LICENSE_LINE, options=f"INCLUDE A {target}").checkout(
        "1", holder
    )
    assert include_result == (201 if matches else "not-included")


@pytest.mark.parametrize("line", ["max 2 A USER bob", "MAX 2 A USER bob"])
def test_rule_after_stray_backslash_is_parsed_with_warning(line):
    options = read_options_file(f"GROUP g ann \\\n{line}".encode())
    assert options.members("GROUP", "g") == ("ann",)
    assert len(options.rules) == 1
    assert "backslash" in options.problems[0].message


@pytest.mark.parametrize(
    "line, expected_text",
    [
        (b"EXCLUDE A HOST 10.2.0.0/16", "Netmasks"),
        (b"HOST_GROUP h 10.2.0.1-10.2.0.40", "ranges"),
        (b"HOST_GROUP h 10.2.0.1-40", "ranges"),
        (b"HOST_GROUP h gpu[1-8]", "ranges"),
        (b"EXCLUDE A HOST gpu?", "Use *"),
        (b"EXCLUDE A INTERNET 010.2.*.*", "leading zeros"),
        (b"EXCLUDE A HOST 10.2.0.07", "leading zeros"),
        (b"EXCLUDE A HOST 10.2.0", "four numbers"),
        (b"EXCLUDE A HOST ann@ws12", "without a port"),
        (b"MAX 1 A USER cy;dan", "one line per name"),
        (b"INCLUDE A USER 'cy'", "double quotes"),
        (b"GROUP everybody staff eve", "cannot be nested"),
        (b"RESERVE 1 A USER staff", "GROUP staff"),
        ("EXCLUDE A USER \u2066cy".encode(), "U+2066"),
        ("GROUP g cy\u00addan".encode(), "U+00AD"),
        ("EXCLUDE A USER \u017eofie".encode("cp1252"), "UTF-8"),
        ("EXCLUDE A USER s\u00f8ren\n# ".encode() + b"\xe5r", "UTF-8"),
    ],
)
def test_name_that_cannot_match_gives_warning_with_line_number(line, expected_text):
    """It must not be an error, because earlier releases accepted such files."""
    (problem,) = read_options_file(b"GROUP staff ann bob\n" + line).problems
    assert problem.line == 2
    assert problem.severity == "warning"
    assert expected_text in str(problem)


def test_valid_names_give_no_warning():
    text = (
        'GROUP ann ann "Bo Li" o\'neil a.b-c svc$ s\u00f8ren\n'
        "HOST_GROUP h pc-1-2 10-20 ws_1.corp.example 10.* *.*.*.* 10.0.0.1 fe80::1 fec0:* *\n"
        "INCLUDE A USER ann\nINCLUDE A DISPLAY /dev/tty\nINCLUDE A INTERNET 10.0.1*.*"
    )
    assert read_options_file(text.encode()).problems == ()
    assert read_options_file(b"# f\xfcr alle\nINCLUDE A USER ann").problems == ()


@pytest.mark.parametrize(
    "options", ["INCLUDE A USER cy", "EXCLUDEALL HOST ws*", "MAX 0 A USER Cy", "RESERVE 5 A USER x"]
)
def test_denial_reports_options_line_and_client_identity(options):
    master = DispatcherHarness(LICENSE_LINE, options)
    assert master.checkout("1", holder="Cy@ws12", version="1.5", address="::ffff:10.2.0.7") != 201
    assert "line 1" in master.last_response["detail"].lower()
    assert "user 'Cy', host 'ws12', address 10.2.0.7, version 1.5" in master.last_response["detail"]


@pytest.mark.parametrize(
    "rule, address", [("10.2.0.7", "10.2.0.7:50123"), ("2001:db8::7", "[2001:db8::7]:50123")]
)
def test_exclude_rule_matches_address_with_port(rule, address):
    """A proxy may append the client's port to the forwarded address."""
    assert (
        DispatcherHarness(LICENSE_LINE, options=f"EXCLUDE A INTERNET {rule}").checkout(
            "1", address=address
        )
        == "excluded"
    )


def test_expired_denial_reports_last_day_in_utc():
    master = DispatcherHarness("FEATURE A acme 1 1-jan-2030 5")
    master.advance(DAY_S + 1800)
    assert master.checkout("1") == "expired"
    assert "2030-01-01 UTC" in master.last_response["detail"]

"""A rule works as its author meant, or is reported with its line."""

import pytest

from palclient import read_options_file
from tests.support.simulated.dispatcher import DAY_S, DispatcherHarness

POOL = "FEATURE A acme 2.0 permanent 5"


@pytest.mark.parametrize(
    "rule, who, is_meant",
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
def test_whom_a_name_means(rule, who, is_meant):
    assert read_options_file(f"EXCLUDE A {rule}".encode()).problems == ()
    assert DispatcherHarness(POOL, f"EXCLUDE A {rule}").checkout("1", who) == (
        "excluded" if is_meant else 201
    )
    included = DispatcherHarness(POOL, f"INCLUDE A {rule}").checkout("1", who)
    assert included == (201 if is_meant else "not-included")


@pytest.mark.parametrize("line", ["max 2 A USER bob", "MAX 2 A USER bob"])
def test_an_option_after_a_stray_backslash_stays_an_option(line):
    options = read_options_file(f"GROUP g ann \\\n{line}".encode())
    assert options.members("GROUP", "g") == ("ann",)
    assert len(options.rules) == 1
    assert "backslash" in options.problems[0].message


@pytest.mark.parametrize(
    "line, words",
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
def test_a_name_that_matches_nobody_is_a_warning_with_its_line(line, words):
    """Not an error: the file has been served before."""
    (problem,) = read_options_file(b"GROUP staff ann bob\n" + line).problems
    assert problem.line == 2
    assert problem.severity == "warning"
    assert words in str(problem)


def test_ordinary_names_get_no_warning():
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
def test_a_denial_names_its_line_and_what_the_server_saw(options):
    master = DispatcherHarness(POOL, options)
    assert master.checkout("1", "Cy@ws12", version="1.5", address="::ffff:10.2.0.7") != 201
    assert "line 1" in master.last_response["detail"].lower()
    assert "user 'Cy', host 'ws12', address 10.2.0.7, version 1.5" in master.last_response["detail"]


@pytest.mark.parametrize(
    "rule, address", [("10.2.0.7", "10.2.0.7:50123"), ("2001:db8::7", "[2001:db8::7]:50123")]
)
def test_a_port_that_a_proxy_adds_to_the_address_passes_no_rule(rule, address):
    assert (
        DispatcherHarness(POOL, f"EXCLUDE A INTERNET {rule}").checkout("1", address=address)
        == "excluded"
    )


def test_the_last_day_of_a_license_is_said_to_be_in_utc():
    master = DispatcherHarness("FEATURE A acme 1 1-jan-2030 5")
    master.advance(DAY_S + 1800)
    assert master.checkout("1") == "expired"
    assert "2030-01-01 UTC" in master.last_response["detail"]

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
        ("HOST ws12", "ann@WS12.Corp.Example", True),
        ("HOST ws12\nGROUPCASEINSENSITIVE OFF", "ann@WS12", False),
        ("HOST ws??", "ann@ws12.corp.example", True),
        ("HOST ws??", "ann@ws123", False),
        ("HOST .corp.example", "ann@ws12.corp.example", True),
        ("HOST .corp.example", "ann@ws12.mycorp.example", False),
        ("HOST ws11;ws12", "ann@ws12", True),
        ("USER bob,ann", "ann", True),
        ("USER bob,ann", "cy", False),
        ("USER 'ann'", "ann", True),
        ("USER 'bob','ann'", "ann", True),
        ("USER 'bob,ann'", "ann", True),
        ('USER "bob, ann"', "ann", True),
        ("USER o'neil", "o'neil", True),
        ("GROUP g\nGROUP g 'ann'", "ann", True),
        ('USER ann # Bob\u2019s 19" screen\nNOLOG IN', "ann", True),
        ("GROUP g\nGROUP g bob # \u201cnot\u201d cy \\\n  ann", "ann", True),
        ("GROUP g\nGROUP g bob # ann", "ann", False),
        ('USER "a #1 b"', "a #1 b", True),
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


def matches_client(rule, other_lines="", **client):
    options = read_options_file(f"EXCLUDE A {rule}\n{other_lines}".encode())
    assert options.errors == ()
    return options.is_meant(options.rules[0], **{"user": "ann", "host": "pc"} | client)


@pytest.mark.parametrize(
    "name, other_lines, user, matches",
    [
        ("kit", "", "kit@firm.example", True),
        ("kit", "", "FIRM\\Kit", True),
        ("FIRM\\kit", "", "kit", True),
        ("kit@firm.example", "", "kit", True),
        ("kit@firm.example", "", "kit@partner.example", False),
        ("*@firm.example", "", "kit", False),
        ("kit@partner.example", "INCLUDE A USER kit", "kit", False),
        ("kit@partner.example", "GROUP g Kit", "kit", False),
        ("kit@partner.example", "INCLUDE A USER kit", "kit@partner.example", True),
        ("kit", "INCLUDE B USER bob,kit@firm.example", "kit@firm.example", False),
        ("kit", "INCLUDE B USER kit@firm.example", "kit@partner.example", True),
    ],
)
def test_omitted_domain_is_ignored_unless_file_has_exact_name(name, other_lines, user, matches):
    assert matches_client(f"USER {name}", other_lines, user=user) is matches


@pytest.mark.parametrize("kind", ["HOST", "INTERNET"])
@pytest.mark.parametrize(
    "name, inside, outside",
    [
        ("10.2.0.0/16", "10.2.255.255", "10.3.0.0"),
        ("10.2.0.9/255.255.255.0", "10.2.0.1", "10.2.1.1"),
        ("10.2.0.250-10.2.1.5", "10.2.1.5", "10.2.1.6"),
        ("10.2.0.5-40", "10.2.0.5", "10.2.0.4"),
        ("10.2.4-6.*", "10.2.6.255", "10.2.7.0"),
        ("10.2.0.1,10.9.0.0/16", "10.9.1.1", "10.2.0.2"),
        ("10.2.0.1?", "10.2.0.17", "10.2.0.1"),
        ("FD12:34::/32", "fd12:34:9::1", "fd12:35::1"),
        ("fd12::a-fd12::1f", "fd12::10", "fd12::20"),
        ("0.0.0.0/0", "10.2.0.1", "::1"),
    ],
)
def test_network_or_range_matches_addresses_in_it(kind, name, inside, outside):
    assert read_options_file(f"EXCLUDE A {kind} {name}".encode()).problems == ()
    assert matches_client(f"{kind} {name}", address=inside)
    assert not matches_client(f"{kind} {name}", address=outside, host=inside.replace(".", "-"))


@pytest.mark.parametrize(
    "options",
    [
        "MAX 0 A USER ann,bob",
        "GROUP admin ann\nEXCLUDE A USER admin",
        "GROUP inner ann\nGROUP outer inner\nEXCLUDE A GROUP outer",
        "EXCLUDE A USER ALL_USERS",
    ],
)
def test_ambiguous_form_is_not_expanded(options):
    assert DispatcherHarness(LICENSE_LINE, options).checkout("1", "ann") == 201


@pytest.mark.parametrize("setting, result", [("ON", "over-max"), ("OFF", 201)])
def test_limit_for_all_users_counts_case_variants_together(setting, result):
    options = f"MAX 1 A USER ALL_USERS\nGROUPCASEINSENSITIVE {setting}"
    master = DispatcherHarness(LICENSE_LINE, options)
    assert master.checkout("1", "ann") == 201
    assert master.checkout("2", "ANN") == result


def test_feature_in_other_case_applies_only_without_exact_match():
    lines = "FEATURE CAD acme 1 permanent 5\nFEATURE Sim acme 1 permanent 5\n"
    options = "EXCLUDE cad USER ann\nEXCLUDE SIM USER ann"
    master = DispatcherHarness(lines + "FEATURE SIM acme 1 permanent 5", options)
    assert master.checkout("1", feature="CAD") == "excluded"
    assert master.checkout("2", feature="SIM") == "excluded"
    assert master.checkout("3", feature="Sim") == 201


@pytest.mark.parametrize("line", ["max 2 A USER bob", "MAX 2 A USER bob"])
def test_rule_after_stray_backslash_is_parsed_with_warning(line):
    options = read_options_file(f"GROUP g ann \\\n{line}".encode())
    assert options.members("GROUP", "g") == ("ann",)
    assert len(options.rules) == 1
    assert "backslash" in options.problems[0].message


@pytest.mark.parametrize(
    "line, expected_text",
    [
        (b"EXCLUDE A HOST 10.2.0.0/33", "a network such as"),
        (b"HOST_GROUP h 10.2.0.40-1", "a range such as"),
        (b"HOST_GROUP h gpu[1-8]", "wildcards"),
        (b"HOST_GROUP h gpu1..gpu8", "wildcards"),
        (b"EXCLUDE A HOST gpu{1,2}", "wildcards"),
        (b"EXCLUDE A USER @staff", "just the name"),
        (b"EXCLUDE A INTERNET 010.2.*.*", "leading zeros"),
        (b"EXCLUDE A HOST 10.2.0.07", "leading zeros"),
        (b"EXCLUDE A HOST 10.2.0", "four numbers"),
        (b"EXCLUDE A HOST ann@ws12", "without a port"),
        (b"MAX 1 A USER cy;dan", "one line per name"),
        (b"INCLUDE A USER 'cy", "double quotes"),
        (b"GROUP everybody staff eve", "cannot be nested"),
        (b"RESERVE 1 A USER staff", "GROUP staff"),
        ("EXCLUDE A USER \u2066cy".encode(), "U+2066"),
        ("GROUP g cy\u00addan".encode(), "U+00AD"),
        ("EXCLUDE A USER \u017eofie".encode("cp1252"), "UTF-8"),
        ("EXCLUDE A USER s\u00f8ren\n# ".encode() + b"\xe5r", "UTF-8"),
    ],
)
def test_name_that_cannot_match_gives_warning_with_line_number(line, expected_text):
    """It must not be an error, which would stop a working site at its next restart."""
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
    "options", ["INCLUDE A USER di", "EXCLUDEALL HOST ws*", "MAX 0 A USER Cy", "RESERVE 5 A USER x"]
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

"""Rules for addresses: IPv6 patterns, and rules that name only one family."""

import random
from fnmatch import fnmatchcase
from ipaddress import IPv6Address

import pytest

from palclient import read_options_file
from palserver.licensing.checks.address_families import (
    address_family_alerts,
    find_single_family_rules,
)
from tests.support.simulated.dispatcher import DispatcherHarness

POOLS = "FEATURE A acme 2.0 permanent 5\nFEATURE B acme 2.0 permanent 5"


def is_meant(pattern, address):
    options = read_options_file(f"EXCLUDE A INTERNET {pattern}".encode())
    assert options.problems == ()
    return options.is_meant(options.rules[0], user="ann", host="pc", address=address)


@pytest.mark.parametrize(
    "pattern, inside, outside",
    [
        ("fd12:3456:0:0:*:*:*:*", "fd12:3456::9", "fd12:3456:0:1::9"),
        ("FD12:3456:00:0000:*:*:*:*", "fd12:3456::1:2:3:4", "fd12:3456:1::9"),
        ("fd12:0:*", "fd12::9", "fd12:1::"),
        ("fd12:0ab:1:*", "fd12:ab:1::9", "fd12:ab0:1::9"),
        ("fd12:1:0a*:*", "fd12:1:abc::9", "fd12:1:abcd::9"),
        ("fd12:a*:0:*", "fd12:ab::9", "fd12:ba::9"),
        ("fd12:*:*:5:*:*:*:*", "fd12:0:0:5::1", "fd12::5:1"),
        ("2001:db8::*", "2001:db8:0:0:1::", "2001:db8:0:1:2:3:4:5"),
        ("2001:0db8::*", "2001:db8::1:9", "2001:db8:1::9"),
        ("fe80::*", "fe80::1:2:3:4", "fe81::1"),
        ("1:2:3::5:6:7:*", "1:2:3:0:5:6:7:8", "1:2:3:4:5:6:7:8"),
        ("*:0:9", "fd12::9", "fd12::1:9"),
        ("*:*:*:*:*:*:*:*", "::1", "10.0.0.1"),
        ("*::1*", "::1:2:3:4:5:6", "::2:3:4:5:6:7"),
        ("1::2::*", None, "1::2:0:0:3"),
    ],
)
def test_an_ipv6_pattern_is_compared_by_groups(pattern, inside, outside):
    assert inside is None or is_meant(pattern, inside)
    assert not is_meant(pattern, outside)


@pytest.mark.parametrize("rule", ["INTERNET {}", "HOST {}", "HOST_GROUP g\nHOST_GROUP g {}"])
def test_each_type_that_takes_an_address_compares_by_groups(rule):
    master = DispatcherHarness(POOLS, "EXCLUDE A " + rule.format("fd12:3456:0:0:*:*:*:*"))
    assert master.checkout("1", address="fd12:3456::9") == "excluded"
    assert master.checkout("2", address="fd12:3456:0:1::9") == 201


def test_a_display_is_no_address():
    assert DispatcherHarness(POOLS, "EXCLUDE A DISPLAY *:00").checkout("1", "ann@pc@lab:0") == 201


def test_a_pattern_that_matches_the_short_or_the_long_form_of_an_address_means_it():
    chance = random.Random(1)
    for _ in range(300):
        address = IPv6Address(":".join(chance.choices(["0", "0", "0", "1", "ab", "fd12"], k=8)))
        text = chance.choice([address.compressed, address.exploded])
        start = chance.randrange(len(text))
        pattern = f"{text[:start]}*{text[start + chance.randrange(12) :]}"
        assert fnmatchcase(text, pattern)
        options = read_options_file(f"EXCLUDE A HOST {pattern}".encode())
        assert options.is_meant(options.rules[0], user="", host="", address=str(address)), pattern


@pytest.mark.parametrize(
    "text, expected",
    [
        ("INCLUDE A INTERNET 10.7.0.*", {"IPv4": [1]}),
        ("EXCLUDEALL INTERNET fd12:*", {"IPv6": [1]}),
        ("MAX 1 A HOST 10.7.0.1\nRESERVE 1 B HOST ::1", {"IPv4": [1], "IPv6": [2]}),
        ("HOST_GROUP g pc1 10.*\nEXCLUDE_BORROW A HOST_GROUP g", {"IPv4": [2]}),
        ("INCLUDE A INTERNET 10.*\nINCLUDE B INTERNET fd12:*", {"IPv4": [1], "IPv6": [2]}),
        ("INCLUDE A INTERNET 10.*\nEXCLUDE A INTERNET fd12:*", {"IPv4": [1], "IPv6": [2]}),
        ("INCLUDEALL INTERNET 10.*\nINCLUDE A INTERNET fd12:*", {"IPv4": [1]}),
        ("INCLUDE A INTERNET *.*.*.*\nINCLUDE A HOST pc:27000", {"IPv4": [1]}),
        ("INCLUDE A INTERNET 10.*\nINCLUDEALL INTERNET fd12:*\nINCLUDE B HOST 10.0.0.1", {}),
        ("HOST_GROUP g 10.* fd12:*\nMAX 1 A HOST_GROUP g", {}),
        ("GROUP g 10.0.0.1\nHOST_GROUP g pc1\nMAX 1 A HOST_GROUP g", {}),
        ("INCLUDE A INTERNET *\nINCLUDE A INTERNET 10.*", {}),
        ("INCLUDE A HOST *.example\nINCLUDE A HOST 10*\nEXCLUDE A USER 10.0.0.1", {}),
        ("INCLUDE UNLICENSED INTERNET 10.*", {}),
    ],
)
def test_which_rules_name_only_one_family(text, expected):
    assert (
        find_single_family_rules(
            read_options_file(text.encode()), DispatcherHarness(POOLS).config.lines
        )
        == expected
    )


def test_the_rules_of_a_package_are_judged_with_those_of_its_components():
    package = 'PACKAGE P acme 1 COMPONENTS="A"\nFEATURE P acme 1 permanent 5'
    pools = {"A": DispatcherHarness(package).config.lines["A"]}
    text = b"INCLUDE P INTERNET 10.*"
    assert find_single_family_rules(read_options_file(text), pools) == {"IPv4": [1]}
    assert (
        find_single_family_rules(read_options_file(text + b"\nINCLUDE A HOST fd12:*"), pools) == {}
    )


@pytest.mark.parametrize(
    "addresses, warns",
    [
        (["::"], True),
        (["10.7.0.1", "fd12::1"], True),
        (["0.0.0.0"], False),  # noqa: S104
        (["10.7.0.1", "10.8.0.1"], False),
        (["fd12::1"], False),
    ],
)
def test_only_a_server_on_both_families_warns(addresses, warns):
    texts = [each.text for each in address_family_alerts({"IPv4": [1, 4]}, addresses)]
    words = "only IPv4 addresses (lines 1, 4), but the server also listens on IPv6"
    assert [words in text for text in texts] == [True] * warns

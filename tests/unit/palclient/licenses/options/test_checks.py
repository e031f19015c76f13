"""Listing the rules that have no effect under a license."""

import pytest

from palclient import read_license_file, read_options_file
from palclient.licenses.options.checks import check_options

LICENSE = read_license_file(
    b"SERVER h ANY 27000\nVENDOR v\n"
    b"INCREMENT SKETCH v 1.0 permanent 3 asset_info=12 ISSUER=Acme SIGN=1\n"
    b"INCREMENT SKETCH v 2.0 31-dec-2030 3 ISSUER=Acme SIGN=2\n"
)


def find(text, *, lists_harmless=False):
    findings = check_options(read_options_file(text.encode()), LICENSE)
    return [it for it in findings if it.is_void and (lists_harmless or not it.is_harmless)]


@pytest.mark.parametrize(
    "text, expected",
    [
        ("INCLUDE SKETH USER ann", "Did you mean SKETCH?"),
        ("TIMEOUT sketh 900", "Did you mean SKETCH?"),
        ("INCLUDE SKETCH:VERSION=3.0 USER ann", "has version 3.0"),
        ("EXCLUDE SKETCH:asset_info=13 USER ann", "has ASSET_INFO=13"),
        ("EXCLUDE SKETCH:VERSON=1.0 USER ann", "has VERSON=1.0"),
        ("EXCLUDE SKETCH:VERSION= USER ann", "has VERSION=."),
        ("MAX 1 SKETCH:asset_info=12 USER ann", "selects only some license lines"),
        ("EXCLUDEALL PROJECT x", "PROJECT is not enforced"),
        ("# Rules EXCLUDE SKETCH USER eve EXCLUDE SKETCH USER mal", "Line breaks are missing"),
        ("RESERVE 1 SKETCH USER ann,bob", "does not accept a list"),
        ("GROUP staff ann\nINCLUDE SKETCH USER staff", "not as the GROUP"),
        ("GROUP staff ann\nGROUP everyone staff", "cannot be nested"),
        ("EXCLUDE SKETCH HOST lab[1-9]", "never matches"),
        ("EXCLUDE SKETCH USER ALL_USERS", "literal USER name"),
        ("MAX 1 SKETCH USER all_users", "literal USER name"),
        ("EXCLUDEALL HOST pc1,All_Hosts", "literal HOST name"),
        ("GROUP everyone ALL_USERS", "literal USER name"),
        ("MAX 1 SKETCH GROUP ALL_GROUPS", "limits nobody"),
        ("INCLUDE SKETCH USER ???", "wrong code page"),
        ("GROUP staff ann FIRM\\??.???", "wrong code page"),
        ("EXCLUDE SKETCH USER j\ufffdrg", "wrong code page"),
    ],
)
def test_void_rule_is_listed_with_cause_and_stable_identity(text, expected):
    (void_rule,) = find(text)
    assert expected in f"{void_rule.message} {void_rule.advice}"
    (moved,) = find("NOLOG IN\n" + text.replace(" ", "  "))
    assert moved.identity == void_rule.identity
    assert moved.at.line == void_rule.at.line + 1


@pytest.mark.parametrize(
    "text",
    [
        "INCLUDE sketch USER ann,bob",
        "INCLUDE SKETCH:EXPDATE=31-DEC-2030 HOST 10.0.0.0/8",
        "MAX 1 SKETCH:ISSUER=Acme USER ALL_USERS",
        "MAX 1 SKETCH USER 'ann'",
        "INCLUDE SKETCH HOST lab-??,??.?.?.?",
        "INCLUDE SKETCH INTERNET ???.???.???.???",
        "EXCLUDE SKETCH USER ???*",
    ],
)
def test_effective_rule_is_neither_listed_nor_reported(text):
    assert find(text) == []
    assert check_options(read_options_file(text.encode()), LICENSE) == []


@pytest.mark.parametrize(
    "target, client, is_meant",
    [
        ("USER ???", {"user": "eve"}, False),
        ("USER ???", {"user": "FIRM\\eve"}, False),
        ("USER ???", {"user": "山田花"}, True),
        ("USER ??.?@firm.example", {"user": "jo.b@firm.example"}, False),
        ("HOST ???", {"host": "pc1.firm.example"}, False),
        ("HOST lab-??", {"host": "lab-07"}, True),
        ("HOST ??.?.?.?", {"address": "10.0.0.7"}, True),
        ("INTERNET ??.?.?.?", {"address": "10.0.0.7"}, True),
    ],
)
def test_name_that_lost_its_letters_matches_no_ascii_name(target, client, is_meant):
    options = read_options_file(f"INCLUDE SKETCH {target}".encode())
    assert options.is_meant(options.rules[0], **{"user": "u", "host": "h"} | client) is is_meant


def test_rule_that_applies_to_other_versions_too_is_reported_but_not_void():
    (finding,) = check_options(read_options_file(b"MAX 1 SKETCH:VERSION=2 USER ann"), LICENSE)
    assert finding.message == "The qualifier VERSION= is not enforced."
    assert not finding.is_void


@pytest.mark.parametrize("feature", ["SKETCH2", "SKETCH:VERSION=3.0"])
@pytest.mark.parametrize(
    "twin, is_listed",
    [("SKETCH USER ann", False), ("SKETCH USER bob", True), ("SKETCH:VERSION=2.0 USER ann", True)],
)
def test_void_rule_is_harmless_if_its_twin_covers_all_seats(feature, twin, is_listed):
    assert bool(find(f"INCLUDE {feature} USER ann\nINCLUDE {twin}")) is is_listed


def test_rule_for_feature_of_other_server_is_harmless():
    text = "INCLUDE MODELER USER ann\nMAX 1 MODELER:VERSION=9 PROJECT x"
    assert find(text) == []
    first, second = find(text, lists_harmless=True)
    assert first.identity != second.identity


@pytest.mark.parametrize(
    "text, expected",
    [
        ("LINGER SKETCH 60\nLINGER {} 30", "This LINGER has no effect."),
        (
            "MAX_BORROW_HOURS SKETCH 6\nMAX_BORROW_HOURS {} 3",
            "This MAX_BORROW_HOURS has no effect.",
        ),
        ("MAX 1 SKETCH USER ALL_USERS\nMAX 2 {} USER ann", "This MAX cannot raise the limit"),
        ("INCLUDE SKETCH USER ann\nEXCLUDE {} USER ann", "ann is both included and excluded."),
    ],
)
def test_case_of_feature_hides_conflict_only_between_two_features(text, expected):
    both = read_license_file(f"{LICENSE.text}INCREMENT sketch v 1.0 permanent 3 SIGN=3".encode())
    same_case, other_case = (
        read_options_file(text.format(name).encode()) for name in ("SKETCH", "sketch")
    )
    for options, license_file in ((other_case, None), (other_case, LICENSE), (same_case, both)):
        (finding,) = check_options(options, license_file)
        assert finding.message.startswith(expected)
    assert check_options(other_case, both) == []

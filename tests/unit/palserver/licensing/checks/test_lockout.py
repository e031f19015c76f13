"""Finding the features that an options file denies to every client."""

import pytest

from palclient import read_options_file
from palserver.licensing.checks.lockout import MAX_SAMPLE_CLIENTS, find_locked_out_features
from tests.support.simulated.dispatcher import DispatcherHarness


def explain_lockout(options):
    """Return why nobody can use A, which has two seats from package P, or else None."""
    master = DispatcherHarness('PACKAGE P acme 1 COMPONENTS="A"\nFEATURE P acme 1 permanent 2')
    return find_locked_out_features(read_options_file(options.encode()), master.config.lines).get(
        "A"
    )


@pytest.mark.parametrize(
    "options, line",
    [
        ("EXCLUDEALL HOST *", 1),
        ("INCLUDE A HOST lab*\nEXCLUDE A HOST *", 2),
        ("INCLUDE A USER ann\nEXCLUDE A USER ann", 1),
        ("INCLUDE A USER ann\nMAX 0 A USER ann", 1),
        ("INCLUDE A USER ann\nEXCLUDE A USER ann\nEXCLUDE A HOST lab*", 1),
        ("INCLUDE A HOST 10.0.0.1\nEXCLUDE A INTERNET 10.*", 1),
        ("MAX 0 A USER ALL_USERS", 1),
        ("INCLUDE a USER Ann,bob\nEXCLUDE A USER ann;BOB", 1),
        ("EXCLUDE A INTERNET 0.0.0.0/0", 1),
        ("EXCLUDE A USER ann\nRESERVE 1 A USER ann\nRESERVE 1 A USER ann", 2),
    ],
)
def test_rules_that_deny_everyone_are_reported_with_line(options, line):
    assert f"line {line}" in explain_lockout(options).lower()


@pytest.mark.parametrize(
    "options",
    [
        "EXCLUDE A INTERNET 192.*",
        "INCLUDEALL USER ann",
        "INCLUDE a USER ann,bob\nEXCLUDE A USER ann",
        "INCLUDE A USER 'ann'",
        "INCLUDE A HOST lab-??",
        "INCLUDE A HOST .lab.example",
        "INCLUDE A HOST 10.0.0.0/8",
        "INCLUDE A INTERNET 10.0.0.5-9",
        "EXCLUDE A INTERNET 0.0.0.0-9.255.255.255,11.0.0.0-255.255.255.255",
        "INCLUDE P DISPLAY tty1",
        "INCLUDE A HOST 10.0.0.1",
        "INCLUDE A USER 10.0.0.1",
        "INCLUDE A INTERNET 10.0.0.*",
        "INCLUDE A HOST lab*\nEXCLUDE A HOST lab1",
        "HOST_GROUP lab pc1\nINCLUDE A HOST_GROUP lab",
        "GROUP g ann bob\nINCLUDE A GROUP g\nEXCLUDE A USER ann",
        "MAX 1 A USER ann\nMAX 0 A USER ALL_USERS",
        "INCLUDE A HOST pc1\nRESERVE 2 A USER ann",
        "EXCLUDE A USER ann\nRESERVE 1 A USER ann",
    ],
)
def test_rules_that_admit_some_client_are_not_reported(options):
    assert explain_lockout(options) is None


def test_include_list_too_long_to_evaluate_is_not_reported():
    """Only the last user is admitted."""
    rules = [
        f"{keyword} A USER u{number}"
        for number in range(MAX_SAMPLE_CLIENTS)
        for keyword in ("INCLUDE", "EXCLUDE")
    ]
    assert explain_lockout("\n".join([*rules, "INCLUDE A USER ann"])) is None

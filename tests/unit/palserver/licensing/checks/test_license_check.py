"""How a node checks its license file (T12)."""

from __future__ import annotations

import itertools
import sys

import pytest

from palclient.licenses.file.model import LicenseFile
from palclient.licenses.file.reader import read_license_file
from palclient.licenses.file.signing import SignatureStatus, check_signature, new_key
from palclient.licenses.file.text_signing import sign_license
from palserver.licensing.checks.license_check import (
    BAD_FILE,
    BAD_SIGNATURE,
    WRONG_HOST,
    check_license_file,
    find_tampered_lines,
)
from palserver.licensing.rules.pool_lines import build_pool_lines, find_unserved_lines

PLAIN = """SERVER lic1 0A0027000001 27000 PRIMARY_IS_MASTER
SERVER lic2 0A0027000002 27000
SERVER lic3 0A0027000003 27000
VENDOR palisade
FEATURE RISK_IND80 palisade 8.0 31-dec-2030 5
INCREMENT RISK_IND80 palisade 8.0 permanent 2
"""
SIGNED = sign_license(PLAIN, new_key())


def read(text: str) -> LicenseFile:
    """Parse a license file."""
    return read_license_file(text.encode())


def code(text: str, *own: str) -> int | None:
    """Return the error number with which a node refuses to start, or None."""
    found = check_license_file(read(text), own or ("0A0027000002",))
    return found.code if found else None


def test_a_node_starts_with_its_own_unaltered_license_file() -> None:
    """T12."""
    for own in ("0A0027000001", "0a0027000003"):
        assert code(SIGNED, own) is None
    assert code(SIGNED.replace("0A0027000002", "ANY"), "anything") == BAD_SIGNATURE
    assert code(PLAIN.replace("0A0027000002", "ANY"), "anything") is None


def test_a_node_refuses_a_file_for_other_machines() -> None:
    """T12: -9."""
    assert code(SIGNED, "0A0027000004") == WRONG_HOST
    assert code("FEATURE A palisade 8.0 permanent uncounted HOSTID=ANY SIGN=1\n") == WRONG_HOST
    found = check_license_file(read(SIGNED), ["b", "a"])
    assert str(found).startswith("license file, line 1: No SERVER line")
    assert "a or b" in str(found)
    assert str(found).endswith("(-9)")


@pytest.mark.parametrize(
    "old, new",
    [
        (" 5 ", " 6 "),
        ("2030", "2031"),
        ("RISK_IND80", "RISK_IND81"),
        ("8.0 perm", "9.0 perm"),
        ("0A0027000001", "0A0027000009"),
        ("SIGN=ed25519:", "SIGN=ed25519:0"),
        ("SIGN=ed25519", "SIGN=ed25518"),
        ("SIGN=", "SING="),
        ("INCREMENT", "FEATURE"),
    ],
)
def test_a_node_refuses_an_altered_line(old: str, new: str) -> None:
    """T12: -8."""
    assert code(SIGNED.replace(old, new, 1)) == BAD_SIGNATURE


def test_any_digit_of_a_signature_counts() -> None:
    """T12: -8."""
    at = SIGNED.index("SIGN=ed25519:") + len("SIGN=ed25519:")
    for offset in [*range(0, 64, 7), *range(65, 193, 9), 192]:
        digit = "0" if SIGNED[at + offset] != "0" else "1"
        assert code(f"{SIGNED[: at + offset]}{digit}{SIGNED[at + offset + 1 :]}") == BAD_SIGNATURE


@pytest.mark.parametrize(
    "old, new",
    [
        ("lic1", "elsewhere"),
        (" 27000", " 28000"),
        (" PRIMARY_IS_MASTER", ""),
        ("VENDOR palisade", "vendor palisade /opt/p"),
        (" \\\n ", ""),
    ],
)
def test_an_administrator_may_change_what_is_not_signed(old: str, new: str) -> None:
    """docs/reference/license-file.md, SIGN."""
    assert old in SIGNED
    assert code(SIGNED.replace(old, new)) is None


def test_the_order_of_the_server_lines_is_not_signed() -> None:
    """T11, T12: the node handles files that differ in their order. This is not an alteration."""
    lines = SIGNED.replace(" PRIMARY_IS_MASTER", "").splitlines(keepends=True)
    for order in itertools.permutations(lines[:3]):
        assert code("".join([*order, *lines[3:]])) is None


@pytest.mark.parametrize(
    "old, new, line",
    [
        ("SERVER lic3 0A0027000003 27000\n", "", 2),
        ("VENDOR", "SERVER lic4 ANY 27000\nVENDOR", 4),
        ("27000 PRIMARY_IS_MASTER", "PRIMARY_IS_MASTER 27000", 1),
        ("lic2 0A0027000002 27000", "lic2 0A0027000002 27000 PRIMARY_IS_MASTER", 2),
        ("PRIMARY_IS_MASTER", "HEARTBEAT_INTERVAL=121", 1),
    ],
)
def test_a_node_refuses_server_lines_that_make_no_triad(old: str, new: str, line: int) -> None:
    """T10, T12: not three SERVER lines, or PRIMARY_IS_MASTER on the wrong line."""
    found = check_license_file(read(SIGNED.replace(old, new)), ["0A0027000002"])
    assert found is not None
    assert found.code == BAD_FILE
    assert found.line == line
    assert found.path is None


def test_an_invalid_feature_line_does_not_prevent_a_start() -> None:
    """T12 lists the errors that prevent a start."""
    assert code(f"{SIGNED}FEATURE B palisade x permanent 5 SIGN=1\nPAKAGE\n") is None


def test_signatures_of_a_vendor_are_not_checked() -> None:
    """docs/reference/license-file.md, SIGN: only the vendor can check its own signatures."""
    assert code(PLAIN.replace("permanent 2", "permanent 2 SIGN=0123456789AB")) is None
    assert (
        code(
            SIGNED.replace(
                SIGNED[SIGNED.index("SIGN=") : SIGNED.index("\nINCR")], "SIGN=0123456789AB"
            )
        )
        == BAD_SIGNATURE
    )  # the other line has one of our signatures


def test_without_the_extra_no_signature_is_checked(monkeypatch: pytest.MonkeyPatch) -> None:
    """The extra ``signing``."""
    monkeypatch.setitem(sys.modules, "cryptography.exceptions", None)
    assert find_tampered_lines(read(SIGNED.replace(" 5 ", " 6 "))) == []


@pytest.mark.parametrize(
    "old, new",
    [
        ("", ""),
        (" 5 ", " 6 "),
        ("0A0027000001", "1"),
        ("SIGN=ed25519:", "SIGN=ed25519:0"),
        ("permanent", "1-jan-2040"),
    ],
)
def test_signing_and_checking_agree(old: str, new: str) -> None:
    """The signing and the checking code share nothing, and must agree."""
    license_file = read(SIGNED.replace(old, new))
    looked = [
        line
        for line in license_file.features
        if check_signature(license_file, line) != SignatureStatus.VALID
    ]
    assert looked == find_tampered_lines(license_file)


# --- what is licensed -----------------------------------------------------------------------------


def test_superseded_and_uncounted_lines_bring_no_seats() -> None:
    """The parsed value says which line replaces which."""
    license_file = read(
        PLAIN.replace("FEATURE", "INCREMENT")
        + "INCREMENT RISK_IND80 palisade 9.0 permanent 3 SUPERSEDE ISSUED=1-jan-2025\n"
        + "FEATURE FREE elsewhere 9.0 permanent uncounted HOSTID=ANY\n"
    )
    lines = build_pool_lines(license_file)
    assert {name: [line.seats for line in each] for name, each in lines.items()} == {
        "RISK_IND80": [3]
    }
    assert list(find_unserved_lines(license_file)) == [
        (5, "line 7 supersedes it"),
        (6, "line 7 supersedes it"),
        (8, "an uncounted license needs no server"),
    ]


def test_the_feature_line_that_counts_is_the_first_in_force() -> None:
    """A new FEATURE line replaces the old one."""
    license_file = read(
        f"{PLAIN}FEATURE RISK_IND80 palisade 9.0 permanent 3 SUPERSEDE START=1-jan-2025"
    )
    assert [line.seats for line in build_pool_lines(license_file)["RISK_IND80"]] == [3]


def test_a_common_vendor_daemon_serves_lines_of_other_vendors() -> None:
    """Lines with AUTH= need a VENDOR line, but not one of their vendor's name."""
    other = "INCREMENT GAS elsewhere 9.0 permanent 3 AUTH={ elsewhere=( SIGN=12 ) }\n"
    [line] = build_pool_lines(read(PLAIN + other))["GAS"]
    assert line.seats == 3
    assert line.vendor == "palisade"
    assert "GAS" not in build_pool_lines(read(PLAIN.replace("VENDOR", "#") + other))


# ---------------------------------------------------------------------------------------------- T11

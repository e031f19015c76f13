"""How a node checks its license file (T12)."""

from __future__ import annotations

import itertools
import sys

import pytest

from palclient.errors import ConfigError
from palclient.licenses.file.model import LicenseFile
from palclient.licenses.file.reader import read_license_file
from palclient.licenses.file.signing import new_key
from palclient.licenses.file.text_signing import sign_license
from palserver.licensing.checks.license_check import (
    BAD_FILE,
    BAD_SIGNATURE,
    WRONG_HOST,
    check_license_file,
    find_tampered_lines,
)
from palserver.licensing.rules.pool_lines import build_pool_lines, find_unserved_lines
from tests.support.fips import refuse_ed25519

UNSIGNED_LICENSE = """SERVER lic1 0A0027000001 27000 PRIMARY_IS_MASTER
SERVER lic2 0A0027000002 27000
SERVER lic3 0A0027000003 27000
VENDOR palisade
FEATURE RISK_IND80 palisade 8.0 31-dec-2030 5
INCREMENT RISK_IND80 palisade 8.0 permanent 2
"""
SIGNED_LICENSE = sign_license(UNSIGNED_LICENSE, new_key())


def parse_license(text: str) -> LicenseFile:
    return read_license_file(text.encode())


def rejection_code(text: str, *local_hostids: str) -> int | None:
    """Return the error code with which a server rejects this license, or None if it is accepted.

    By default, the server has the host ID on the license's second SERVER line.
    """
    rejection = check_license_file(parse_license(text), local_hostids or ("0A0027000002",))
    return rejection.code if rejection else None


def test_unaltered_license_is_accepted_on_listed_hosts() -> None:
    for hostid in ("0A0027000001", "0a0027000003"):
        assert rejection_code(SIGNED_LICENSE, hostid) is None
    # The host ID ANY matches every machine, but cannot be edited into a signed license.
    assert (
        rejection_code(SIGNED_LICENSE.replace("0A0027000002", "ANY"), "anything") == BAD_SIGNATURE
    )
    assert rejection_code(UNSIGNED_LICENSE.replace("0A0027000002", "ANY"), "anything") is None


def test_license_for_other_hosts_is_rejected() -> None:
    assert rejection_code(SIGNED_LICENSE, "0A0027000004") == WRONG_HOST
    assert (
        rejection_code("FEATURE A palisade 8.0 permanent uncounted HOSTID=ANY SIGN=1\n")
        == WRONG_HOST
    )
    rejection = check_license_file(parse_license(SIGNED_LICENSE), ["b", "a"])
    assert str(rejection).startswith("license file, line 1: No SERVER line")
    assert "a or b" in str(rejection)
    assert str(rejection).endswith("(-9)")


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
def test_edit_to_signed_field_is_rejected(old: str, new: str) -> None:
    assert rejection_code(SIGNED_LICENSE.replace(old, new, 1)) == BAD_SIGNATURE


def test_changed_signature_digit_is_rejected() -> None:
    start = SIGNED_LICENSE.index("SIGN=ed25519:") + len("SIGN=ed25519:")
    # The value has 64 hex digits of public key, a separator, and 128 digits of signature.
    for offset in [*range(0, 64, 7), *range(65, 193, 9), 192]:
        position = start + offset
        digit = "0" if SIGNED_LICENSE[position] != "0" else "1"
        tampered = SIGNED_LICENSE[:position] + digit + SIGNED_LICENSE[position + 1 :]
        assert rejection_code(tampered) == BAD_SIGNATURE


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
def test_edit_to_unsigned_field_is_accepted(old: str, new: str) -> None:
    """Administrators may change host names, ports and paths, for example."""
    assert old in SIGNED_LICENSE
    assert rejection_code(SIGNED_LICENSE.replace(old, new)) is None


def test_reordered_server_lines_keep_signature_valid() -> None:
    lines = SIGNED_LICENSE.replace(" PRIMARY_IS_MASTER", "").splitlines(keepends=True)
    for order in itertools.permutations(lines[:3]):
        assert rejection_code("".join([*order, *lines[3:]])) is None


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
def test_invalid_server_lines_are_rejected_with_line_number(old: str, new: str, line: int) -> None:
    """Examples are two or four SERVER lines, or PRIMARY_IS_MASTER on the wrong line."""
    rejection = check_license_file(
        parse_license(SIGNED_LICENSE.replace(old, new)), ["0A0027000002"]
    )
    assert rejection is not None
    assert rejection.code == BAD_FILE
    assert rejection.line == line
    assert rejection.path is None


def test_invalid_feature_line_does_not_prevent_startup() -> None:
    assert (
        rejection_code(f"{SIGNED_LICENSE}FEATURE B palisade x permanent 5 SIGN=1\nPAKAGE\n") is None
    )


def test_foreign_signature_is_accepted_unless_mixed_with_ours() -> None:
    """The server cannot verify other signature formats, so it accepts a license that uses them."""
    assert (
        rejection_code(UNSIGNED_LICENSE.replace("permanent 2", "permanent 2 SIGN=0123456789AB"))
        is None
    )
    # Once any line has an Ed25519 signature, every line needs one.
    first_signature = SIGNED_LICENSE[SIGNED_LICENSE.index("SIGN=") : SIGNED_LICENSE.index("\nINCR")]
    mixed_license = SIGNED_LICENSE.replace(first_signature, "SIGN=0123456789AB")
    assert rejection_code(mixed_license) == BAD_SIGNATURE


def test_signatures_are_not_checked_without_cryptography(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "cryptography.exceptions", None)
    assert find_tampered_lines(parse_license(SIGNED_LICENSE.replace(" 5 ", " 6 "))) == []


def test_superseded_and_uncounted_lines_provide_no_seats() -> None:
    # Lines 5 and 6 license RISK_IND80. The two appended lines are 7 and 8.
    license_file = parse_license(
        UNSIGNED_LICENSE.replace("FEATURE", "INCREMENT")
        + "INCREMENT RISK_IND80 palisade 9.0 permanent 3 SUPERSEDE ISSUED=1-jan-2025\n"
        + "FEATURE FREE elsewhere 9.0 permanent uncounted HOSTID=ANY\n"
    )
    lines = build_pool_lines(license_file)
    assert {name: [line.seats for line in pool] for name, pool in lines.items()} == {
        "RISK_IND80": [3]
    }
    assert list(find_unserved_lines(license_file)) == [
        (5, "line 7 supersedes it"),
        (6, "line 7 supersedes it"),
        (8, "an uncounted license needs no server"),
    ]


def test_superseding_feature_line_replaces_earlier_lines() -> None:
    license_file = parse_license(
        f"{UNSIGNED_LICENSE}FEATURE RISK_IND80 palisade 9.0 permanent 3 SUPERSEDE START=1-jan-2025"
    )
    assert [line.seats for line in build_pool_lines(license_file)["RISK_IND80"]] == [3]


def test_common_vendor_daemon_serves_other_vendors_lines() -> None:
    """A line with AUTH= needs a VENDOR line, but its name may differ."""
    other_vendor_line = "INCREMENT GAS elsewhere 9.0 permanent 3 AUTH={ elsewhere=( SIGN=12 ) }\n"
    [line] = build_pool_lines(parse_license(UNSIGNED_LICENSE + other_vendor_line))["GAS"]
    assert line.seats == 3
    assert line.vendor == "palisade"
    assert "GAS" not in build_pool_lines(
        parse_license(UNSIGNED_LICENSE.replace("VENDOR", "#") + other_vendor_line)
    )


def test_license_is_not_called_altered_in_fips_mode(monkeypatch: pytest.MonkeyPatch) -> None:
    license_file = parse_license(SIGNED_LICENSE)
    refuse_ed25519(monkeypatch)
    with pytest.raises(ConfigError, match="FIPS mode"):
        find_tampered_lines(license_file)

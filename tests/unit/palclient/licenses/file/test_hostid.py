"""Validating host IDs, and matching them against a machine."""

from __future__ import annotations

import pytest

from palclient.licenses.file.hostid import find_hostid_error, is_hostid_of


@pytest.mark.parametrize(
    "text",
    "0A0027000001 17007ea8 #386956968 ANY any DEMO INTERNET=10.0.*.7 INTERNET=2001:db8::7"
    " HOSTNAME=lic1 USER=ann DISK_SERIAL_NUM=3e2e17fd X=1".split(),
)
def test_valid_hostid_is_accepted(text: str) -> None:
    assert find_hostid_error(text) is None


@pytest.mark.parametrize(
    "text",
    [
        "",
        "lic1",
        "0A:00:27:00:00:01",
        "0A-00-27-00-00-01",
        "#",
        "#x",
        "HOSTNAME=",
        "INTERNET=10.0.0.256",
        "INTERNET=10.0",
        "INTERNET=:x",
        "DISK_SERIAL_NUM=xyz",
    ],
)
def test_invalid_hostid_is_rejected(text: str) -> None:
    assert find_hostid_error(text)


@pytest.mark.parametrize(
    "hostid, machine_hostid",
    [
        ("0a0027000001", "0A0027000001"),
        ("17007ea8 0A0027000001", "0A0027000001"),
        ("ANY", "0A0027000001"),
        ("#386956968", "17107ea8"),
        ("INTERNET=10.0.*.*", "internet=10.0.3.7"),
        ("ID=1234-5678", "ID=12345678"),
        ("hostname=LIC1", "HOSTNAME=lic1"),
    ],
)
def test_hostid_matches_machine_in_equivalent_or_wildcard_form(
    hostid: str, machine_hostid: str
) -> None:
    assert is_hostid_of(hostid, [machine_hostid, "x"])


@pytest.mark.parametrize(
    "hostid", ["", "0A0027000002", "INTERNET=10.1.*.*", "INTERNET=10.0.*", "DEMO"]
)
def test_hostid_does_not_match_other_machine(hostid: str) -> None:
    assert not is_hostid_of(hostid, ["0A0027000001", "INTERNET=10.0.3.7"])

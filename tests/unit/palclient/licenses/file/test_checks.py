"""Checks of a license file against SERVERNAME and the current date."""

from __future__ import annotations

from datetime import date

import pytest

from palclient.formats.servername import parse_servername
from palclient.licenses.file.checks import check_expiry, check_servername
from tests.support.license_parsing import (
    HEADER,
    SIGN,
    parse_license,
    parse_with_feature,
)


@pytest.mark.parametrize(
    "servername, expected",
    [
        ("27000@lic1,27000@LIC2,27000@lic3", []),
        ("lic1,lic2,lic3", []),
        ("27000@lic1", ["error: The file has 3 SERVER lines, but SERVERNAME lists 1."]),
        (
            "27000@lic2,27000@lic1,27000@lic3",
            ["error: SERVERNAME lists the servers in a different order."],
        ),
        ("27000@lic1,27000@lic2,27000@lic4", ["error: lic3 is lic4 in SERVERNAME."]),
        (
            "27001@lic1,27000@lic2,27000@lic3",
            ["error: lic1 has port 27000, but 27001 in SERVERNAME."],
        ),
        (
            "27000@lic1.example.com,27000@lic2,27000@lic3",
            ["warning: lic1 is lic1.example.com in SERVERNAME."],
        ),
    ],
)
def test_check_servername_reports_differences_from_server_lines(
    servername: str, expected: list[str]
) -> None:
    assert [
        f"{problem.severity}: {problem.message}"
        for problem in check_servername(parse_license(HEADER), parse_servername(servername))
    ] == expected


def test_check_servername_normalizes_ipv6_addresses() -> None:
    license_file = parse_license("SERVER [2001:db8::7] ANY 27000\nVENDOR d\n")
    assert check_servername(license_file, parse_servername("27000@[2001:db8:0::7]")) == ()


def test_check_servername_reports_port_set_on_one_side_only() -> None:
    """Without a port, clients and servers use 27000 to 27009. 27000 may work; 28000 cannot."""
    without_port = parse_license("SERVER lic1 ANY\nVENDOR d\n")
    on_port_28000 = parse_license("SERVER lic1 ANY 28000\nVENDOR d\n")
    assert [
        problem.severity
        for problem in check_servername(without_port, parse_servername("27000@lic1"))
    ] == ["warning"]
    assert [
        problem.severity for problem in check_servername(on_port_28000, parse_servername("@lic1"))
    ] == ["error"]
    assert check_servername(without_port, parse_servername("@lic1")) == ()


def test_expiry_warning_starts_30_days_ahead() -> None:
    license_file = parse_with_feature(f"8.0 31-dec-2030 5 {SIGN}")
    assert check_expiry(license_file, date(2030, 11, 30)) == ()
    assert [problem.message for problem in check_expiry(license_file, date(2030, 12, 1))] == [
        "A expires in 30 days, on 2030-12-31."
    ]
    assert [problem.message for problem in check_expiry(license_file, date(2031, 1, 1))] == [
        "A expired on 2030-12-31."
    ]

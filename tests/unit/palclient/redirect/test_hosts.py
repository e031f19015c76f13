"""Selecting files by a host in their SERVERNAME, with ``from_host``."""

from __future__ import annotations

from pathlib import Path

import pytest

from palclient.errors import ConfigError
from palclient.redirect.hosts import HostFilter, contains_host, matches_host_filter
from tests.support.redirect_api import apply_redirect, write_ini


@pytest.mark.parametrize(
    "servername, pattern, should_match",
    [
        ("27000@lic1;27000@lic2", "LIC2", True),
        ("27000@lic1;27000@lic2", "lic", False),
        ("27000@lic1 27000@lic2", "lic*", True),
        ("lic1:27000", "lic1", True),
        ("27000@[::1],b", "::1", True),
        ("27000@[::1],b", "[::1]", True),
        ("27000@lic1", "27000@Lic1", True),
        ("27000@lic1", "lic[12]", True),
        ("27000@lic1", "27000", False),
        # A client adds its own domain to a short name.
        ("27000@lic1.corp.example", "lic1", True),
        ("27000@lic1", "LIC1.corp.example.", True),
        ("27000@lic1.corp.example.", "lic1.corp.example", True),
        ("27000@lic1.corp.example", "lic?", True),
        ("27000@lic1.corp.example", "*.corp.example", True),
        ("27000@lic1.corp.example", "lic1.other.example", False),
        ("27000@lic1", "*.corp.example", False),
        ("27000@lic1.corp.example.org", "*.corp.example", False),
        ("27000@lic1.corp.example.org", "lic1.corp.example", False),
        ("27000@lic1.corp.example", "lic1.corp.example.org", False),
        ("27000@lic2.site1.example", "lic*1", False),
        ("27000@lic10.corp.example", "lic1", False),
        ("27000@10.0.0.7", "10.0.0.7", True),
        ("27000@10.0.0.7", "10.0.0.*", True),
        ("27000@10.0.0.7", "10", False),
        ("27000@10", "10.0.0.7", False),
        ("27000@[2001:DB8:0:0::7]", "2001:db8::7", True),
        ("27000@2001:db8::7", "[2001:0db8:0000:0000:0000:0000:0000:0007]", True),
        ("[2001:db8::7]:27000", "2001:db8::7", True),
        ("27000@[2001:db8::7]", "2001:db8:*", True),
        ("27000@[2001:db8::7]", "2001:db8::8", False),
        ("27000@[fe80::1%eth0]", "fe80::1%eth0", True),
        # Ports
        ("6300@ash", "6200@ash", False),
        ("6300@ash", "ash:6200", False),
        ("6200@ash", "ash:6200", True),
        ("ash:6200", "6200@ash", True),
        ("06200 @ ash", "6200@ash", True),
        ("6200@oak,6300@ASH.corp,6200@elm", "6200@a*", False),
        ("6300@[::1]", "6200@[0::1]", False),
        ("6200@[::1]", "[0::1]:6200", True),
        ("@ash", "6200@ash", False),
        ("@ash", "27000@ash", True),
        # Lists
        ("6200@ash", "6200@ash,6200@elm", True),
        ("6200@elm", "6200@ash, 6200@elm", True),
        ("6300@ash", "6200@ash,6300@elm", False),
        ("6300@ash", "ash;@elm", True),
    ],
)
def test_from_host_selects_files_that_list_matching_host(
    tmp_path: Path, servername: str, pattern: str, *, should_match: bool
) -> None:
    report = apply_redirect(
        write_ini(tmp_path, text=f"[A]\nSERVERNAME={servername}\n"), from_host=pattern
    )
    assert report.matched_any is should_match


@pytest.mark.parametrize("host", ["", " ", ".", "27000@", "lic1,27000@", "27OOO@lic1"])
def test_from_host_rejects_empty_host_or_mistyped_port(tmp_path: Path, host: str) -> None:
    """Such a pattern, perhaps from an unset shell variable, would silently match no file."""
    with pytest.raises(ConfigError, match="from_host must be a host"):
        apply_redirect(write_ini(tmp_path), from_host=host)


def test_wildcard_matches_short_host_name_but_not_first_octet() -> None:
    """An IP address has no short form, so "*2" must not match the 192 of 192.0.2.7."""
    assert matches_host_filter("27000@lic2.corp.example", HostFilter("*2"))
    assert not matches_host_filter("27000@192.0.2.7", HostFilter("*2"))


@pytest.mark.parametrize(
    "text, host, expected",
    [
        ("use LIC1.other.example", "lic1.corp.example", True),
        ("use lic10.corp.example", "lic1.corp.example", False),
        ("use 192.0.2.7", "192.0.2.7", True),
        ("use 192.0.2.8", "192.0.2.7", False),
        ("use [2001:db8::7]", "2001:db8::7", True),
    ],
)
def test_text_search_ignores_domain_but_needs_whole_ip_address(text, host, expected):
    assert contains_host(text, host) is expected

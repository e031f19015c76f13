"""Diagnosing rejected connections and exits from the etcd member's log."""

import json

import pytest

from palserver.triad.managed_etcd.etcd_log import (
    MAX_ERROR_LENGTH,
    MAX_TAIL_BYTES,
    VERSION_ADVICE,
    explain_exit,
    read_tail,
    rejected_peer_alerts,
)
from palserver.triad.managed_etcd.membership import REBUILD_ADVICE


@pytest.mark.parametrize(
    "peer, error, expected_address",
    [
        ("192.0.2.9:4711", "x509: certificate is valid for 192.0.2.2, not 192.0.2.9", "192.0.2.9"),
        ("[2001:db8::9]:4711", 'tls: "2001:db8::9" does not match any of DNSNames', "2001:db8::9"),
        ("127.0.0.1:4711", 'tls: "127.0.0.1" does not match any of DNSNames ["lic1"]', ""),
        ("192.0.2.9:4711", "EOF", ""),
    ],
)
def test_alert_names_remote_peer_rejected_for_certificate_mismatch(peer, error, expected_address):
    """Loopback peers and other connection errors cause no alert."""
    entry = {"msg": "rejected connection", "remote-addr": peer, "error": error}
    alerts = rejected_peer_alerts("lic1", json.dumps(entry, separators=(",", ":")))
    if expected_address:
        (alert,) = alerts
        assert f"from {expected_address}, " in alert.text
    else:
        assert list(alerts) == []


def test_dns_record_is_only_advised_for_rejected_ipv4_address():
    """A temporary IPv6 address in DNS works until it expires, and then causes an outage."""
    lines = [
        f'{{"remote-addr":"{peer}:4711","error":"does not match any of DNSNames"}}'
        for peer in ("[2001:db8::9]", "192.0.2.9", "[fd00::7]", "[::1]")
    ]
    ipv4_alert, ipv6_alert = rejected_peer_alerts("lic1", "\n".join(lines))
    assert "from 192.0.2.9, because" in ipv4_alert.text
    assert "DNS records" in ipv4_alert.text
    assert "temporary" not in ipv4_alert.text
    assert "from 2001:db8::9, fd00::7, because" in ipv6_alert.text
    assert "Turn off temporary addresses" in ipv6_alert.text
    assert "DNS" not in ipv6_alert.text


@pytest.mark.parametrize(
    "message, details",
    [
        ("invalid downgrade; server version is lower than determined cluster version", {}),
        ("discovery failed", {"error": 'version "3.7.0" is not supported'}),
        ("discovery failed", {"error": 'version "3.10.0" is not supported'}),
        ("execute job failed", {"panic": "removed all voters"}),
        ("execute job failed", {"panic": "unmarshal should never fail (proto: wrong wireType)"}),
    ],
)
def test_exit_on_data_of_another_version_is_quoted_with_cure(message, details):
    line = json.dumps({"level": "fatal", "msg": message} | details, separators=(",", ":"))
    cause = explain_exit(line, "")
    assert cause.startswith(message)
    assert "If etcd's version has changed" in cause
    assert "Put the previous version back" in cause


@pytest.mark.parametrize(
    "error, expected",
    [
        ("member 13b8394a88a8bb70 has already been bootstrapped", "Open the ports."),
        ("tocommit(43) is out of range [lastIndex(3)]", "data is outdated"),
        ("no space left on device", "no space left on device"),
    ],
)
def test_exit_of_one_member_is_explained_without_advising_rebuild(error, expected):
    """etcd's fatal log line becomes a cause, which must not advise rebuilding the cluster."""
    line = f'{{"level":"fatal","msg":"discovery failed","error":"{error}"}}'
    cause = explain_exit(line, "Open the ports.")
    assert expected in cause
    assert REBUILD_ADVICE not in cause
    assert VERSION_ADVICE not in cause


def test_exit_is_explained_by_start_of_first_readable_fatal_error():
    lines = [
        '{"level":"warn","msg":"slow disk"}',
        "panic: not JSON",
        f'{{"level":"panic","msg":"{"x" * 2 * MAX_ERROR_LENGTH}"}}',
        '{"level":"fatal","msg":"consequence"}',
    ]
    assert explain_exit("\n".join(lines), "") == "x" * MAX_ERROR_LENGTH


def test_tail_is_limited_by_offset_and_size(tmp_path):
    path = tmp_path / "etcd.log"
    assert read_tail(path, 0) == ""
    path.write_bytes(b"\xff" * MAX_TAIL_BYTES + b"end")
    assert read_tail(path, MAX_TAIL_BYTES) == "end"
    assert len(read_tail(path, 0)) == MAX_TAIL_BYTES


def test_rejected_address_may_be_copy_that_must_not_get_dns_record():
    line = '{"remote-addr":"192.0.2.9:4711","error":"certificate is valid for lic3"}'
    [alert] = rejected_peer_alerts("lic1", line)
    assert "copy of a server, stop it" in alert.text

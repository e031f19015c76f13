"""Diagnosing rejected connections and exits from the etcd member's log."""

import json

import pytest

from palserver.triad.managed_etcd.etcd_log import rejected_peer_alerts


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

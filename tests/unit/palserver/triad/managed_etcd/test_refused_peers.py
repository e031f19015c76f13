"""What a server reads from its member's log about refused connections."""

import json

import pytest

from palserver.triad.managed_etcd.etcd_log import rejected_peer_alerts


@pytest.mark.parametrize(
    "peer, error, named",
    [
        ("192.0.2.9:4711", "x509: certificate is valid for 192.0.2.2, not 192.0.2.9", "192.0.2.9"),
        ("[2001:db8::9]:4711", 'tls: "2001:db8::9" does not match any of DNSNames', "2001:db8::9"),
        ("127.0.0.1:4711", 'tls: "127.0.0.1" does not match any of DNSNames ["lic1"]', ""),
        ("192.0.2.9:4711", "EOF", ""),
    ],
)
def test_only_another_machine_with_a_wrong_address_is_named(peer, error, named):
    entry = {"msg": "rejected connection", "remote-addr": peer, "error": error}
    alerts = rejected_peer_alerts("lic1", json.dumps(entry, separators=(",", ":")))
    assert [f"from {named}, " in each.text for each in alerts] == [True] * bool(named)

"""Enabling TLS on a running triad, one server at a time."""

from contextlib import suppress

from palclient import Client, PalError
from tests.support.etcd.triad import TRIAD_TIMEOUT_S
from tests.support.processes.children import wait_until
from tests.support.processes.server_tls import wait_for_renewal, write_certificate


def test_leases_survive_rolling_switch_to_tls(triad, tmp_path):
    """A running triad moves to TLS in two rounds of restarts, and no client loses its seat."""
    tls_flags, ca_file = write_certificate(tmp_path)
    for node in triad.nodes:
        node.command += ["--ttl", 30]
    triad.start()
    events = []

    # Enable TLS with --allow-plain. The master warns of the remaining plain HTTP client.
    with Client(triad.servername, on_event=events.append) as plain_client:
        lease = plain_client.checkout("F")
        for node in triad.nodes:
            node.command += [*tls_flags, "--allow-plain"]
            node.stop()
            triad.start(node)
        wait_until(
            lambda: "1 client is" in triad.wait_for_master().warnings(),
            "the plain HTTP warning",
            TRIAD_TIMEOUT_S,
        )
        assert "Check the master" in triad.nodes[2].warnings()
        assert lease.valid

    # Remove --allow-plain while a TLS client holds a seat.
    with Client(triad.servername, tls=str(ca_file), on_event=events.append) as tls_client:

        def all_servers_ready():
            with suppress(PalError):
                states = sorted(server.state for server in tls_client.status().nodes)
                return states == ["master", "standby", "standby"]

        lease = tls_client.checkout("F")
        for node in triad.nodes:
            node.command.remove("--allow-plain")
            node.stop()
            node.restart()
            wait_until(all_servers_ready, "all three serve", TRIAD_TIMEOUT_S)
        wait_for_renewal(tls_client)
        assert lease.valid
        assert "--allow-plain" not in str(tls_client.status())
    assert "Lost" not in {type(event).__name__ for event in events}

"""A real triad with TLS behind a single dual-stack DNS name."""

import asyncio

import trustme

from palclient import AsyncClient, Client
from tests.support.etcd.triad import TRIAD_TIMEOUT_S
from tests.support.processes.server_tls import wait_for_renewal
from tests.support.stubs.dns import stub_dns_name


def test_lease_survives_failovers_behind_one_name(triad, tmp_path, monkeypatch):
    """The client knows only one DNS name, which resolves to all three servers, and uses TLS."""
    hosts = ["127.0.0.2", "127.0.0.3", "127.0.0.4"]
    port = triad.primary.port
    authority = trustme.CA()
    ca_file = tmp_path / "ca.pem"
    authority.cert_pem.write_to_path(ca_file)
    certificate = authority.issue_cert("pool.test", *hosts)
    certificate.private_key_and_cert_chain_pem.write_to_path(tmp_path / "tls.pem")

    # Run the servers on the same port of three addresses, with a shared certificate.
    server_lines = [f"SERVER {host} ANY {port}" for host in hosts]
    server_lines[0] += " HEARTBEAT_INTERVAL=2"  # Avoids extra elections on a busy machine.
    for node, host in zip(triad.nodes, hosts, strict=True):
        node.host = host
        node.port = port
        node.command += ["--ttl", 45, "--tls-cert", tmp_path / "tls.pem", "--allow-plain"]
        other_lines = node.license_file.read_text().splitlines()[len(hosts) :]
        node.license_file.write_text("\n".join([*server_lines, *other_lines, ""]))
    first_master = triad.start()

    # The tertiary, which is never the master, comes first. Nothing listens on IPv6.
    stub_dns_name(monkeypatch, "pool.test", ["::1", *reversed(hosts)])
    servername = f"{port}@pool.test"

    async def check_out_async():
        async with AsyncClient(servername, tls=ca_file) as client:
            assert (await client.status(timeout=TRIAD_TIMEOUT_S)).master is not None
            lease = await client.checkout("F", timeout=TRIAD_TIMEOUT_S)
            assert lease.valid

    with Client(servername, tls=ca_file) as client:
        triad.nodes[2].pause()
        assert client.status(timeout=TRIAD_TIMEOUT_S).master is not None
        triad.nodes[2].resume()

        lease = client.checkout("F", timeout=TRIAD_TIMEOUT_S)
        first_master.pause()
        wait_for_renewal(client)
        assert lease.valid

        # Restart the frozen server, and kill whichever server is the master then.
        triad.start(first_master).kill()
        wait_for_renewal(client)
        assert lease.valid

        # A new async client also finds the master while one address is dead.
        asyncio.run(check_out_async())

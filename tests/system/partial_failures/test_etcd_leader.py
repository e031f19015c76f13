"""A server moves etcd's leadership only if that restores the quorum."""

import sys
import time

import pytest

from tests.support.etcd.cluster import ETCD, RestartableProcess
from tests.system.partial_failures.faults import REJECT, TO_ETCD_PORTS, use_slow_disk
from tests.system.partial_failures.triad import ETCD_PORT, SERVER_HOSTS, wait_for
from tests.system.partial_failures.workload import MAX_GAP_S, ClientWorkload

pytestmark = [pytest.mark.slow, pytest.mark.real, pytest.mark.timeout(400)]

QUIET_PERIOD_S = 12
"""Several times as long as a server needs to decide on a transfer."""


def wait_for_quorum_loss(server):
    wait_for(lambda: server.status().get("quorum") is False, "the quorum is lost")


def start_with_reachable_leader(triad):
    """Start the triad, and wait out the transfer that follows if a blocked member leads first."""
    triad.start()
    triad.move_etcd_leader(triad.secondary)
    time.sleep(QUIET_PERIOD_S)


@pytest.mark.parametrize("verdict", ["drop", REJECT], ids=["dropped", "rejected"])
def test_leader_with_blocked_etcd_ports_transfers_leadership_each_time(triad, watch, verdict):
    """An etcd leader that accepts no connections stalls its peers, so it must step down.

    The primary is made the leader twice. Each time, one transfer must keep checkouts working.
    """
    triad.primary.filter_packets(f"{TO_ETCD_PORTS} {verdict}")
    start_with_reachable_leader(triad)
    workload = ClientWorkload(triad)
    for _ in range(2):
        transfers = triad.count_leader_transfers()
        triad.move_etcd_leader(triad.primary)
        watch(workload).assert_served(MAX_GAP_S)
        assert triad.count_leader_transfers() == transfers + 1


def test_triad_forms_although_blocked_member_leads(triad):
    """The triad must start even if etcd's leader is a member that accepts no connections.

    That member's server has to transfer the leadership first.
    """
    triad.secondary.filter_packets(f"{TO_ETCD_PORTS} drop")
    triad.secondary.restart()
    triad.tertiary.restart()
    triad.move_etcd_leader(triad.secondary)
    triad.primary.restart()
    wait_for(triad.count_leader_transfers, "the leadership is transferred")
    triad.wait_for_states("master", "standby", "standby")


def test_no_transfer_while_triad_has_quorum(triad, watch):
    """A partly blocked etcd leader must keep its role as long as the triad still serves.

    With only the peer port blocked, servers renew their leases at the leader's client port.
    """
    triad.tertiary.filter_packets(f"tcp dport {ETCD_PORT + 1} drop")
    start_with_reachable_leader(triad)
    transfers = triad.count_leader_transfers()
    workload = ClientWorkload(triad)
    triad.move_etcd_leader(triad.tertiary)
    watch(workload).assert_served(MAX_GAP_S)
    assert triad.count_leader_transfers() == transfers


def test_etcd_leadership_stays_while_peers_are_frozen_or_restarting(triad):
    """A server without a quorum gives up etcd's leadership only if that can restore the quorum.

    Here the peers themselves are down, so a transfer would not help.
    """
    triad.start()
    triad.move_etcd_leader(triad.primary)
    peers = triad.secondary, triad.tertiary

    for peer in peers:
        peer.pause()  # Its etcd member keeps running.
    wait_for_quorum_loss(triad.primary)
    time.sleep(QUIET_PERIOD_S)

    for peer in peers:
        peer.power_off()
    time.sleep(QUIET_PERIOD_S)

    for peer in peers:
        peer.restart()
    triad.wait_for_states("master", "standby", "standby")
    assert triad.count_leader_transfers() == 0


def test_servers_without_peers_do_not_pass_leadership_around(triad):
    """Each server has a different etcd prefix, so no transfer could give it a quorum."""
    for server in triad.servers:
        server.command += ["--etcd-prefix", f"/{server.machine.name}"]
        server.restart()
    triad.move_etcd_leader(triad.primary)
    time.sleep(QUIET_PERIOD_S)
    assert triad.primary.status()["quorum"] is False
    assert triad.count_leader_transfers() == 0


def use_external_member(triad, server):
    """Configure an etcd member outside palserver, as an administrator would, and return it."""
    urls = ",".join(f"https://{host}:{ETCD_PORT}" for host in SERVER_HOSTS)
    server.command += ["--etcd", urls]
    directory = server.directory / "external"
    member = RestartableProcess(
        server.machine.command(ETCD, "--config-file", "etcd.yaml"), directory
    )
    config = server.machine.run(
        *(sys.executable, "-m", "palserver", "etcd-config"),
        *(f"--license={server.license_file}", f"--data-dir={directory / 'data'}"),
    )
    (directory / "etcd.yaml").write_text(config)
    triad.cleanup.callback(member.kill)
    return member


def test_external_etcd_keeps_its_unreachable_leader(triad):
    """palserver only transfers the leadership of etcd members that it manages."""
    triad.primary.filter_packets(f"{TO_ETCD_PORTS} drop")
    for server in triad.servers:
        use_external_member(triad, server).restart()
    # Start with a reachable etcd leader, then make the blocked primary's member the leader.
    triad.move_etcd_leader(triad.tertiary)
    triad.start()
    triad.move_etcd_leader(triad.primary)
    wait_for_quorum_loss(triad.primary)
    time.sleep(QUIET_PERIOD_S)
    assert triad.primary.is_etcd_leader()


def test_external_etcd_with_slow_leader_gets_only_advice(triad):
    members = [use_external_member(triad, server) for server in triad.servers]
    disk = use_slow_disk(triad, members[0])
    for member in members:
        member.restart()
    triad.start()
    triad.move_etcd_leader(triad.primary)
    ClientWorkload(triad)
    disk.delay_s = 0.4
    wait_for(lambda: "HEARTBEAT_INTERVAL" in triad.primary.warnings(), "the server gives advice")
    time.sleep(QUIET_PERIOD_S)
    assert not any("The disk of" in server.output for server in triad.servers)

"""``palserver run --with-etcd``: each server runs its own member, on its own loopback address."""

import os
import re
import shutil
import signal
import socket
import time

import pytest

from palserver.model.roles import ROLES
from tests.support.etcd.cluster import ETCD, ETCD_SEARCH_PATH
from tests.support.etcd.managed_triad import (
    ManagedEtcdTriad,
    running_etcd_pids,
    started_etcd_pids,
    wait_until_healthy,
)
from tests.support.etcd.migration import StandaloneToTriadMigration
from tests.support.etcd.triad import TRIAD_TIMEOUT_S, assert_grants_preserved
from tests.support.processes.children import wait_until
from tests.support.processes.scripts import quote_path
from tests.support.processes.servers import run_palserver
from tests.support.systems import needs_linux

pytestmark = needs_linux("several loopback addresses, and /proc")


@pytest.fixture
def triad(tmp_path):
    """A triad with managed etcd and five seats of F, not started yet."""
    with ManagedEtcdTriad(tmp_path) as triad:
        yield triad


def test_etcd_member_is_restarted_after_crash_and_exits_with_server(triad):
    triad.start()
    wait_until_healthy(triad)
    grant = triad.checkout().body
    primary, secondary, tertiary = triad.nodes

    # A server warns about its crashed etcd member, and restarts it.
    os.kill(started_etcd_pids(primary)[-1], signal.SIGKILL)
    wait_until(lambda: f"member on {primary.host} exited" in primary.warnings(), "the warning")
    wait_until(lambda: len(started_etcd_pids(primary)) == 2, "the member is started again")
    wait_until(lambda: "exited" not in primary.warnings(), "the warning clears")
    wait_until_healthy(triad)

    # A member exits when its server is killed.
    assert started_etcd_pids(secondary)[-1] in running_etcd_pids(secondary)
    secondary.kill()
    wait_until(lambda: not running_etcd_pids(secondary), "etcd exits with its server")
    assert triad.renews(grant["id"])

    # It also exits on a graceful stop, and the seat survives a restart of the whole triad.
    for node in primary, tertiary:
        node.stop()
        assert node.process.returncode == 0
        assert started_etcd_pids(node)[-1] not in running_etcd_pids(node)
    triad.start()
    assert_grants_preserved(triad, grant)


def test_idle_time_and_checkouts_do_not_fill_etcd_log(triad):
    """Otherwise, the cause of a failure is soon rotated away."""

    def count_lines():
        log = "".join((node.state_dir / "etcd.log").read_text() for node in triad.nodes)
        # A busy machine causes elections, and messages about slow requests, disks and heartbeats.
        return sum(not re.search("raft|too long|slow|trace", line) for line in log.splitlines())

    triad.start()
    wait_until_healthy(triad)
    before = count_lines()
    time.sleep(5)
    for _ in range(200):
        grant = triad.checkout()
        assert grant.status == 201
        triad.checkin(grant.body["id"])
    assert count_lines() - before <= 10


def test_wiped_and_replaced_servers_rejoin_etcd_automatically(triad):
    triad.start()
    wait_until_healthy(triad)
    grant = triad.checkout().body
    primary, secondary, tertiary = triad.nodes

    # A server that lost its disk removes its old etcd member, and joins as a new one.
    secondary.stop()
    shutil.rmtree(secondary.state_dir)
    triad.start(secondary)
    wait_until_healthy(triad)
    assert "Removed the member" in secondary.output

    # A new machine replaces the tertiary. SIGHUP makes the peers reread the license.
    tertiary.kill()
    triad.nodes[2] = new = triad.new_server(ROLES[2])
    triad.write_license()
    for node in primary, secondary:
        node.process.send_signal(signal.SIGHUP)
    triad.start(new)
    wait_until_healthy(triad)

    # The new members form a quorum without the primary.
    primary.kill()
    assert triad.renews(grant["id"])
    assert triad.checkout().status == 201


def test_new_server_joins_etcd_after_first_starting_in_isolation(triad):
    """Unable to reach its peers, as behind a firewall, it first creates its own etcd cluster."""
    triad.start()
    wait_until_healthy(triad)
    grant = triad.checkout().body
    primary, secondary, _ = triad.nodes
    for node in triad.nodes:
        node.stop()
    # While all servers are down, a replacement for the tertiary runs alone.
    triad.nodes[2] = new = triad.new_server(ROLES[2])
    triad.write_license()
    new.restart()
    wait_until(
        lambda: any(new.state_dir.glob("etcd/*/member/wal/*.wal")),
        "etcd creates its log",
        TRIAD_TIMEOUT_S,
    )
    new.stop()

    triad.start(new, primary, secondary)
    wait_until_healthy(triad)
    # The quorum now depends on the new member.
    primary.kill()
    assert triad.renews(grant["id"])


def test_server_reverted_to_snapshot_rejoins_etcd(triad):
    """etcd exits if its log is shorter than the leader remembers, so the server must repair it."""
    triad.start()
    wait_until_healthy(triad)
    primary, _, tertiary = triad.nodes
    tertiary.stop()
    # Take a snapshot of the tertiary, grant a seat, and then revert to the snapshot.
    snapshot = shutil.copytree(tertiary.state_dir, tertiary.directory / "snapshot")
    triad.start(tertiary)
    wait_until_healthy(triad)
    grant = triad.checkout().body

    tertiary.stop()
    shutil.rmtree(tertiary.state_dir)
    snapshot.rename(tertiary.state_dir)
    triad.start(tertiary)
    wait_until_healthy(triad)
    # The quorum now depends on the reverted member.
    primary.kill()
    assert triad.renews(grant["id"])


def test_standalone_server_keeps_grants_when_migrated_to_triad(triad):
    migration = StandaloneToTriadMigration(triad)
    migration.run_standalone()
    grant = migration.node.checkout().body
    migration.join_triad()
    wait_until(lambda: started_etcd_pids(migration.node), "etcd starts", TRIAD_TIMEOUT_S)
    triad.start(*migration.new_nodes)
    assert_grants_preserved(triad, grant)


def test_busy_port_missing_etcd_and_missing_certificate_are_rejected(triad, tmp_path):
    node = triad.primary
    # Everything after "python -m palserver run".
    flags = node.command[4:]

    def run_expecting_error(command, path=ETCD_SEARCH_PATH):
        result = run_palserver(command, *flags, env={"PATH": path})
        assert result.returncode == 2, result.stderr
        return result.stderr

    # The unmodified setup passes the check, which writes nothing.
    assert "Would serve" in run_palserver("check", *flags, env={"PATH": ETCD_SEARCH_PATH}).stdout
    assert not node.state_dir.exists()

    # Another process has etcd's peer port.
    with socket.create_server((node.host, triad.etcd_port + 1)):
        assert "different --etcd-port" in run_expecting_error("run")

    # The PATH has no etcd executable.
    assert "or on the PATH" in run_expecting_error("check", path=str(tmp_path))

    (node.directory / f"{node.host}-etcd.pem").unlink()
    assert "palserver etcd-certificates" in run_expecting_error("check")


def test_service_unit_contains_absolute_path_of_etcd(triad):
    """systemd's PATH differs from that of the administrator who installs the service."""
    unit = run_palserver(
        "service", *triad.primary.command[4:], env={"PATH": ETCD_SEARCH_PATH}
    ).stdout
    assert f" --with-etcd --etcd-program {ETCD} --etcd-port {triad.etcd_port}\n" in unit


def test_etcd_that_skips_minor_version_is_not_started(triad, tmp_path):
    """An etcd that is several minor versions ahead would crash the other two members."""
    triad.start()
    tertiary = triad.nodes[2]
    program = tmp_path / "etcd"
    tertiary.stop()
    # This wrapper runs the real etcd, but reports version 3.99.1.
    program.write_text(
        f'#!/bin/sh\n[ "$1" = --version ] && exec echo 3.99.1\nexec {quote_path(ETCD)} "$@"\n'
    )
    program.chmod(0o755)
    tertiary.command += ["--etcd-program", program]
    pids_before = started_etcd_pids(tertiary)
    tertiary.restart()
    cause = "3.99.1 is installed, but the other members run 3."
    wait_until(lambda: cause in tertiary.warnings(), "the version warning")
    assert started_etcd_pids(tertiary) == pids_before
    assert triad.checkout().status == 201

    # The server picks up a compatible etcd without a restart.
    program.write_text(f'#!/bin/sh\nexec {quote_path(ETCD)} "$@"\n')
    wait_until_healthy(triad)


def test_changed_heartbeat_warns_until_etcd_member_restarts(signed_triad):
    signed_triad.start()
    node = signed_triad.nodes[2]
    # Add the option to the first SERVER line.
    node.license_file.write_text(
        node.license_file.read_text().replace("KEY=", "HEARTBEAT_INTERVAL=4 KEY=", 1)
    )
    assert "etcd member needs a restart" in node.run_command("reread").stderr
    # Restarting the server restarts its etcd member.
    signed_triad.start(node)
    assert "etcd member needs a restart" not in node.warnings()

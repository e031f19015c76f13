"""``palserver run --with-etcd``: each server runs its own member, on its own loopback address."""

import os
import shutil
import signal
import socket

import pytest

from palserver.model.roles import ROLES
from tests.support.etcd.cluster import ETCD, ETCD_SEARCH_PATH
from tests.support.etcd.growth import TriadMigration
from tests.support.etcd.managed_triad import (
    ManagedEtcdTriad,
    running_etcd_pids,
    started_etcd_pids,
    wait_until_healthy,
)
from tests.support.etcd.triad import TRIAD_TIMEOUT_S, assert_grants_preserved
from tests.support.processes.children import wait_until
from tests.support.processes.servers import run_palserver
from tests.support.systems import needs_linux

pytestmark = needs_linux("several loopback addresses, and /proc")


@pytest.fixture
def triad(tmp_path):
    """Not started yet."""
    with ManagedEtcdTriad(tmp_path) as made:
        yield made


def test_a_member_is_started_again_and_ends_with_its_server(triad):
    """Whether the server is stopped or killed."""
    triad.start()
    wait_until_healthy(triad)
    grant = triad.checkout().body
    first, second, third = triad.nodes

    os.kill(started_etcd_pids(first)[-1], signal.SIGKILL)
    wait_until(lambda: f"member on {first.host} exited" in first.warnings(), "the warning")
    wait_until(lambda: len(started_etcd_pids(first)) == 2, "the member is started again")
    wait_until(lambda: "exited" not in first.warnings(), "the warning ends")
    wait_until_healthy(triad)

    assert started_etcd_pids(second)[-1] in running_etcd_pids(second)
    second.kill()
    wait_until(lambda: not running_etcd_pids(second), "the member of a killed server ends")
    assert triad.renews(grant["id"])

    for node in first, third:
        node.stop()
        assert node.process.returncode == 0
        assert started_etcd_pids(node)[-1] not in running_etcd_pids(node)
    triad.start()
    assert_grants_preserved(triad, grant)


def test_a_lost_disk_and_a_new_machine_need_no_other_command(triad):
    """Afterwards the new member counts: the triad survives another loss."""
    triad.start()
    wait_until_healthy(triad)
    grant = triad.checkout().body
    first, second, third = triad.nodes

    second.stop()
    shutil.rmtree(second.state_dir)
    triad.start(second)
    wait_until_healthy(triad)
    assert "Removed the member" in second.output

    third.kill()
    triad.nodes[2] = new = triad.new_server(ROLES[2])
    triad.write_license()
    for node in first, second:
        node.process.send_signal(signal.SIGHUP)
    triad.start(new)
    wait_until_healthy(triad)
    first.kill()
    assert triad.renews(grant["id"])
    assert triad.checkout().status == 201


def test_a_new_machine_that_first_reaches_nobody_joins_later(triad):
    """As behind a closed firewall: it begins a cluster of its own, and is restarted with that."""
    triad.start()
    wait_until_healthy(triad)
    grant = triad.checkout().body
    first, second, _ = triad.nodes
    for node in triad.nodes:
        node.stop()
    triad.nodes[2] = new = triad.new_server(ROLES[2])
    triad.write_license()
    new.restart()
    wait_until(
        lambda: any(new.state_dir.glob("etcd/*/member/wal/*.wal")), "it has begun", TRIAD_TIMEOUT_S
    )
    new.stop()
    triad.start(new, first, second)
    wait_until_healthy(triad)
    first.kill()
    assert triad.renews(grant["id"])


def test_a_machine_that_is_reset_to_a_snapshot_joins_again(triad):
    """etcd ends if its leader knows that the member has had more."""
    triad.start()
    wait_until_healthy(triad)
    first, _, third = triad.nodes
    third.stop()
    snapshot = shutil.copytree(third.state_dir, third.directory / "snapshot")
    triad.start(third)
    wait_until_healthy(triad)
    grant = triad.checkout().body
    third.stop()
    shutil.rmtree(third.state_dir)
    snapshot.rename(third.state_dir)
    triad.start(third)
    wait_until_healthy(triad)
    first.kill()
    assert triad.renews(grant["id"])


def test_one_server_grows_to_three(triad):
    """In the order of the guide. The old one brings its seats."""
    old = TriadMigration(triad)
    old.run_standalone()
    grant = old.node.checkout().body
    old.join_triad()
    wait_until(lambda: started_etcd_pids(old.node), "its member runs", TRIAD_TIMEOUT_S)
    triad.start(*old.new_nodes)
    assert_grants_preserved(triad, grant)


def test_slips_are_refused_before_anything_starts(triad, tmp_path):
    """A taken port, no program, no certificate."""
    node = triad.primary
    flags = node.command[4:]

    def refusal(command, path=ETCD_SEARCH_PATH):
        done = run_palserver(command, *flags, env={"PATH": path})
        assert done.returncode == 2, done.stderr
        return done.stderr

    assert "Would serve" in run_palserver("check", *flags, env={"PATH": ETCD_SEARCH_PATH}).stdout
    assert not node.state_dir.exists()
    with socket.create_server((node.host, triad.etcd_port + 1)):
        assert "different --etcd-port" in refusal("run")
    assert "or on the PATH" in refusal("check", path=str(tmp_path))
    (node.directory / f"{node.host}-etcd.pem").unlink()
    assert "palserver etcd-certificates" in refusal("check")


def test_a_service_gets_the_program_that_its_installer_has_found(triad):
    """systemd has another PATH."""
    unit = run_palserver(
        "service", *triad.primary.command[4:], env={"PATH": ETCD_SEARCH_PATH}
    ).stdout
    assert f" --with-etcd --etcd-program {ETCD} --etcd-port {triad.etcd_port}\n" in unit


def test_a_program_that_skips_a_minor_version_is_not_started(triad, tmp_path):
    """It would crash the other two. The right program is found without a restart."""
    triad.start()
    third, program = triad.nodes[2], tmp_path / "etcd"
    third.stop()
    program.write_text(f'#!/bin/sh\n[ "$1" = --version ] && exec echo 3.99.1\nexec {ETCD} "$@"\n')
    program.chmod(0o755)
    third.command += ["--etcd-program", program]
    started = started_etcd_pids(third)
    third.restart()
    cause = "3.99.1 is installed, but the other members run 3."
    wait_until(lambda: cause in third.warnings(), "the cause")
    assert started_etcd_pids(third) == started
    assert triad.checkout().status == 201
    program.write_text(f'#!/bin/sh\nexec {ETCD} "$@"\n')
    wait_until_healthy(triad)

"""A triad without a setting or a certificate for etcd: the keys in its license open etcd."""

import shutil
import socket
from dataclasses import replace

import pytest

from palclient import Client
from palclient.issuing import issue_license
from palserver.model.roles import ROLES
from tests.support.etcd.keyed_triad import (
    PUBLISHER_KEY,
    ServerKeyTriad,
    wait_for_warning,
)
from tests.support.etcd.managed_triad import started_etcd_pids, wait_until_healthy
from tests.support.etcd.triad import TRIAD_TIMEOUT_S, assert_grants_preserved
from tests.support.processes.children import wait_until
from tests.support.releases import release_source
from tests.support.systems import needs_linux

pytestmark = needs_linux("several loopback addresses, and /proc")


@pytest.fixture
def triad(tmp_path):
    """Not started yet."""
    with ServerKeyTriad(tmp_path) as made:
        yield made


def opens(triad, node, by):
    """Whether the key of one server opens the member of another."""
    return "header" in triad.call_etcd(node, "kv/range", caller=by, key="AA==")


def warns_of_a_member(node):
    """Whether a server reports a faulty or unreachable etcd member."""
    warnings = node.warnings()
    return "etcd member" in warnings or "Cannot reach etcd" in warnings


def test_a_dead_machine_is_replaced_by_a_license_alone(triad):
    """First the publisher leaves out the wrong machine, and the new one starts too early."""
    triad.start()
    wait_until_healthy(triad)
    first, second, dead = triad.nodes
    new = triad.new_server(ROLES[2])
    assert opens(triad, first, by=dead)
    assert not opens(triad, first, by=new)
    client = Client(
        triad.servername,
        publisher_keys=[PUBLISHER_KEY.public],
        reacquire="never",
        timeout=TRIAD_TIMEOUT_S,
    )
    with client, client.checkout("F", count=4) as lease:
        loan = triad.checkout(for_s=3600).body
        dead.kill()

        triad.write_license(first, dead, new, to=[first])
        for command in "check", "reread":
            refused = first.run_command(command)
            assert refused.returncode == 2
            assert f"{second.host} is running and would be locked out" in refused.stderr
            assert second.license_request.key in refused.stderr

        triad.nodes[2] = new
        triad.write_license()
        new.restart()
        wait_for_warning(new, f"member on {first.host} rejects {new.host}")
        done = second.run_command("reread")
        assert done.returncode == 0, done.stderr
        assert (
            f"no longer accepts the key for {dead.host}: {dead.license_request.key}" in done.stdout
        )
        assert f"new key for {new.host}: {new.license_request.key}" in done.stdout
        assert triad.checkout().problem == "seats-taken"
        wait_until_healthy(triad)
        assert [len(started_etcd_pids(each)) for each in (first, second)] == [2, 2]
        for node in first, second:
            assert opens(triad, node, by=new)
            assert not opens(triad, node, by=dead)
            wait_until(lambda n=node: not warns_of_a_member(n), "no warning", TRIAD_TIMEOUT_S)
            assert "restart" not in node.warnings()

        # The second server was never restarted, and now needs the new member.
        first.kill()
        assert triad.renews(lease.grant.id)
        assert_grants_preserved(triad, loan)
        assert triad.checkout().problem == "seats-taken"


def test_the_key_of_a_running_server_is_dropped_only_by_force(triad):
    """The machine is rebuilt under its name, and afterwards all three set up etcd anew."""
    triad.start()
    wait_until_healthy(triad)
    grant = triad.checkout().body
    first, second, third = triad.nodes
    (third.directory / "server.pem").unlink()
    triad.run_init(third)
    triad.write_license(to=[first, second])
    assert "would be locked out" in first.run_command("reread").stderr
    assert len(started_etcd_pids(first)) == 1
    first.run_command("reread", "--force")  # it fails at the third, whose files do not fit
    wait_for_warning(third, f"rejects {third.host}")
    wait_for_warning(first, f"member on {third.host} uses a key that does not match")
    triad.write_license()
    triad.start(third)
    wait_until_healthy(triad)

    triad.close()
    for node in triad.nodes:
        shutil.rmtree(node.state_dir / "etcd")
    triad.start()
    assert_grants_preserved(triad, grant)


def test_one_server_grows_with_a_license_and_a_restart(triad):
    old, *new = triad.nodes
    # With the host ID of the others it would need the lock that one of them has.
    alone = replace(old.license_request, hostid=f"HOSTNAME={socket.gethostname()}")
    text = issue_license(
        PUBLISHER_KEY, vendor=triad.vendor, servers=[alone], features=triad.features
    )
    old.license_file.write_text(text)
    triad.start(old)
    loan = triad.checkout(for_s=3600).body
    triad.write_license()
    assert "then restart the server" in old.run_command("reread").stderr
    old.stop()
    old.restart()
    wait_until(lambda: started_etcd_pids(old), "its member runs", TRIAD_TIMEOUT_S)
    triad.start(*new)
    assert_grants_preserved(triad, loan)


def test_a_server_without_the_files_of_its_peers_says_so(triad):
    """One peer runs 0.4.0. With the files, the server joins."""
    first, second, third = triad.nodes
    triad.install_certificates(first, second)
    first.environment["PYTHONPATH"] = str(release_source("a2207699").directory)
    first.command.append("--with-etcd")
    triad.start(first, second)
    assert first.status()["software"] == "palserver/0.4.0"
    third.restart()
    wait_for_warning(third, f"{third.host} is missing the etcd certificate files that {first.host}")
    wait_for_warning(second, f"{third.host} is missing the etcd certificate files")
    triad.install_certificates(third)
    assert "started without them" in third.run_command("reread").stderr
    triad.start(third)
    wait_until_healthy(triad)
    for path in third.directory.glob("*etcd*.pem"):
        path.unlink()
    assert "Restore the files" in third.run_command("reread").stderr

"""A license with other SERVER lines and a restart, where the guides say reread or stop first."""

import shutil

import pytest

from palclient import Client
from tests.support.etcd.cluster import ETCD_SEARCH_PATH
from tests.support.etcd.growth import wait_for_logged_warning
from tests.support.etcd.managed_triad import ManagedEtcdTriad, wait_until_healthy
from tests.support.etcd.triad import TRIAD_TIMEOUT_S, assert_grants_preserved
from tests.support.processes.children import wait_until
from tests.support.processes.released_servers import SERVER_PROGRAM, run_installed_palserver
from tests.support.releases import CURRENT_SOURCE, release_source
from tests.support.systems import needs_linux

pytestmark = needs_linux("several loopback addresses")

HOLDS = "this server is not accepting checkouts"
WAITS = "The triad is suspended"


@pytest.fixture
def triad(tmp_path):
    """Not started yet. Each machine runs its own member of etcd."""
    with ManagedEtcdTriad(tmp_path, program=SERVER_PROGRAM) as made:
        run_with(CURRENT_SOURCE, *made.nodes)
        yield made


def run_with(source, *nodes):
    """Give machines this version of palserver, from their next start on."""
    for node in nodes:
        node.environment = {
            "PATH": ETCD_SEARCH_PATH,
            "PYTHONPATH": str(source.directory),
            "AHEAD_S": "0",
        }


def license_alone(triad, node):
    """Give a machine a license for one server. Returns what puts the earlier one back."""
    command, text = node.command, node.license_file.read_text()
    # A license runs once for each host ID, so each server needs a host ID of its own.
    lines = [f"SERVER {node.host} INTERNET={node.host} {node.port}", f"VENDOR {triad.vendor}"]
    feature = f"FEATURE F {triad.vendor} 1.0 permanent 5 BORROW SIGN=0123ABCD"
    node.license_file.write_text("\n".join([*lines, feature, ""]))
    node.command = command[: command.index("--node")]

    def undo():
        node.command = command
        node.license_file.write_text(text)

    return undo


def check(node):
    """Return the exit code and the errors of ``palserver check``."""
    done = run_installed_palserver(
        node, "check", "--license", node.license_file, "--state-dir", node.state_dir
    )
    return done.returncode, done.stderr


def assert_holds_back(node):
    """It says why in the status and the log, to a client, and in the console."""
    wait_for_logged_warning(node, HOLDS)
    refused = node.checkout()
    assert refused.status == 503
    assert HOLDS in refused.body["detail"]
    assert HOLDS in node.request("GET", "/", headers={"Accept": "text/html"}).body


def wait_until_master(node):
    """Wait until a single server serves."""
    wait_until(lambda: node.try_status().get("state") == "master", "it serves", TRIAD_TIMEOUT_S)


def test_a_license_for_one_on_the_primary_of_a_triad_of_0_5_0(triad):
    """The state folder and the partners are of that release. The way back loses nothing."""
    first, second, third = triad.nodes
    run_with(release_source("4c794396"), *triad.nodes)
    triad.start()
    wait_until_healthy(triad)
    returned, kept = triad.checkout().body, triad.checkout().body
    first.stop()
    run_with(CURRENT_SOURCE, first)
    undo = license_alone(triad, first)
    wait_until_master(second)
    code, said = check(first)
    assert code == 2
    assert HOLDS in said
    for _ in range(2):
        first.restart()
        wait_until(lambda: HOLDS in first.warnings(), "it holds back", TRIAD_TIMEOUT_S)
        assert_holds_back(first)
    names = ",".join(f"{node.port}@{node.host}" for node in triad.nodes)
    with Client(names, timeout=TRIAD_TIMEOUT_S) as client, client.checkout("F", count=3):
        assert second.pool()["in_use"] == 5
    assert "granted twice" not in third.warnings()

    second.checkin(returned["id"])
    undo()
    triad.start(first)
    assert triad.renews(kept["id"]) is True
    assert triad.pool()["in_use"] == 1


def test_a_shrink_in_the_wrong_order_and_partners_that_come_back(triad):
    """The single server follows without a restart, and with a term that clients accept."""
    first, second, third = triad.nodes
    triad.start()
    wait_until_healthy(triad)
    grant = triad.checkout().body
    license_alone(triad, first)
    first.restart()
    assert_holds_back(first)
    wait_until_master(second)
    assert check(first)[0] == 2
    wait_for_logged_warning(
        second, f"{first.port}@{first.host} is running with a different license"
    )
    term = second.status()["term"]
    third.stop()
    wait_until_master(first)
    assert first.status()["term"] > term
    assert first.renews(grant["id"]) is True
    wait_for_logged_warning(first, f"{second.port}@{second.host} previously served the same seats")

    third.restart()
    wait_for_logged_warning(second, WAITS)
    code, said = check(second)
    assert code == 2
    assert WAITS in said
    for node in second, third:
        node.pause()
    first.restart()
    wait_until_master(first)
    assert first.renews(grant["id"]) is True
    assert check(first)[0] == 0
    assert first.warnings() == ""


@pytest.mark.parametrize("line, case", [(1, "empty"), (2, "today"), (0, "old")])
def test_partners_that_come_back_wait_for_the_server_that_serves_alone(triad, line, case):
    """Also through its restart. With the right license it brings its seats and its loan."""
    lone = triad.nodes[line]
    partners = [node for node in triad.nodes if node is not lone]
    triad.start()
    wait_until_healthy(triad)
    for node in triad.nodes:
        node.stop()
    undo = license_alone(triad, lone)
    if case == "old":
        run_with(release_source("3781744a"), lone)  # 0.6.0, which writes no waits.json
    elif case == "empty":
        shutil.rmtree(lone.state_dir)
    lone.restart()
    wait_until_master(lone)
    grants = lone.checkout().body, lone.checkout(count=2, for_s=3600).body
    for node in partners:
        node.restart()
    for node in partners:
        wait_for_logged_warning(node, WAITS)
        wait_until(
            lambda node=node: node.try_status().get("quorum"), "two servers run", TRIAD_TIMEOUT_S
        )
    # On a loaded machine, the restart can take longer than the partners wait for a silent server.
    for node in partners:
        node.pause()
    lone.stop()
    lone.restart()
    wait_until_master(lone)
    for node in partners:
        node.resume()
    for node in partners:
        wait_until(
            lambda node=node: node.try_status().get("quorum"), "two servers run", TRIAD_TIMEOUT_S
        )
    refused = partners[0].checkout(headers={"Prefer": "wait=9"})
    assert refused.status == 503
    assert WAITS in refused.body["detail"]
    names = ",".join(f"{node.port}@{node.host}" for node in triad.nodes)
    with Client(names, timeout=TRIAD_TIMEOUT_S) as client, client.checkout("F", count=2):
        assert lone.pool()["in_use"] == 5

    lone.stop()
    run_with(CURRENT_SOURCE, lone)
    undo()
    triad.start(lone)
    assert triad.renews(grants[0]["id"]) is True
    assert triad.pool()["in_use"] == 3


def test_a_former_master_ignores_its_stale_key_when_its_partners_return(triad):
    """It could not delete the key, because etcd had lost its quorum."""
    triad.start()
    wait_until_healthy(triad)
    single = triad.wait_for_master()
    partners = [node for node in triad.nodes if node is not single]
    for node in *partners, single:
        node.stop()
    license_alone(triad, single)
    single.restart()
    wait_until_master(single)
    assert single.checkout(for_s=3600).status == 201
    for node in partners:
        node.restart()
    for node in partners:
        wait_for_logged_warning(node, WAITS)
    assert HOLDS not in single.output
    wait_until_master(single)
    assert [single.checkout(count=count).status for count in (4, 1)] == [201, 409]
    assert [node.checkout().status for node in partners] == [503, 503]


def test_a_moved_server_waits_for_the_old_machine_only_once(triad):
    """Its state folder is a copy."""
    old, new, _ = triad.nodes
    for node in old, new:
        license_alone(triad, node)
    old.restart()
    wait_until_master(old)
    grant = old.checkout().body
    old.stop()
    shutil.copytree(old.state_dir, new.state_dir)
    old.restart()
    wait_until_master(old)
    new.restart()
    assert_holds_back(new)
    assert "redirect --to" in new.warnings()
    old.stop()
    wait_until_master(new)
    assert new.renews(grant["id"])

    for node in old, new:
        node.restart()
        wait_for_logged_warning(new, f"also served by {old.port}@{old.host}")
        wait_until_master(new)
        assert new.renews(grant["id"])
    assert check(new)[0] == 0
    assert new.pool()["in_use"] == 1


def test_a_new_primary_replaces_a_dead_one_by_restarts(triad):
    """The two that stay warn of the new name, and do not wait for each other."""
    dead, second, third = triad.nodes
    triad.start()
    wait_until_healthy(triad)
    grant = triad.checkout().body
    dead.kill()
    triad.nodes[0] = new = triad.new_server("primary")
    run_with(CURRENT_SOURCE, new)
    triad.write_license()
    warning = f"{new.port}@{new.host} is a new address for the primary"
    done = run_installed_palserver(second, "check", "--state-dir", second.state_dir)
    assert done.returncode == 0
    assert warning in done.stderr
    for node in third, second:
        triad.start(node)
        wait_for_logged_warning(node, warning)
    triad.start(new)
    assert_grants_preserved(triad, grant)

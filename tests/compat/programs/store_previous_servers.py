"""Store a release's records of previous servers, and its ``has_vote`` field in etcd.

Run it once: ``python -m tests.compat.programs.store_previous_servers COMMIT``.
"""

import json
import shutil
import sys
import tempfile
from pathlib import Path

from tests.support.etcd.cluster import free_port
from tests.support.etcd.triad import TRIAD_TIMEOUT_S
from tests.support.processes.children import wait_until
from tests.support.processes.released_servers import (
    ReleasedServerProcess,
    read_etcd_keys,
    run_admin_command,
    versioned_triad,
)
from tests.support.releases import STORED_FIXTURES_DIR, source_to_record

source = source_to_record(sys.argv[1])
fixture_dir = STORED_FIXTURES_DIR / sys.argv[1] / "former"


def start_waiting(node):
    """Restart a server, and wait until it reports that a previous server is still running."""
    node.restart()
    wait_until(lambda: "still serves" in node.warnings(), "it waits", TRIAD_TIMEOUT_S)


def start_serving(node):
    """Restart a server, and wait until it is master and ``served.json`` has its address."""
    node.restart()

    def is_serving():
        path = node.state_dir / "served.json"
        saved_address = path.exists() and json.loads(path.read_text())["last"]["served"]["servers"]
        return (
            saved_address == f"{node.port}@{node.host}"
            and node.try_status().get("state") == "master"
        )

    wait_until(is_serving, "it serves", TRIAD_TIMEOUT_S)


def store_server_state(name, node, statuses):
    """Stop a server, and store its files together with the statuses of its previous servers."""
    node.stop()
    directory = fixture_dir / name
    (directory / "state").mkdir(parents=True)
    shutil.copy(node.license_file, directory)
    (directory / "statuses.json").write_text(json.dumps(statuses))
    for file in "served.json", "servers.json", "waits.json":
        if (path := node.state_dir / file).exists():
            text = path.read_text().replace(str(node.directory.parent), "/FOLDER")
            (directory / "state" / file).write_text(text)
    if (node.state_dir / "triad.db").exists():
        shutil.copy(node.state_dir / "triad.db", directory / "state")


def store_moved_server(temp_dir):
    """Move a server to a new address, and store its state at each stage of the move."""
    with (
        ReleasedServerProcess(temp_dir / "old", source) as old,
        ReleasedServerProcess(temp_dir / "new", source) as new,
    ):
        # Copy the old server's state to the new address.
        start_serving(old)
        old.stop()
        shutil.copytree(old.state_dir, new.state_dir)

        # While the old server still runs, the new one waits, so that no seat is granted twice.
        statuses = [old.start().status()]
        start_waiting(new)
        store_server_state("moved-waiting", new, statuses)

        # Once the old server has stopped, the new one serves.
        old.stop()
        start_serving(new)
        assert new.checkout(feature="G").status == 201
        store_server_state("moved-served", new, statuses)

        # The administrator confirms that both servers are meant to run.
        statuses = [old.start().status()]
        new.start()
        wait_until(lambda: "granted twice" in new.warnings(), "it warns", TRIAD_TIMEOUT_S)
        run_admin_command(new, "reread", "--force")
        store_server_state("moved-dismissed", new, statuses)


def store_server_info(triad, *, has_vote):
    """Store the server info that the primary publishes in etcd, once it has loaded the seats."""
    key = f"live/servers/{triad.primary.port}@{triad.primary.host}"

    def is_stored():
        value, _ = read_etcd_keys(triad)[0].get(key, (b"{}", False))
        (fixture_dir / f"has-vote-{str(has_vote).lower()}.json").write_bytes(value)
        return json.loads(value).get("is_ready") and json.loads(value)["has_vote"] is has_vote

    wait_until(is_stored, "the primary is ready", TRIAD_TIMEOUT_S)


def store_shrunk_triad(temp_dir):
    """Turn a triad's primary into a single server, and save fixtures for upgrade tests on the way.

    They are the primary's published server info with and without a voting etcd member, then the
    single server's state while it waits for its previous peers to stop, and once it serves.
    """
    with versioned_triad(temp_dir, source) as triad:
        primary, *peers = triad.nodes
        triad.write_license("PRIMARY_IS_MASTER")
        # Give the primary its own address, as if it ran on a separate machine.
        primary.host = "127.0.0.2"
        for node in triad.nodes:
            node.license_file.write_text(
                node.license_file.read_text().replace("127.0.0.1", primary.host, 1)
            )
        triad.start()
        store_server_info(triad, has_vote=True)
        primary.stop()

        # Add an unreachable etcd member at the primary's address, so that it has no vote.
        primary.command[primary.command.index("--etcd") + 1] += (
            f",http://{primary.host}:{free_port()}"
        )
        primary.restart()
        store_server_info(triad, has_vote=False)

        # The other two servers continue without the primary.
        primary.stop()
        triad.wait_until_serving()
        statuses = [node.status() for node in peers]

        # Restart the primary as a single server, without the triad's flags. Use another host ID,
        # because only one server may run a license for each.
        single_header = f"SERVER {primary.host} INTERNET={primary.host} {primary.port}\nVENDOR"
        primary.license_file.write_text(
            single_header + primary.license_file.read_text().partition("VENDOR")[2]
        )
        primary.command = primary.command[: primary.command.index("--node")]
        start_waiting(primary)
        # This writes served.json, although the server continues to wait.
        run_admin_command(primary, "reread", "--force")
        store_server_state("shrunk-waiting", primary, statuses)

        for node in peers:
            node.stop()
        start_serving(primary)
        store_server_state("shrunk-served", primary, statuses)


for store_scenario in store_moved_server, store_shrunk_triad:
    with tempfile.TemporaryDirectory() as temp_dir:
        store_scenario(Path(temp_dir))

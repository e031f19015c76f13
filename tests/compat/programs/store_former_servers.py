"""Let a release store what it knows of former servers, and its ``has_vote`` in etcd.

Run it once: ``python -m tests.compat.programs.store_former_servers COMMIT``.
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
    VersionedServer,
    read_etcd_keys,
    run_admin_command,
    versioned_triad,
)
from tests.support.releases import STORED_FIXTURES_DIR, release_source

source = release_source(sys.argv[1])
target = STORED_FIXTURES_DIR / sys.argv[1] / "former"


def start_waiting(node):
    node.restart()
    wait_until(lambda: "still serves" in node.warnings(), "it waits", TRIAD_TIMEOUT_S)


def start_serving(node):
    node.restart()

    def has_noted_its_lines():
        path = node.state_dir / "served.json"
        last = path.exists() and json.loads(path.read_text())["last"]["served"]["servers"]
        return last == f"{node.port}@{node.host}" and node.try_status().get("state") == "master"

    wait_until(has_noted_its_lines, "it serves", TRIAD_TIMEOUT_S)


def store(name, node, statuses):
    """Stop a server, and store its files together with the statuses of its former servers."""
    node.stop()
    folder = target / name
    (folder / "state").mkdir(parents=True)
    shutil.copy(node.license_file, folder)
    (folder / "statuses.json").write_text(json.dumps(statuses))
    for file in "served.json", "servers.json", "waits.json":
        text = (node.state_dir / file).read_text().replace(str(node.directory.parent), "/FOLDER")
        (folder / "state" / file).write_text(text)
    if (node.state_dir / "triad.db").exists():
        shutil.copy(node.state_dir / "triad.db", folder / "state")


def move(scratch):
    with (
        VersionedServer(scratch / "old", source) as old,
        VersionedServer(scratch / "new", source) as new,
    ):
        start_serving(old)
        old.stop()
        shutil.copytree(old.state_dir, new.state_dir)
        statuses = [old.start().status()]
        start_waiting(new)
        store("moved-waiting", new, statuses)
        old.stop()
        start_serving(new)
        assert new.checkout(feature="G").status == 201
        store("moved-served", new, statuses)

        # The administrator confirms that both servers are meant to run.
        statuses = [old.start().status()]
        new.start()
        wait_until(lambda: "granted twice" in new.warnings(), "it warns", TRIAD_TIMEOUT_S)
        run_admin_command(new, "reread", "--force")
        store("moved-dismissed", new, statuses)


def store_presence(triad, *, has_vote):
    """Store what the primary tells the others, once it has loaded the seats."""
    key = f"live/servers/{triad.primary.port}@{triad.primary.host}"

    def is_stored():
        value, _ = read_etcd_keys(triad)[0].get(key, (b"{}", False))
        (target / f"has-vote-{str(has_vote).lower()}.json").write_bytes(value)
        return json.loads(value).get("is_ready") and json.loads(value)["has_vote"] is has_vote

    wait_until(is_stored, "the primary is ready", TRIAD_TIMEOUT_S)


def shrink(scratch):
    with versioned_triad(scratch, source) as triad:
        first, *partners = triad.nodes
        triad.write_license("PRIMARY_IS_MASTER")
        first.host = "127.0.0.2"
        for node in triad.nodes:
            node.license_file.write_text(
                node.license_file.read_text().replace("127.0.0.1", first.host, 1)
            )
        triad.start()
        store_presence(triad, has_vote=True)
        first.stop()
        # The etcd member on its own machine is down.
        first.command[first.command.index("--etcd") + 1] += f",http://{first.host}:{free_port()}"
        first.restart()
        store_presence(triad, has_vote=False)
        first.stop()
        triad.wait_until_serving()
        statuses = [node.status() for node in partners]

        # A license runs only once for each host ID.
        own = f"SERVER {first.host} INTERNET={first.host} {first.port}\nVENDOR"
        first.license_file.write_text(own + first.license_file.read_text().partition("VENDOR")[2])
        first.command = first.command[: first.command.index("--node")]
        start_waiting(first)
        # This writes served.json, although the server continues to wait.
        run_admin_command(first, "reread", "--force")
        store("shrunk-waiting", first, statuses)
        for node in partners:
            node.stop()
        start_serving(first)
        store("shrunk-served", first, statuses)


for procedure in move, shrink:
    with tempfile.TemporaryDirectory() as scratch:
        procedure(Path(scratch))

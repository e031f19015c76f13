"""Store what a release's triad writes to etcd while it relays, and the switches that disable this.

Run it once, after ``store.py``: ``python -m tests.compat.programs.store_relay COMMIT``.
"""

import json
import sys
import tempfile
from pathlib import Path

from tests.support.etcd.cluster import EtcdCluster
from tests.support.etcd.relay_triad import RelayRequester, RelayTriad, read_etcd_writes
from tests.support.processes.children import wait_until
from tests.support.processes.released_servers import install_version, run_installed_palserver
from tests.support.releases import STORED_FIXTURES_DIR, release_source

source = release_source(sys.argv[1])
fixture_dir = STORED_FIXTURES_DIR / sys.argv[1] / "relay"


def store_batches(triad):
    """Store each batch of an application's session, with its messages as the release reads them."""
    triad.run_relayed_application(source, triad.secondary)
    batches = [
        {"key": key.removeprefix(f"/palserver/{triad.vendor}/"), "hex": value.hex()}
        for key, value in read_etcd_writes(triad.etcd)
        if "/relay/" in key and value
    ]
    for batch in batches:
        batch["messages"] = json.loads(source.run("relay_batch", batch["hex"]))
    (fixture_dir / "batches.json").write_text(json.dumps(batches, indent=1) + "\n")


def store_server_info(triad):
    """Store the candidates' records, once the master counts relayed machines as stranded."""
    records = {}

    def has_stranded_machines():
        for number in range(5):
            RelayRequester(triad.secondary).checkout(host=f"pc{number}", count=2)
        for key, value in read_etcd_writes(triad.etcd):
            if "/live/servers/" in key and value:
                records[json.loads(value)["name"]] = value
        return json.loads(records[triad.primary.servername])["relayed_stranded"]

    wait_until(has_stranded_machines, "the master reports stranded machines")
    for node in (triad.primary, triad.secondary):
        (fixture_dir / f"{node.role}.json").write_bytes(records[node.servername])


def store_services(node):
    """Store the services that have both switches as flags."""
    flags = "--config", node.ini, "--no-relay", "--no-step-aside"
    unit = run_installed_palserver(node, "service", "--user=palserver", *flags).stdout
    command = source.run("windows_service", *flags)
    for name, text in {"palserver.service": unit, "windows-service.txt": command}.items():
        portable = text.replace(sys.executable, "PYTHON").replace(str(node.directory), "/FOLDER")
        (fixture_dir / name).write_text(portable)


fixture_dir.mkdir()
with (
    tempfile.TemporaryDirectory() as temp_dir,
    EtcdCluster(Path(temp_dir), size=1) as etcd,
    RelayTriad(Path(temp_dir), etcd) as triad,
):
    install_version(source, *triad.nodes)
    triad.reset()
    store_batches(triad)
    store_server_info(triad)
    store_services(triad.primary)

"""Store the files of a release's triad that authenticates to managed etcd with server keys.

Run it once, after ``store.py``: ``python -m tests.compat.programs.store_keyed_triad COMMIT``. The
stored private keys are generated for this fixture only.
"""

import json
import shutil
import sys
import tempfile
from pathlib import Path

from tests.support.etcd.cluster import ETCD, ETCD_SEARCH_PATH, to_base64
from tests.support.etcd.keyed_triad import KeyAuthenticatedTriad
from tests.support.etcd.managed_triad import wait_until_healthy
from tests.support.etcd.triad import TRIAD_TIMEOUT_S
from tests.support.processes.children import wait_until
from tests.support.processes.released_servers import install_version, run_installed_palserver
from tests.support.releases import STORED_FIXTURES_DIR, release_source

source = release_source(sys.argv[1])
fixture_dir = STORED_FIXTURES_DIR / sys.argv[1] / "keyed"


def store_checkpoints(triad, node, server_dir):
    """Store ``checkpoints.json``, and etcd's response for the same keys at the same revision."""
    (member_dir,) = node.state_dir.glob("etcd/*/member")
    path = member_dir.with_name("checkpoints.json")

    def has_all_checkpoints():
        return path.exists() and len(json.loads(path.read_text())["checkpoints"]) == 3

    wait_until(has_all_checkpoints, "each server has written a checkpoint", TRIAD_TIMEOUT_S)
    shutil.copy(path, server_dir)
    saved = json.loads((server_dir / path.name).read_text())
    response = triad.call_etcd(
        node,
        "kv/range",
        key=to_base64(saved["prefix"] + "checkpoints/"),
        range_end=to_base64(saved["prefix"] + "checkpoints0"),
        revision=saved["revision"],
    )
    (fixture_dir / "etcd-checkpoints.json").write_text(json.dumps(response, indent=1) + "\n")


fixture_dir.mkdir()
with tempfile.TemporaryDirectory() as temp_dir, KeyAuthenticatedTriad(Path(temp_dir)) as triad:
    for number, node in enumerate(triad.nodes, 1):
        install_version(source, node)
        # The server must find etcd, and must not import the packages in the working directory.
        node.environment |= {"PATH": ETCD_SEARCH_PATH, "PYTHONSAFEPATH": "1"}
        init_dir = node.directory / "new"
        name = f"lic{number}"
        assert (
            run_installed_palserver(
                node, "init", init_dir, f"--name={name}", "--port=27001"
            ).returncode
            == 0
        )
        (server_dir := fixture_dir / name).mkdir()
        shutil.copy(init_dir / "server.pem", server_dir)
        shutil.copy(init_dir / "server.pem", node.directory)
        triad.run_init(node)
        request = (init_dir / f"request-{name}.json").read_text()
        (server_dir / f"request-{name}.json").write_text(
            request.replace(node.license_request.hostid, "0a" * 6)
        )
    triad.write_license()
    triad.start()
    wait_until_healthy(triad)
    for name in ("etcd.json", "etcd/anchors.pem", "etcd/member.pem"):
        shutil.copy(node.state_dir / name, server_dir)
    store_checkpoints(triad, node, server_dir)
    flags = "--config", node.ini
    for name, text in (
        (
            "palserver.service",
            run_installed_palserver(node, "service", "--user=palserver", *flags).stdout,
        ),
        ("windows-service.txt", source.run("windows_service", *flags)),
    ):
        portable_text = text.replace(sys.executable, "PYTHON").replace(
            str(node.directory), "/FOLDER"
        )
        (server_dir / name).write_text(portable_text.replace(ETCD, "ETCD"))

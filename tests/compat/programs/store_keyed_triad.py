"""Let a release store a triad that has no setting and no certificate file for etcd.

Run it once, after ``store.py``: ``python -m tests.compat.programs.store_keyed_triad COMMIT``.
The private keys that it stores are made for this triad alone.
"""

import json
import shutil
import sys
import tempfile
from pathlib import Path

from tests.support.etcd.cluster import ETCD, to_base64
from tests.support.etcd.keyed_triad import ServerKeyTriad
from tests.support.etcd.managed_triad import wait_until_healthy
from tests.support.etcd.triad import TRIAD_TIMEOUT_S
from tests.support.processes.children import wait_until
from tests.support.processes.released_servers import install_version, run_installed_palserver
from tests.support.releases import STORED_FIXTURES_DIR, release_source

source, target = release_source(sys.argv[1]), STORED_FIXTURES_DIR / sys.argv[1] / "keyed"


def store_checkpoints(triad, node, folder):
    """Store ``checkpoints.json``, and etcd's response for the same keys at the same revision."""
    (member_dir,) = node.state_dir.glob("etcd/*/member")
    path = member_dir.with_name("checkpoints.json")

    def has_all_checkpoints():
        return path.exists() and len(json.loads(path.read_text())["checkpoints"]) == 3

    wait_until(has_all_checkpoints, "each server has written a checkpoint", TRIAD_TIMEOUT_S)
    shutil.copy(path, folder)
    saved = json.loads((folder / path.name).read_text())
    response = triad.call_etcd(
        node,
        "kv/range",
        key=to_base64(saved["prefix"] + "checkpoints/"),
        range_end=to_base64(saved["prefix"] + "checkpoints0"),
        revision=saved["revision"],
    )
    (target / "etcd-checkpoints.json").write_text(json.dumps(response, indent=1) + "\n")


target.mkdir()
with tempfile.TemporaryDirectory() as scratch, ServerKeyTriad(Path(scratch)) as triad:
    for number, node in enumerate(triad.nodes, 1):
        install_version(source, node)
        made, name = node.directory / "new", f"lic{number}"
        assert (
            run_installed_palserver(node, "init", made, f"--name={name}", "--port=27001").returncode
            == 0
        )
        (folder := target / name).mkdir()
        shutil.copy(made / "server.pem", folder)
        shutil.copy(made / "server.pem", node.directory)
        triad.run_init(node)
        request = (made / f"request-{name}.json").read_text()
        (folder / f"request-{name}.json").write_text(
            request.replace(node.license_request.hostid, "0a" * 6)
        )
    triad.write_license()
    triad.start()
    wait_until_healthy(triad)
    for name in ("etcd.json", "etcd/anchors.pem", "etcd/member.pem"):
        shutil.copy(node.state_dir / name, folder)
    store_checkpoints(triad, node, folder)
    flags = "--config", node.ini
    for name, text in (
        (
            "palserver.service",
            run_installed_palserver(node, "service", "--user=palserver", *flags).stdout,
        ),
        ("windows-service.txt", source.run("windows_service", *flags)),
    ):
        neutral = text.replace(sys.executable, "PYTHON").replace(str(node.directory), "/FOLDER")
        (folder / name).write_text(neutral.replace(ETCD, "ETCD"))

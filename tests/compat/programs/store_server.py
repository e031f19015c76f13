"""Let a release with palserver write one small file of each of its formats into ``stored``.

Run it once, after ``store.py``: ``python -m tests.compat.programs.store_server COMMIT``.
"""

import json
import shutil
import sys
import tempfile
import time
from pathlib import Path

from tests.support.processes.released_servers import (
    VersionedServer,
    create_sample_records,
    read_etcd_keys,
    run_admin_command,
    run_installed_palserver,
    set_password,
    versioned_triad,
)
from tests.support.releases import STORED_FIXTURES_DIR, release_source

source, target = release_source(sys.argv[1]), STORED_FIXTURES_DIR / sys.argv[1] / "server"

UNIT_FLAGS = (
    "--license /FOLDER/license.dat --options /FOLDER/a.opt --state-dir /FOLDER/state --ttl 77"
    " --listen 127.0.0.1 --trusted-proxy 192.0.2.0/24 --alias lic.example"
)
OTHER_FLAGS = (
    " --server-key /a.pem --tls-cert /b.pem --tls-key /c.pem --node secondary --etcd https://a:2379"
    " --etcd-prefix /p --etcd-ca /d.pem --etcd-cert /e.pem --etcd-key /f.pem --etcd-login /g"
    " --access-keys /h.txt"
)


def save(name, value):
    """Write a file of JSON."""
    (target / name).write_text(json.dumps(value, indent=1) + "\n")


def copy_state(node, name):
    """Copy a state folder, without its logs and locks."""
    others = shutil.ignore_patterns("*.log", "lock", "admin.json", "*-shm")
    shutil.copytree(node.state_dir, target / name, ignore=others)
    served = target / name / "licenses.json"
    served.write_text(served.read_text().replace(str(node.directory), "/FOLDER"))


def request(folder):
    """What ``init`` writes, with a made-up host ID, and a file of access keys."""
    run_installed_palserver(
        VersionedServer(folder, source), "init", ".", "--name=lic1", "--port=27001"
    )
    save("request.json", json.loads((folder / "request.json").read_text()) | {"hostid": "0a" * 6})
    keys = b"\xef\xbb\xbf# design office\r\n0123456789abcdef\r\n\r\n  ;second+key/of=16,signs\r\n"
    (target / "access-keys.txt").write_bytes(keys)


def single(folder):
    """The files of the state folder, and the services."""
    with VersionedServer(folder, source, "--ttl=600") as server:
        (folder / f"{server.vendor}.opt").write_text("EXCLUDE F USER nobody\n")
        facts = create_sample_records(server.start())
        set_password(server)
        server.stop()
        report = json.loads(run_admin_command(server, "report", "--json"))
        facts["events"] = json.loads(run_admin_command(server, "events", "--json"))
        copy_state(server, "single")
        save("single.json", {"wall_s": time.time(), "report": report, **facts})
        unit = run_installed_palserver(
            server, "service", "--user", "palserver", *UNIT_FLAGS.split()
        ).stdout
        (target / "palserver.service").write_text(unit.replace(sys.executable, "PYTHON"))
    command = source.run("windows_service", *(UNIT_FLAGS + OTHER_FLAGS).split())
    (target / "windows-service.txt").write_text(command.replace(sys.executable, "PYTHON"))


def triad(folder):
    """triad.db and history.db of the master, and the keys in etcd."""
    with versioned_triad(folder, source) as made:
        master = made.start()
        facts = create_sample_records(made)
        set_password(master)
        for node in sorted(made.nodes, key=lambda node: node is master):
            node.stop()
        copy_state(master, "triad")
        keys = read_etcd_keys(made)[0].items()
        save("etcd.json", {key: value.decode(errors="surrogateescape") for key, (value, _) in keys})
        save("triad.json", {"wall_s": time.time(), **facts})


target.mkdir()
with tempfile.TemporaryDirectory() as scratch:
    request(Path(scratch, "request"))
    single(Path(scratch, "single"))
    triad(Path(scratch, "triad"))

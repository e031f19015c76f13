"""Store a small sample of each file format that a release's palserver writes.

Run it once, after ``store.py``: ``python -m tests.compat.programs.store_server COMMIT``.
"""

import json
import shutil
import sys
import tempfile
import time
from pathlib import Path

from tests.support.processes.released_servers import (
    ReleasedServerProcess,
    create_sample_records,
    read_etcd_keys,
    run_admin_command,
    run_installed_palserver,
    set_password,
    versioned_triad,
)
from tests.support.releases import STORED_FIXTURES_DIR, release_source

source = release_source(sys.argv[1])
fixture_dir = STORED_FIXTURES_DIR / sys.argv[1] / "server"

UNIT_FLAGS = (
    "--license /FOLDER/license.dat --options /FOLDER/a.opt --state-dir /FOLDER/state --ttl 77"
    " --listen 127.0.0.1 --trusted-proxy 192.0.2.0/24 --alias lic.example"
)
OTHER_FLAGS = (
    " --server-key /a.pem --tls-cert /b.pem --tls-key /c.pem --node secondary --etcd https://a:2379"
    " --etcd-prefix /p --etcd-ca /d.pem --etcd-cert /e.pem --etcd-key /f.pem --etcd-login /g"
    " --access-keys /h.txt"
)


def save_json(name, value):
    (fixture_dir / name).write_text(json.dumps(value, indent=1) + "\n")


def copy_state(node, name):
    """Copy a server's state directory to the fixtures, without its logs and locks."""
    ignored = shutil.ignore_patterns("*.log", "lock", "admin.json", "*-shm")
    shutil.copytree(node.state_dir, fixture_dir / name, ignore=ignored)
    licenses_json = fixture_dir / name / "licenses.json"
    licenses_json.write_text(licenses_json.read_text().replace(str(node.directory), "/FOLDER"))


def store_request_and_access_keys(directory):
    """Store the license request from ``init``, with a dummy host ID, and an access keys file."""
    run_installed_palserver(
        ReleasedServerProcess(directory, source), "init", ".", "--name=lic1", "--port=27001"
    )
    save_json(
        "request.json", json.loads((directory / "request.json").read_text()) | {"hostid": "0a" * 6}
    )
    keys = b"\xef\xbb\xbf# design office\r\n0123456789abcdef\r\n\r\n  ;second+key/of=16,signs\r\n"
    (fixture_dir / "access-keys.txt").write_bytes(keys)


def store_single_server(directory):
    """Store a single server's state directory, systemd unit and Windows service command."""
    with ReleasedServerProcess(directory, source, "--ttl=600") as server:
        (directory / f"{server.vendor}.opt").write_text("EXCLUDE F USER nobody\n")
        metadata = create_sample_records(server.start())
        set_password(server)
        server.stop()
        report = json.loads(run_admin_command(server, "report", "--json"))
        metadata["events"] = json.loads(run_admin_command(server, "events", "--json"))
        copy_state(server, "single")
        save_json("single.json", {"wall_s": time.time(), "report": report, **metadata})
        unit = run_installed_palserver(
            server, "service", "--user", "palserver", *UNIT_FLAGS.split()
        ).stdout
        (fixture_dir / "palserver.service").write_text(unit.replace(sys.executable, "PYTHON"))
    command = source.run("windows_service", *(UNIT_FLAGS + OTHER_FLAGS).split())
    (fixture_dir / "windows-service.txt").write_text(command.replace(sys.executable, "PYTHON"))


def store_triad(directory):
    """Store the master's state directory and the keys in etcd."""
    with versioned_triad(directory, source) as triad:
        master = triad.start()
        metadata = create_sample_records(triad)
        set_password(master)
        # Stop the master last, to avoid a failover.
        for node in sorted(triad.nodes, key=lambda node: node is master):
            node.stop()
        copy_state(master, "triad")
        keys = read_etcd_keys(triad)[0].items()
        save_json(
            "etcd.json", {key: value.decode(errors="surrogateescape") for key, (value, _) in keys}
        )
        save_json("triad.json", {"wall_s": time.time(), **metadata})


fixture_dir.mkdir()
with tempfile.TemporaryDirectory() as temp_dir:
    store_request_and_access_keys(Path(temp_dir, "request"))
    store_single_server(Path(temp_dir, "single"))
    store_triad(Path(temp_dir, "triad"))

"""``palserver`` of any version, seen from outside: its commands, its port and its keys in etcd."""

import os
import subprocess
import sys
import uuid
from base64 import b64decode, b64encode
from contextlib import contextmanager

import pytest

from tests.support.etcd.cluster import ETCD, HOST, EtcdCluster, to_base64
from tests.support.etcd.triad import TRIAD_TIMEOUT_S, PalserverTriad, TriadServer
from tests.support.processes.children import wait_until
from tests.support.processes.console import PASSWORD
from tests.support.processes.servers import new_checkout_id
from tests.support.releases import PROGRAMS_DIR

SERVER_PROGRAM = [PROGRAMS_DIR / "server.py"]
FEATURES = {"F": "permanent 4 BORROW=720", "G": "31-dec-2099 1"}


def install_version(source, *nodes, clock_offset_s=0.0):
    """Give machines this version, for their commands and from their next start on."""
    for node in nodes:
        node.environment = {"PYTHONPATH": str(source.directory), "AHEAD_S": str(clock_offset_s)}


def run_installed_palserver(node, *arguments, stdin_text=""):
    """Run a command of the version that a machine has."""
    return subprocess.run(
        [sys.executable, *map(str, [*SERVER_PROGRAM, *arguments])],
        env=os.environ | node.environment | {"PYTHONUTF8": "1"},
        cwd=node.directory,
        input=stdin_text,
        capture_output=True,
        encoding="utf-8",
        timeout=TRIAD_TIMEOUT_S,
        check=False,
    )


def run_admin_command(node, *arguments):
    """Return the output of an administrator's command, which must succeed."""
    done = run_installed_palserver(node, *arguments, "--state-dir", node.state_dir)
    assert done.returncode == 0, done.stderr
    return done.stdout


def set_password(node):
    """Give the console its password, with the version that a machine has."""
    done = run_installed_palserver(
        node, "password", "--state-dir", node.state_dir, stdin_text=f"{PASSWORD}\n"
    )
    assert done.returncode == 0, done.stderr


class VersionedServer(TriadServer):
    """A server with one SERVER line and `FEATURES`, not started yet."""

    def __init__(self, folder, source, *flags, clock_offset_s=0.0):
        super().__init__(folder, "primary", (), SERVER_PROGRAM)
        run = ["run", "--license", self.license_file, "--state-dir", self.state_dir, *flags]
        self.command = [sys.executable, *SERVER_PROGRAM, *run]
        self.vendor = vendor = f"v{uuid.uuid4().hex[:9]}"
        lines = [f"SERVER {HOST} ANY {self.port}", f"VENDOR {vendor}"]
        lines += [f"FEATURE {n} {vendor} 1.0 {rest} SIGN=0123ABCD" for n, rest in FEATURES.items()]
        self.license_file.write_text("\n".join([*lines, ""]))
        install_version(source, self, clock_offset_s=clock_offset_s)

    def __enter__(self):
        return self

    def __exit__(self, *_error):
        self.kill()

    def start(self):
        """Start it, after a kill if it runs, and wait until it serves."""
        self.restart()
        wait_until(lambda: self.try_status().get("state") == "master", "it serves", TRIAD_TIMEOUT_S)
        return self


@contextmanager
def versioned_triad(folder, source, clock_offset_s=0.0):
    """Three servers with `FEATURES` and an etcd of their own, not started yet."""
    if not ETCD:
        (pytest.fail if os.environ.get("CI") else pytest.skip)("needs etcd: make test-compat")
    with (
        EtcdCluster(folder, 1) as etcd,
        PalserverTriad(folder, etcd, "--ttl=600", program=SERVER_PROGRAM) as triad,
    ):
        triad.write_license(**FEATURES)
        install_version(source, *triad.nodes, clock_offset_s=clock_offset_s)
        yield triad


def read_etcd_keys(triad, revision=0):
    """Return etcd's entries by their keys, without the default prefix, and the latest revision."""
    answer = triad.etcd.call("kv/range", key="AA==", range_end="AA==", revision=revision)
    entries = {
        b64decode(each["key"]).decode().removeprefix(f"/palserver/{triad.vendor}/"): (
            b64decode(each.get("value", "")),
            "lease" in each,
        )
        for each in answer.get("kvs", ())
    }
    return entries, int(answer["header"]["revision"])


def write_etcd_keys(triad, values):
    """Put texts into etcd, below the default prefix."""
    for key, value in values.items():
        whole = f"/palserver/{triad.vendor}/{key}"
        content = b64encode(value.encode(errors="surrogateescape")).decode()
        assert "header" in triad.etcd.call("kv/put", key=to_base64(whole), value=content)


def create_sample_records(server):
    """Leave a record of each kind at a server or a triad. Return what `assert_filled` needs."""
    returned = server.checkout(user="cy").body["id"]
    held = server.checkout(user="usér", count=2).body
    borrowed = server.checkout(user="bob", for_s=86_400).body
    assert server.checkin(returned).status < 300
    assert server.checkout(user="dee", feature="G").status == 201
    assert server.checkout(user="eve", feature="G").problem == "seats-taken"
    queued = [new_checkout_id(), new_checkout_id()]
    for position, each in enumerate(queued, 1):
        assert (
            server.checkout(each, user="fay", feature="G", queue=True).body["position"] == position
        )
    return {"held": held, "borrowed": borrowed, "returned": returned, "queued": queued}


def assert_sample_records_preserved(server, facts):
    """All that `fill` left is there, in the same cluster and a later term."""
    held, borrowed = facts["held"], facts["borrowed"]
    pool = server.pool("F")
    assert pool["in_use"] == 3
    assert server.pool("G")["queued"] == 2
    assert [(each["holder"]["user"], each["count"]) for each in pool["holders"]] == [("usér", 2)]
    assert [each["borrowed_until"] for each in pool["lingering"]] == [borrowed["borrowed_until"]]
    assert server.renews(held["id"])
    again = server.checkout(held["id"], user="usér", count=2).body
    assert again["seq"] == held["seq"]
    assert again["cluster"] == held["cluster"]
    assert again["term"] > held["term"]
    last = server.checkout(facts["queued"][-1], user="fay", feature="G", queue=True)
    assert last.body["position"] == 2
    assert server.checkout(facts["returned"], user="cy").status >= 400
    assert server.checkout(user="cy", count=2).problem == "seats-taken"
    new = server.checkout(user="cy").body
    assert new["seq"] > borrowed["seq"]
    assert server.checkin(new["id"]).status < 300

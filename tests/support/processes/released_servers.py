"""Run ``palserver`` from any release, and inspect it through its commands, port and etcd keys."""

import os
import subprocess
import sys
import time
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
    """Make the nodes use the source tree ``source`` for later commands and restarts."""
    for node in nodes:
        node.environment = {"PYTHONPATH": str(source.directory), "AHEAD_S": str(clock_offset_s)}


def run_installed_palserver(node, *arguments, stdin_text=""):
    """Run a ``palserver`` command with the node's version, and return the completed process."""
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
    """Run a command on the node's state directory, assert that it succeeds, and return stdout."""
    result = run_installed_palserver(node, *arguments, "--state-dir", node.state_dir)
    assert result.returncode == 0, result.stderr
    return result.stdout


def set_password(node):
    """Set the console password, using the node's version of ``palserver``."""
    result = run_installed_palserver(
        node, "password", "--state-dir", node.state_dir, stdin_text=f"{PASSWORD}\n"
    )
    assert result.returncode == 0, result.stderr


class ReleasedServerProcess(TriadServer):
    """A single server that runs the version in ``source`` with `FEATURES`. Call `start` first."""

    def __init__(self, directory, source, *flags, clock_offset_s=0.0):
        """Write a single-server license, and install the palserver version in ``source``."""
        super().__init__(directory, "primary", (), SERVER_PROGRAM)
        arguments = ["run", "--license", self.license_file, "--state-dir", self.state_dir, *flags]
        self.command = [sys.executable, *SERVER_PROGRAM, *arguments]
        self.vendor = vendor = f"v{uuid.uuid4().hex[:9]}"
        lines = [f"SERVER {HOST} ANY {self.port}", f"VENDOR {vendor}"]
        lines += [
            f"FEATURE {name} {vendor} 1.0 {terms} SIGN=0123ABCD" for name, terms in FEATURES.items()
        ]
        self.license_file.write_text("\n".join([*lines, ""]))
        install_version(source, self, clock_offset_s=clock_offset_s)

    def __enter__(self):
        return self

    def __exit__(self, *_error):
        self.kill()

    def start(self):
        """Start or restart the server, and wait until it is the master."""
        self.restart()
        wait_until(lambda: self.try_status().get("state") == "master", "it serves", TRIAD_TIMEOUT_S)
        return self


def require_etcd():
    """Skip the test if etcd is not installed, or fail if REQUIRE_ETCD is set."""
    if not ETCD:
        skip_or_fail = pytest.fail if os.environ.get("REQUIRE_ETCD") else pytest.skip
        skip_or_fail("needs etcd: make test-compat")


@contextmanager
def versioned_triad(directory, source, clock_offset_s=0.0):
    """Yield an unstarted triad that runs the version in ``source`` on a single-member etcd."""
    require_etcd()
    with (
        EtcdCluster(directory, 1) as etcd,
        PalserverTriad(directory, etcd, "--ttl=600", program=SERVER_PROGRAM) as triad,
    ):
        triad.write_license(**FEATURES)
        install_version(source, *triad.nodes, clock_offset_s=clock_offset_s)
        yield triad


def read_etcd_keys(triad, revision=0):
    """Return ``{key: (value, has_lease)}`` for all of etcd, and the latest revision.

    Keys are relative to the triad's prefix.
    """
    # "AA==" is a zero byte in Base64. Using it for both bounds selects all keys.
    response = triad.etcd.call("kv/range", key="AA==", range_end="AA==", revision=revision)
    entries = {
        b64decode(entry["key"]).decode().removeprefix(f"/palserver/{triad.vendor}/"): (
            b64decode(entry.get("value", "")),
            "lease" in entry,
        )
        for entry in response.get("kvs", ())
    }
    return entries, int(response["header"]["revision"])


def write_etcd_keys(triad, values):
    """Write string values to etcd, under the triad's key prefix."""
    for key, value in values.items():
        full_key = f"/palserver/{triad.vendor}/{key}"
        content = b64encode(value.encode(errors="surrogateescape")).decode()
        assert "header" in triad.etcd.call("kv/put", key=to_base64(full_key), value=content)


def write_max_rule(triad):
    """Give an unstarted triad the options that `create_shortages` needs."""
    for node in triad.nodes:
        (node.directory / f"{triad.vendor}.opt").write_text("MAX 1 F USER ann\n")


def write_named_license(triad):
    """Give a triad two named seats of F, for Ann and Bob, and one floating seat of G."""
    triad.write_license(F="permanent 2 USER_BASED", G="permanent 1")
    for node in triad.nodes:
        (node.directory / f"{triad.vendor}.opt").write_text("INCLUDE F USER ann,bob\n")


def create_shortages(triad):
    """Let one user wait behind MAX for F, and two find G full. Nothing is held afterward."""
    held = [triad.checkout(user="ann"), triad.checkout(user="dee", feature="G")]
    assert triad.checkout(user="eve", feature="G").problem == "seats-taken"
    queued_ids = [new_checkout_id(), new_checkout_id()]
    assert triad.checkout(queued_ids[0], user="ann", queue=True).status == 202
    assert triad.checkout(queued_ids[1], user="fay", feature="G", queue=True).status == 202
    time.sleep(0.5)  # The hours must not round to zero.
    for checkout_id in [*queued_ids, *(response.body["id"] for response in held)]:
        assert triad.checkin(checkout_id).status < 300


def create_sample_records(server):
    """Create held, borrowed, checked-in and queued checkouts on a server or triad.

    Pass the result to `assert_sample_records_preserved` after a restart or upgrade.
    """
    checked_in_id = server.checkout(user="cy").body["id"]
    held = server.checkout(user="usér", count=2).body
    borrowed = server.checkout(user="bob", for_s=86_400).body
    assert server.checkin(checked_in_id).status < 300

    # G has one seat, so further requests are denied or queued.
    assert server.checkout(user="dee", feature="G").status == 201
    assert server.checkout(user="eve", feature="G").problem == "seats-taken"
    queued_ids = [new_checkout_id(), new_checkout_id()]
    for position, checkout_id in enumerate(queued_ids, 1):
        response = server.checkout(checkout_id, user="fay", feature="G", queue=True)
        assert response.body["position"] == position
    return {"held": held, "borrowed": borrowed, "returned": checked_in_id, "queued": queued_ids}


def assert_sample_records_preserved(server, records):
    """Assert that the checkouts from `create_sample_records` survived a restart or upgrade."""
    held = records["held"]
    borrowed = records["borrowed"]
    pool = server.pool("F")
    assert pool["in_use"] == 3  # two held seats and one borrowed seat
    assert server.pool("G")["queued"] == 2
    assert [(entry["holder"]["user"], entry["count"]) for entry in pool["holders"]] == [("usér", 2)]
    assert [entry["borrowed_until"] for entry in pool["lingering"]] == [borrowed["borrowed_until"]]
    assert server.renews(held["id"])

    # Repeated requests return the original grant and queue position.
    repeated = server.checkout(held["id"], user="usér", count=2).body
    assert repeated["seq"] == held["seq"]
    assert repeated["cluster"] == held["cluster"]
    assert repeated["term"] > held["term"]
    last_queued = server.checkout(records["queued"][-1], user="fay", feature="G", queue=True)
    assert last_queued.body["position"] == 2

    # A checked-in ID cannot be reused, and exactly one of F's four seats is free.
    assert server.checkout(records["returned"], user="cy").status >= 400
    assert server.checkout(user="cy", count=2).problem == "seats-taken"
    new_grant = server.checkout(user="cy").body
    assert new_grant["seq"] > borrowed["seq"]
    assert server.checkin(new_grant["id"]).status < 300

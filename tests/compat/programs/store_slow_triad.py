"""Store a triad that is killed in slow mode, after it has removed two checkouts.

Run it once, on Linux: ``python -m tests.compat.programs.store_slow_triad COMMIT``. Before the
release has a commit, pass the current version instead.
"""

import json
import sys
import tempfile
import time
from contextlib import closing
from pathlib import Path

from tests.compat.stored_state import describe_lock
from tests.support.etcd.cluster import EtcdCluster
from tests.support.etcd.relays import FaultInjectingTcpProxy
from tests.support.etcd.triad import TRIAD_TIMEOUT_S, PalserverTriad
from tests.support.processes.children import wait_until
from tests.support.processes.released_servers import (
    SERVER_PROGRAM,
    install_version,
    read_etcd_keys,
    run_admin_command,
    write_named_license,
)
from tests.support.releases import STORED_FIXTURES_DIR, source_to_record

source = source_to_record(sys.argv[1])
fixture_dir = STORED_FIXTURES_DIR / sys.argv[1] / "slow"


def remove_checkouts(triad):
    """Let Bob displace Ann's second seat, and the administrator remove Cy. Return the facts."""
    ann_ids = [triad.checkout(user="ann").body["id"] for _ in range(2)]
    removed_id = triad.checkout(user="cy", feature="G").body["id"]
    run_admin_command(triad.primary, "remove", "G", "cy", "pc7")
    write_named_license(triad)
    run_admin_command(triad.primary, "reread", "--force")
    bob_id = triad.checkout(user="bob").body["id"]
    displaced_id, held_id = sorted(ann_ids, key=triad.renews)
    return {"held": [held_id, bob_id], "displaced": displaced_id, "removed": removed_id}


def enter_slow_mode(triad, relays):
    """Let every etcd lease lapse while etcd is slow, and return the next master."""
    relays.delay_s = 0.4
    relays.isolated = {"etcd0"}
    time.sleep(5)
    relays.isolated = set()
    for node in triad.nodes:
        wait_until(node.is_in_slow_mode, "slow mode starts", TRIAD_TIMEOUT_S)
    return triad.wait_until_serving()


def save_json(name, value):
    (fixture_dir / name).write_text(json.dumps(value, indent=1) + "\n")


with (
    tempfile.TemporaryDirectory() as temp_dir,
    closing(FaultInjectingTcpProxy()) as relays,
    EtcdCluster(Path(temp_dir), 1, relays=relays) as etcd,
    PalserverTriad(Path(temp_dir), etcd, "--ttl=600", program=SERVER_PROGRAM) as triad,
):
    install_version(source, *triad.nodes)
    triad.write_license(F="permanent 2", G="permanent 1")
    triad.start()
    facts = remove_checkouts(triad)
    assert enter_slow_mode(triad, relays) is triad.primary
    triad.close()

    keys, _ = read_etcd_keys(triad)
    fixture_dir.mkdir(parents=True)
    for name, is_leased in ("etcd.json", False), ("leased.json", True):
        values = {key: value for key, (value, has_lease) in keys.items() if has_lease == is_leased}
        save_json(name, {key: values[key].decode(errors="surrogateescape") for key in values})
    save_json("facts.json", {"wall_s": time.time(), **facts})
    election = (triad.primary.state_dir / "election.txt").read_text()
    election = election.replace(describe_lock(triad.primary.state_dir), "BOOT:DEVICE:INODE")
    (fixture_dir / "election.txt").write_text(election)

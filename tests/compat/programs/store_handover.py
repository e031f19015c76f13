"""Store the server info that a release's triad publishes in etcd while its master steps aside.

Run it once, after ``store.py``: ``python -m tests.compat.programs.store_handover COMMIT``.
"""

import json
import sys
import tempfile
from pathlib import Path

from tests.support.processes.released_servers import read_etcd_keys, versioned_triad
from tests.support.releases import STORED_FIXTURES_DIR, release_source

source = release_source(sys.argv[1])
fixture_dir = STORED_FIXTURES_DIR / sys.argv[1] / "handover"


def store_server_info(triad, node, field, name):
    """Store the first server info in etcd's history in which ``node`` has set ``field``."""
    _, last_revision = read_etcd_keys(triad)
    for revision in range(1, last_revision + 1):
        keys, _ = read_etcd_keys(triad, revision)
        value, _ = keys.get(f"live/servers/{node.servername}", (b"{}", False))
        if json.loads(value).get(field):
            (fixture_dir / name).write_bytes(value)
            return
    sys.exit(f"{node.servername} never published {field}.")


fixture_dir.mkdir()
with tempfile.TemporaryDirectory() as temp_dir, versioned_triad(Path(temp_dir), source) as triad:
    primary, secondary, _ = triad.nodes
    term = triad.start().status()["term"]
    # A client that cannot reach the master waits at the standby for the next term.
    long_poll = {"Prefer": "wait=20", "After-Term": str(term)}
    assert secondary.checkout(host="pc7", headers=long_poll).status == 201
    store_server_info(triad, secondary, "stranded_term", "stranded.json")
    store_server_info(triad, primary, "stepped_aside_term", "stepped-aside.json")
    (fixture_dir / "facts.json").write_text(json.dumps({"term": term}) + "\n")

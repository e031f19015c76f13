"""Store the history backups that a release's triad leaves in etcd after deleting old names.

Run it once: ``python -m tests.compat.programs.store_deleted_names COMMIT``.
"""

import json
import sys
import tempfile
import time
from datetime import timedelta
from pathlib import Path

from palserver.history.usage_counter import local_day
from tests.support.etcd.triad import TRIAD_TIMEOUT_S
from tests.support.old_names import shorten_retention_hour, store_day
from tests.support.processes.children import wait_until
from tests.support.processes.released_servers import SERVER_PROGRAM, read_etcd_keys, versioned_triad
from tests.support.releases import STORED_FIXTURES_DIR, release_source

source = release_source(sys.argv[1])
fixture_dir = STORED_FIXTURES_DIR / sys.argv[1]
fixture_dir.mkdir(exist_ok=True)
with tempfile.TemporaryDirectory() as temp_dir, versioned_triad(Path(temp_dir), source) as triad:
    for node in triad.nodes:
        node.state_dir.mkdir(mode=0o700)
        old_day = local_day(time.time()) - timedelta(days=40)
        store_day(node.state_dir, old_day, "olduser", is_old=True)
        flags = [*node.command[1 + len(SERVER_PROGRAM) :], "--keep-names=30"]
        node.command = [sys.executable, "-P", *shorten_retention_hour(0), *flags]
    triad.start()
    for node in triad.nodes:
        wait_until(lambda n=node: "keep-names is 30." in n.output, "a deletion", TRIAD_TIMEOUT_S)
    for node in triad.nodes:
        node.stop()
    backups = {
        key: value.decode(errors="surrogateescape")
        for key, (value, _) in read_etcd_keys(triad)[0].items()
        if key.startswith("history/")
    }
    fixture = json.dumps({"wall_s": time.time(), "etcd": backups}, indent=1)
    (fixture_dir / "deleted-names.json").write_text(fixture + "\n")

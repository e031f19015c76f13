"""Store a triad's usage history: the master's file, the backups in etcd, and their report.

Run it once: ``python -m tests.compat.programs.store_history COMMIT``. Before the release has a
commit, pass the current version instead.
"""

import json
import shutil
import sqlite3
import sys
import tempfile
import time
from contextlib import closing
from pathlib import Path

from palserver.triad.history.backup import RETRY_INTERVAL_S
from tests.support.processes.released_servers import (
    create_shortages,
    read_etcd_keys,
    run_admin_command,
    versioned_triad,
    write_max_rule,
)
from tests.support.releases import STORED_FIXTURES_DIR, source_to_record

source = source_to_record(sys.argv[1])
fixture_dir = STORED_FIXTURES_DIR / sys.argv[1] / "history"
fixture_dir.mkdir(parents=True)
with tempfile.TemporaryDirectory() as temp_dir, versioned_triad(Path(temp_dir), source) as triad:
    write_max_rule(triad)
    master = triad.start()
    create_shortages(triad)
    report = json.loads(run_admin_command(master, "report", "--json"))
    time.sleep(RETRY_INTERVAL_S)  # The backup follows the file.
    backups = {
        key: value.decode(errors="surrogateescape")
        for key, (value, _) in read_etcd_keys(triad)[0].items()
        if key.startswith("history/")
    }
    master.stop()
    with closing(sqlite3.connect(master.state_dir / "history.db")) as database:
        database.execute("PRAGMA journal_mode = DELETE")  # Merges the write-ahead log.
    shutil.copy(master.state_dir / "history.db", fixture_dir)
    fixture = json.dumps({"wall_s": time.time(), "report": report, "etcd": backups}, indent=1)
    (fixture_dir / "facts.json").write_text(fixture + "\n")

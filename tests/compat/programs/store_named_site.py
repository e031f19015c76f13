"""Store a server with named users, an ``options`` setting, a qualified INCLUDE and two waiters.

Run it once: ``python -m tests.compat.programs.store_named_site COMMIT``. Before the release has a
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

from tests.support.processes.released_servers import ReleasedServerProcess
from tests.support.releases import STORED_FIXTURES_DIR, source_to_record

OPTIONS = """\
MAX 1 G USER ann
EXCLUDE F USER eve
INCLUDE H:VERSION=2.0 USER ann
INCLUDE N USER ann
INCLUDE N USER bob
"""
LINES = """\
INCREMENT H {vendor} 1.0 permanent 1 SIGN=01
INCREMENT H {vendor} 2.0 31-dec-2099 1 SIGN=02
INCREMENT N {vendor} 1.0 permanent 1 USER_BASED SIGN=03
"""

source = source_to_record(sys.argv[1])
fixture_dir = STORED_FIXTURES_DIR / sys.argv[1] / "named"
(fixture_dir / "state").mkdir(parents=True)
with tempfile.TemporaryDirectory() as temp_dir:
    directory = Path(temp_dir)
    with ReleasedServerProcess(directory, source, "--options", directory / "site.rules") as server:
        (directory / "site.rules").write_text(OPTIONS)
        with server.license_file.open("a") as license_file:
            license_file.write(LINES.format(vendor=server.vendor))
        server.start()
        assert server.checkout(user="ann", feature="N").status == 201
        # Ann waits because of MAX, although G is full too. Cy waits for seats, although F is not.
        assert server.checkout(user="ann", feature="G").status == 201
        assert server.checkout(user="ann", feature="G", queue=True).status == 202
        assert server.checkout(user="bob", count=3).status == 201
        assert server.checkout(user="cy", count=2, queue=True).status == 202
        server.stop()

    for name in ("license.dat", "site.rules", "state/options.json", "state/served.json"):
        content = (directory / name).read_bytes()
        (fixture_dir / name).write_bytes(content.replace(bytes(directory), b"/FOLDER"))
    with closing(sqlite3.connect(server.state_dir / "seats.db")) as database:
        database.execute("PRAGMA journal_mode = DELETE")  # Merges the write-ahead log.
    shutil.copy(server.state_dir / "seats.db", fixture_dir / "state")
    (fixture_dir / "facts.json").write_text(json.dumps({"wall_s": time.time()}) + "\n")

"""Store a server whose automatic renewal has kept the lines of an overwritten, signed license.

Run it once: ``python -m tests.compat.programs.store_kept_lines COMMIT``. Before the release has a
commit, pass the current version instead.
"""

import shutil
import sys
import tempfile
from pathlib import Path

from palclient.licenses.file.signing import new_key
from tests.support.licenses import make_signed_license
from tests.support.processes.children import wait_until
from tests.support.processes.released_servers import ReleasedServerProcess
from tests.support.releases import STORED_FIXTURES_DIR, source_to_record

source = source_to_record(sys.argv[1])
fixture_dir = STORED_FIXTURES_DIR / sys.argv[1] / "kept"
(fixture_dir / "state").mkdir(parents=True)
key = new_key()
with (
    tempfile.TemporaryDirectory() as temp_dir,
    ReleasedServerProcess(Path(temp_dir), source) as server,
):
    header = "\n".join(server.license_file.read_text().splitlines()[:2])
    overwritten = f"INCREMENT F {server.vendor} 1.0 permanent 3"
    repeated = f"INCREMENT F {server.vendor} 1.0 permanent 10"
    add_on = f"FEATURE G {server.vendor} 1.0 {{}} 1"
    server.license_file.write_text(
        make_signed_license(key, header, overwritten, repeated, add_on.format("1-jan-2020"))
    )
    server.start()
    server.license_file.write_text(
        make_signed_license(key, header, repeated, add_on.format("permanent"))
    )
    wait_until(lambda: "has kept" in server.warnings(), "the renewal applies")
    server.stop()
    shutil.copy(server.license_file, fixture_dir)
    shutil.copy(server.state_dir / "kept-lines.json", fixture_dir / "state")

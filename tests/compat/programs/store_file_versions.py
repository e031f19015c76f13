"""Store the record of a simulated triad whose files have all been updated once.

Run it once, in a checkout of the release:
``python -m tests.compat.programs.store_file_versions COMMIT``. Before the release has a commit,
pass the current version instead.
"""

import json
import sys

from palserver.triad.election.session import VERSIONS_KEY
from tests.simulation.etcd_triad.managed_site import (
    ADD_ON,
    EXCLUSION,
    NEW_KEY,
    managed_site,
)
from tests.support.releases import STORED_FIXTURES_DIR

fixture_dir = STORED_FIXTURES_DIR / sys.argv[1] / "versions"

with managed_site(primary_is_master=True) as site:
    site.require_access_keys()
    earlier = dict(site.primary.files)
    current = {"license.dat": site.license + ADD_ON, "acme.opt": EXCLUSION, "keys.txt": NEW_KEY}
    for name, text in current.items():
        site.save(name, text, *site.servers)
    site.reread()

    fixture_dir.mkdir(parents=True)
    record = site.primary.node.store.session.entries[VERSIONS_KEY].value
    (fixture_dir / "record.json").write_bytes(record)
    files = {"earlier": earlier, "current": current}
    (fixture_dir / "files.json").write_text(json.dumps(files, indent=1) + "\n")

"""The versions that 0.23.0 first stored in etcd still identify the same files.

``programs/store_file_versions.py`` wrote the fixtures. If a digest changed, a triad would forget
which files are outdated.
"""

import json

import pytest

from tests.simulation.etcd_triad.managed_site import managed_site
from tests.support.releases import FILE_VERSIONS_FIXTURES, STORED_FIXTURES_DIR


@pytest.mark.parametrize("release", FILE_VERSIONS_FIXTURES)
def test_stored_record_identifies_earlier_files(release):
    fixture_dir = STORED_FIXTURES_DIR / release / "versions"
    files = json.loads((fixture_dir / "files.json").read_text())
    with managed_site(primary_is_master=True) as site:
        site.require_access_keys()
        site.stop(site.tertiary)  # No two servers will agree, so only the record can tell.
        for server, version in (site.primary, "earlier"), (site.secondary, "current"):
            for name, text in files[version].items():
                site.save(name, text, server)
        site.reread()
        site.write_versions((fixture_dir / "record.json").read_bytes())
        site.restart(site.primary)

        assert site.secondary.may_serve
        warnings = " ".join(site.list_triad_warnings(site.secondary))
        assert "missed an update of the licenses and options file and access keys" in warnings

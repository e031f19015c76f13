"""The sample site shared by ``programs/store_site.py`` and ``test_site_state.py``."""

from palclient.licenses.file.signing import new_key
from tests.support.licenses import make_signed_license

TERMS = "permanent 4 BORROW=720 DUP_GROUP=U"
"""The license terms of the site's only feature, F."""

OPTIONS = "GROUP design bob cy\nHOST_GROUP lab pc7\nTIMEOUTALL 900\n"


def sign_license_with_new_key(server):
    """Write the sample site's license for a single server, signed with a new publisher key."""
    header = server.license_file.read_text().partition("\nFEATURE")[0]
    server.license_file.write_text(
        make_signed_license(new_key(), header, f"FEATURE F {server.vendor} 1.0 {TERMS}")
    )


def checkouts_by_group(report):
    """Return a report's "group: checkouts" lines. Hours are omitted because they keep growing."""
    rows = [*report["features"], *report["groups"]]
    return sorted(f"{row.get('group', 'all')}: {row['checkouts']}" for row in rows)

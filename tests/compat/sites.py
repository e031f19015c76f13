"""The site that ``programs/store_site.py`` stores, and that the tests open again."""

from palclient.licenses.file.signing import new_key
from tests.support.licenses import make_signed_license

TERMS = "permanent 4 BORROW=720 DUP_GROUP=U"
"""Of its only feature, F."""

OPTIONS = "GROUP design bob cy\nHOST_GROUP lab pc7\nTIMEOUTALL 900\n"


def sign_anew(server):
    """Give a single server the site's license, signed with a key that nobody has seen yet."""
    head = server.license_file.read_text().partition("\nFEATURE")[0]
    server.license_file.write_text(
        make_signed_license(new_key(), head, f"FEATURE F {server.vendor} 1.0 {TERMS}")
    )


def use_by_group(report):
    """Return the checkouts in a report. Its hours grow while seats are held."""
    rows = [*report["features"], *report["groups"]]
    return sorted(f"{each.get('group', 'all')}: {each['checkouts']}" for each in rows)

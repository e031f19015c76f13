"""Check out seats of F with signature verification, and print how many were granted.

Arguments: SERVERNAME PUBLISHER_KEY COUNT
"""

import sys

import palclient

servername, key, count = sys.argv[1:]
with (
    palclient.Client(servername, publisher_keys=[key], timeout=30) as client,
    client.checkout("F", count=int(count)) as lease,
):
    sys.stdout.write(str(lease.grant.count))

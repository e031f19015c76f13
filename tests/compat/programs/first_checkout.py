"""Check out a seat of F in a way that every release supports, and print the granted count.

Arguments: SERVERNAME [PUBLISHER_KEY]
"""

import sys

import palclient

servername, *keys = sys.argv[1:]
options = {"publisher_keys": keys} if keys else {}
with (
    palclient.Client(servername, timeout=30, **options) as client,
    client.checkout("F") as lease,
):
    sys.stdout.write(str(lease.grant.count))

"""Check out features with signature verification, and print each one's expiry date.

Arguments: SERVERNAME PUBLISHER_KEY FEATURE:VERSION...
"""

import sys

import palclient

servername, key, *feature_specs = sys.argv[1:]
with palclient.Client(servername, publisher_keys=[key], timeout=30) as client:
    for feature, version in (spec.split(":") for spec in feature_specs):
        with client.checkout(feature, version=version) as lease:
            sys.stdout.write(f"{getattr(lease, 'license_expires', '') or 'granted'}\n")

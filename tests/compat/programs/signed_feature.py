"""At SERVERNAME, with the publisher's KEY, take a seat of each FEATURE:VERSION; print its end."""

import sys

import palclient

servername, key, *wanted = sys.argv[1:]
with palclient.Client(servername, publisher_keys=[key], timeout=30) as client:
    for feature, version in (each.split(":") for each in wanted):
        with client.checkout(feature, version=version) as lease:
            sys.stdout.write(f"{getattr(lease, 'license_expires', '') or 'granted'}\n")

"""Check out features from a license file, and print each expiry date or cause of refusal.

Arguments: the file, the publisher's public key, and the features.
"""

import sys

import palclient

path, key, *features = sys.argv[1:]
for feature in features:
    try:
        with palclient.checkout(feature, license_file=path, publisher_keys=[key]) as lease:
            sys.stdout.write(f"{lease.license_expires}\n")
    except palclient.PalError as error:
        sys.stdout.write(f"{error.local_license.cause}\n")

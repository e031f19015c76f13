"""Hold one seat of F and borrow another.

For each input line, print a new checkout's license expiry, and whether the held lease is valid.
"""

import sys

import palclient

servername, key = sys.argv[1:]
with palclient.Client(servername, publisher_keys=[key], timeout=30) as client:
    held = client.checkout("F", offline="never", reacquire="never")
    client.borrow("F", for_s=3600)
    sys.stdout.write("holding\n")
    sys.stdout.flush()
    for _ in sys.stdin:
        with client.checkout("F", offline="never") as lease:
            sys.stdout.write(f"{lease.grant.license_expires} {held.valid}\n")
            sys.stdout.flush()

"""Hold the one named seat of F through a failover, with signature verification.

Arguments: SERVERNAME PUBLISHER_KEY. Prints "holding", and continues after a line of input.
"""

import sys

import palclient

servername, key = sys.argv[1:]


def make_client(user, host):
    """Return a client for a user at a computer."""
    holder = palclient.Holder(user=user, host=host)
    return palclient.Client(servername, publisher_keys=[key], timeout=60, holder=holder)


def try_checkout(user, host):
    """Return the reason for a denial, or "granted"."""
    with make_client(user, host) as client:
        try:
            client.checkout("F").checkin()
        except palclient.CheckoutDenied as error:
            return error.reason
    return "granted"


def check_others():
    """Assert that only the listed user's other application gets a seat."""
    assert try_checkout("Ann", "desk") == "granted"
    assert try_checkout("ann", "laptop") == "over-max"
    assert try_checkout("bob", "desk") == "not-included"


with make_client("ann", "desk") as client, client.checkout("F") as lease:
    seq = lease.grant.seq
    check_others()
    sys.stdout.write("holding\n")
    sys.stdout.flush()
    sys.stdin.readline()
    check_others()
    assert (lease.valid, lease.grant.seq) == (True, seq)
assert try_checkout("ann", "laptop") == "granted"

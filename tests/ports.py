"""Ports for programs that must be told their port before they start."""

import random
import socket
from contextlib import suppress

# Below the ports that systems assign, which any other connection could take meanwhile.
UNASSIGNED = range(10_000, 27_000)


def free_ports(count):
    """Return this many ports of the loopback interface that are free now."""
    found = []
    for port in random.SystemRandom().sample(UNASSIGNED, 1_000):
        with socket.socket() as trial, suppress(OSError):
            trial.bind(("127.0.0.1", port))
            found.append(port)
        if len(found) == count:
            return found
    raise AssertionError("no port is free")

"""Ports for programs that must be told their port before they start."""

import random
import socket
from collections.abc import Iterator
from contextlib import contextmanager, suppress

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


@contextmanager
def closed_ports() -> Iterator[str]:
    """Yield a SERVERNAME of ports on which no server listens during the block."""
    with socket.socket() as one, socket.socket() as two, socket.socket() as three:
        for bound in (one, two, three):
            bound.bind(("127.0.0.1", 0))
        yield ",".join(f"{bound.getsockname()[1]}@127.0.0.1" for bound in (one, two, three))

"""Ports for programs that must be told their port before they start, and closed ports."""

import random
import socket
import sys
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
def closed_port(host="127.0.0.1"):
    """Yield a port that refuses connections, and that the system assigns to no other process."""
    if sys.platform == "darwin":
        # macOS does not refuse connections to a bound port without a listener; it ignores them.
        yield free_ports(1)[0]
        return
    with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as holder:
        holder.bind((host, 0))
        yield holder.getsockname()[1]


@contextmanager
def closed_ports() -> Iterator[str]:
    """Yield a SERVERNAME of ports on which no server listens during the block."""
    with closed_port() as one, closed_port() as two, closed_port() as three:
        yield ",".join(f"{port}@127.0.0.1" for port in (one, two, three))

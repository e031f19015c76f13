"""Free ports for servers that need their port in advance, and ports that refuse connections."""

import os
import random
import socket
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import cycle, islice

# Below the ephemeral range, where any outgoing connection could take a port before it is used.
NON_EPHEMERAL_PORTS = range(10_000, 27_000)
STUB_PORTS = range(27_100, 32_768)


def _cycle_stub_ports():
    """Return an endless iterator over this pytest worker's share of `STUB_PORTS`."""
    worker = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
    worker_count = int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1"))
    ports = list(STUB_PORTS[worker::worker_count])
    random.SystemRandom().shuffle(ports)  # so that concurrent runs do not follow each other
    return cycle(ports)


_stub_ports = _cycle_stub_ports()


def listen_on_fresh_port(host, **options):
    """Return a socket that listens on a port that no recent test has used.

    Port 0 could yield the port of a stopped server, whose clients still retry their check-ins.
    """
    for port in islice(_stub_ports, 100):
        with suppress(OSError):
            return socket.create_server((host, port), **options)
    raise OSError(f"cannot listen on {host}")


def free_ports(count):
    """Return this many ports of the loopback interface that are free now."""
    ports = []
    for port in random.SystemRandom().sample(NON_EPHEMERAL_PORTS, 1_000):
        with socket.socket() as sock, suppress(OSError):
            sock.bind(("127.0.0.1", port))
            ports.append(port)
        if len(ports) == count:
            return ports
    raise AssertionError("no port is free")


@contextmanager
def closed_port(host="127.0.0.1"):
    """Yield a port that refuses connections, and that the system assigns to no other process."""
    if sys.platform == "darwin":
        # macOS does not refuse connections to a bound port without a listener; it ignores them.
        yield free_ports(1)[0]
        return
    with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as sock:
        sock.bind((host, 0))
        yield sock.getsockname()[1]


@contextmanager
def unreachable_servername() -> Iterator[str]:
    """Yield a SERVERNAME of ports on which no server listens during the block."""
    with closed_port() as primary, closed_port() as secondary, closed_port() as tertiary:
        yield ",".join(f"{port}@127.0.0.1" for port in (primary, secondary, tertiary))

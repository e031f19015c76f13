"""Keep the tests of the ports 27000 to 27009 away from a developer's own license server."""

import errno
import socket
from itertools import product

import pytest

from palclient.models import DEFAULT_PORTS
from palclient.platforms.addresses import would_shadow_listener


def skip_if_default_port_is_taken(*hosts):
    """Skip a test that searches these hosts' default ports, where it would find a real server.

    Each test module must use its own loopback addresses, because modules run in parallel.
    """
    for host, port in product(hosts, DEFAULT_PORTS):
        if _is_port_taken(host, port):
            pytest.skip(f"another program listens on {port}@{host}")


def _is_port_taken(host, port):
    try:
        socket.create_server((host, port)).close()
    except OSError as error:
        return error.errno != errno.EADDRNOTAVAIL
    return would_shadow_listener(host, port)

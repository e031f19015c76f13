"""A machine may run only one server process per SERVER line."""

import uuid
from contextlib import ExitStack, closing

import pytest

from palclient import ConfigError, read_license_file
from palclient.licenses.file.signing import new_key
from palserver.config.host.license_lock import LicenseLock
from tests.support.licenses import make_signed_license


def test_editing_ports_does_not_allow_more_servers_than_server_lines():
    """Ports are not signed, so anyone can edit them. Each lock stands for one server process."""
    feature = f"FEATURE F v{uuid.uuid4().hex[:9]} 1.0 permanent 1 SIGN=0123ABCD\n"

    def acquire(lock, port_to_serve, ports):
        lines = "".join(f"SERVER a ANY {port}\n" for port in ports)
        license_file = read_license_file((lines + feature).encode())
        lock.acquire(license_file, license_file.servers[ports.index(port_to_serve)])

    with ExitStack() as stack:
        extra, first, second, third = (
            stack.enter_context(closing(LicenseLock())) for _ in range(4)
        )
        acquire(first, 2, [1, 2, 3])
        acquire(second, 3, [1, 2, 3])
        with pytest.raises(ConfigError, match="already serving"):
            acquire(extra, 2, [1, 2, 3])
        acquire(second, 3, [2, 3, 4])
        acquire(third, 4, [2, 3, 4])
        with pytest.raises(ConfigError, match="already serving"):
            acquire(extra, 5, [5, 6, 7])


def test_license_signed_with_new_key_does_not_allow_second_server():
    header = f"SERVER a ANY 27000\nVENDOR {(vendor := f'v{uuid.uuid4().hex[:9]}')}"
    old, new = (
        read_license_file(
            make_signed_license(new_key(), header, f"FEATURE F {vendor} 1.0 permanent 1").encode()
        )
        for _ in range(2)
    )
    with closing(LicenseLock()) as first_lock, closing(LicenseLock()) as second_lock:
        first_lock.acquire(old, old.servers[0])
        with pytest.raises(ConfigError, match="already serving"):
            second_lock.acquire(new, new.servers[0])
        # The running server itself may switch to the new license.
        first_lock.acquire(new, new.servers[0])

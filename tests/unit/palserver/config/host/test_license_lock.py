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

    def acquire(lock, port, license_ports):
        lines = "".join(f"SERVER a ANY {number}\n" for number in license_ports)
        license_file = read_license_file((lines + feature).encode())
        lock.acquire(license_file, license_file.servers[license_ports.index(port)])

    with ExitStack() as stack:
        first, second, third, extra = (
            stack.enter_context(closing(LicenseLock())) for _ in range(4)
        )
        acquire(first, port=2, license_ports=[1, 2, 3])
        acquire(second, port=3, license_ports=[1, 2, 3])
        # Two processes cannot serve the same line.
        with pytest.raises(ConfigError, match="already serving"):
            acquire(extra, port=2, license_ports=[1, 2, 3])

        # The lines may change, but a fourth process is rejected even with new ports.
        acquire(second, port=3, license_ports=[2, 3, 4])
        acquire(third, port=4, license_ports=[2, 3, 4])
        with pytest.raises(ConfigError, match="already serving"):
            acquire(extra, port=5, license_ports=[5, 6, 7])


def test_license_signed_with_new_key_does_not_allow_second_server():
    vendor = f"v{uuid.uuid4().hex[:9]}"
    header = f"SERVER a ANY 27000\nVENDOR {vendor}"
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

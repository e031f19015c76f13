"""One process for each SERVER line, on a machine that has several."""

import uuid
from contextlib import ExitStack, closing

import pytest

from palclient import ConfigError, read_license_file
from palclient.licenses.file.signing import new_key
from palserver.config.host.license_lock import LicenseLock
from tests.support.licenses import make_signed_license


def test_lines_may_move_but_not_multiply():
    """Ports are not signed."""
    feature = f"FEATURE F v{uuid.uuid4().hex[:9]} 1.0 permanent 1 SIGN=0123ABCD\n"

    def hold(lock, own, ports):
        lines = "".join(f"SERVER a ANY {port}\n" for port in ports)
        read = read_license_file((lines + feature).encode())
        lock.acquire(read, read.servers[ports.index(own)])

    with ExitStack() as stack:
        one, two, three, four = (stack.enter_context(closing(LicenseLock())) for _ in range(4))
        hold(two, 2, [1, 2, 3])
        hold(three, 3, [1, 2, 3])
        with pytest.raises(ConfigError, match="already serving"):
            hold(one, 2, [1, 2, 3])
        hold(three, 3, [2, 3, 4])
        hold(four, 4, [2, 3, 4])
        with pytest.raises(ConfigError, match="already serving"):
            hold(one, 5, [5, 6, 7])


def test_another_publishers_key_makes_no_second_license():
    head = f"SERVER a ANY 27000\nVENDOR {(vendor := f'v{uuid.uuid4().hex[:9]}')}"
    old, new = (
        read_license_file(
            make_signed_license(new_key(), head, f"FEATURE F {vendor} 1.0 permanent 1").encode()
        )
        for _ in range(2)
    )
    with closing(LicenseLock()) as one, closing(LicenseLock()) as two:
        one.acquire(old, old.servers[0])
        with pytest.raises(ConfigError, match="already serving"):
            two.acquire(new, new.servers[0])
        one.acquire(new, new.servers[0])

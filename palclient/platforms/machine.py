"""What the system knows about this computer."""

from __future__ import annotations

import os
import sys
from contextlib import suppress
from pathlib import Path

from palclient.platforms import macos

# No address; what macOS shows instead of a hidden one; that of the T2 chip in every such Mac.
SHARED_ADDRESSES = frozenset({"000000000000", "020000000000", "ACDE48001122"})


def read_machine_id() -> str:
    """Return the id that the system has for this computer; empty if it has none."""
    with suppress(OSError):
        if sys.platform == "win32":
            from palclient.platforms.windows.machine import read_machine_guid

            return read_machine_guid()
        if sys.platform == "darwin":
            return macos.read_platform_uuid()
        return Path("/etc/machine-id").read_text("ascii", "replace").strip()
    return ""


def read_firmware_uuid() -> str:
    """Return the UUID in the firmware; empty if it has none.

    It is empty on Linux, where only root can read it: all users must get the same answer.
    """
    with suppress(OSError):
        if sys.platform == "win32":
            from palclient.platforms.smbios import find_uuid
            from palclient.platforms.windows.machine import read_smbios_tables

            return find_uuid(read_smbios_tables())
        if sys.platform == "darwin":
            return macos.read_platform_uuid()
    return ""


def read_host_name() -> str:
    """Return the name of this computer, with its domain if the system adds that."""
    import socket

    return socket.gethostname()


def read_user_id() -> str:
    """Return the number of this user, or on Windows the name."""
    if sys.platform == "win32":
        import getpass

        try:
            return getpass.getuser().lower()
        except (OSError, ImportError):  # started without USERNAME
            return os.getlogin().lower()
    return str(os.getuid())


def read_adapters() -> dict[str, tuple[str, bool]]:
    """Return the name of each network adapter, and whether it is physical, on Windows and macOS.

    The keys are Ethernet addresses, as 12 hexadecimal digits. Physical adapters come first.
    """
    adapters: list[tuple[str, bytes, bool]] = []
    with suppress(OSError):
        if sys.platform == "win32":
            from palclient.platforms.windows import machine

            adapters = machine.read_adapters()
        elif sys.platform == "darwin":
            adapters = macos.read_adapters()
    found: dict[str, tuple[str, bool]] = {}
    for name, address, is_physical in sorted(adapters, key=lambda adapter: not adapter[2]):
        digits = address.hex().upper()
        if len(digits) == 12 and digits not in SHARED_ADDRESSES:
            # A virtual switch has the address of its adapter.
            found.setdefault(digits, (name, is_physical))
    return found


def read_memory_bytes() -> int:
    """Return the size of the physical memory."""
    if sys.platform == "win32":
        from palclient.platforms.windows import machine

        return machine.read_memory_bytes()
    return os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")

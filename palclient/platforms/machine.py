"""Read this computer's identifiers, network adapters and memory size."""

from __future__ import annotations

import os
import sys
from contextlib import suppress
from pathlib import Path

from palclient.platforms import macos

# MAC addresses that are not unique: all zeros, macOS's privacy placeholder, and Apple's T2 chip.
SHARED_ADDRESSES = frozenset({"000000000000", "020000000000", "ACDE48001122"})


def read_machine_id() -> str:
    """Return the operating system's machine ID, or an empty string if there is none."""
    with suppress(OSError):
        if sys.platform == "win32":
            from palclient.platforms.windows.machine import read_machine_guid

            return read_machine_guid()
        if sys.platform == "darwin":
            return macos.read_platform_uuid()
        return Path("/etc/machine-id").read_text("ascii", "replace").strip()
    return ""


def read_firmware_uuid() -> str:
    """Return the firmware (SMBIOS) UUID, or an empty string if there is none.

    Always empty on Linux, where only root can read it, because all users must get the same result.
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
    """Return this computer's host name, which may include the domain."""
    import socket

    return socket.gethostname()


def decode_system_name(text: str) -> str:
    """Repair a name from the command line or the system, which Python 3.15 reads as UTF-8."""
    if sys.platform != "win32" and any("\udc80" <= char <= "\udcff" for char in text):
        import locale

        with suppress(UnicodeError, LookupError):
            return os.fsencode(text).decode(locale.getencoding())
    return text


def read_user_id() -> str:
    """Return the current user's numeric ID, or the user name on Windows."""
    if sys.platform == "win32":
        import getpass

        try:
            return getpass.getuser().lower()
        except (OSError, ImportError):  # USERNAME is not set.
            return os.getlogin().lower()
    return str(os.getuid())


def read_adapters() -> dict[str, tuple[str, bool]]:
    """Map the MAC address of each network adapter to ``(name, is_physical)``, on Windows and macOS.

    Addresses are 12 hexadecimal digits. Physical adapters come first.
    """
    adapters: list[tuple[str, bytes, bool]] = []
    with suppress(OSError):
        if sys.platform == "win32":
            from palclient.platforms.windows import machine

            adapters = machine.read_adapters()
        elif sys.platform == "darwin":
            adapters = macos.read_adapters()
    adapters_by_mac: dict[str, tuple[str, bool]] = {}
    for name, address, is_physical in sorted(adapters, key=lambda adapter: not adapter[2]):
        mac = address.hex().upper()
        if len(mac) == 12 and mac not in SHARED_ADDRESSES:
            # A virtual switch shares its physical adapter's address; keep the physical one.
            adapters_by_mac.setdefault(mac, (name, is_physical))
    return adapters_by_mac


def read_memory_bytes() -> int:
    """Return the size of the physical memory."""
    if sys.platform == "win32":
        from palclient.platforms.windows import machine

        return machine.read_memory_bytes()
    return os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")

"""Calls into macOS. All raise OSError."""

from __future__ import annotations

import os
import re

_LIMIT_S = 10.0
_COPYFILE_ACL_AND_XATTR = 0b101


def read_platform_uuid() -> str:
    """Return the hardware UUID of this Mac; empty if it has none."""
    text = _run("/usr/sbin/ioreg", "-rd1", "-c", "IOPlatformExpertDevice")
    found = re.search(r'"IOPlatformUUID" = "([\w-]+)"', text)
    return found[1].lower() if found else ""


def read_adapters() -> list[tuple[str, bytes, bool]]:
    """Return the name and address of each adapter, and whether it is physical."""
    text = _run("/usr/sbin/networksetup", "-listallhardwareports")
    ports = re.findall(r"Device: (\S+)\nEthernet Address: ((?:[0-9a-f]{2}:){5}[0-9a-f]{2})\n", text)
    found = [(name, bytes.fromhex(address.replace(":", ""))) for name, address in sorted(ports)]
    # The second bit marks an address that software has made up, as for Thunderbolt bridges.
    return [(name, address, not address[0] & 2) for name, address in found]


def read_parents() -> dict[int, int]:
    """Return the parent of each process that has not ended. This works on any POSIX system."""
    rows = map(
        str.split, _run("/bin/ps", "-A", "-o", "pid=", "-o", "ppid=", "-o", "stat=").splitlines()
    )
    return {int(pid): int(parent) for pid, parent, state in rows if not state.startswith("Z")}


def copy_attributes(source: str, descriptor: int) -> None:
    """Copy the access list and extended attributes of a file with copyfile(3)."""
    import ctypes

    libc = ctypes.CDLL(None, use_errno=True)
    with open(source, "rb") as file:
        if libc.fcopyfile(file.fileno(), descriptor, None, _COPYFILE_ACL_AND_XATTR) != 0:
            number = ctypes.get_errno()
            raise OSError(number, os.strerror(number), source)


def _run(*command: str) -> str:
    import subprocess

    try:
        return subprocess.run(
            command,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            errors="replace",
            check=True,
            timeout=_LIMIT_S,
        ).stdout
    except subprocess.SubprocessError as error:
        raise OSError(str(error)) from error

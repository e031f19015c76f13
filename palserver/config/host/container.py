"""Advice for a container that does not have the licensed MAC address."""

from __future__ import annotations

import re
from textwrap import wrap

from palclient.licenses.file.model import LicenseFile
from palclient.licenses.machine import is_shared_hostid, machine_ids


def advise_container_address(license_file: LicenseFile) -> str:
    """Return how to give a container the licensed MAC address, or "" if that cannot be the fix."""
    addresses = [
        f"{':'.join(wrap(hostid.upper(), 2))} for {server.host}"
        for server in license_file.servers
        for hostid in server.hostid.split()
        if re.fullmatch(r"[0-9A-Fa-f]{12}", hostid)
    ]
    if not addresses or not _has_only_virtual_adapters():
        return ""
    return (
        "A recreated container gets a new MAC address. Set the licensed one with the container"
        f" engine's --mac-address, or mac_address in a compose file: {', '.join(addresses)}."
    )


def _has_only_virtual_adapters() -> bool:
    """Return whether this looks like a container. A machine with a VPN has a real adapter too."""
    # Some VPN adapters have a well-known address, and may be reported as physical.
    adapters = [adapter for adapter in machine_ids() if not is_shared_hostid(adapter.hostid)]
    has_physical = any(adapter.is_stable or adapter.is_software_assigned for adapter in adapters)
    return bool(adapters) and not has_physical

"""A computer's ID and network adapters, with stubs for what Wine and Linux cannot provide."""

import json
import os
import uuid
from pathlib import Path
from types import SimpleNamespace

import pytest

from palclient.client.sources.borrowed import files as borrowed_files
from palclient.core.seat_files import BorrowedSeatRecord, SeatOwnerId
from palclient.licenses.machine import machine_ids
from palclient.platforms import machine, macos
from tests.support.systems import needs_posix, windows_only

MACOS_COMMAND_OUTPUT = {
    "/usr/sbin/ioreg": '  {\n    "IOPlatformUUID" = "0A1B2C3D-0000-4000-8000-00000000000F"\n  }\n',
    "/usr/sbin/networksetup": "".join(
        f"\nHardware Port: Some\nDevice: {name}\nEthernet Address: {address}\n"
        for name, address in [
            ("bridge0", "36:00:00:00:00:01"),
            ("en5", "ac:de:48:00:11:22"),
            ("en3", "N/A"),
            ("en0", "a4:00:00:00:00:02"),
        ]
    ),
}


@pytest.fixture
def fake_macos(monkeypatch):
    """Simulate a Mac on which ``uuid.getnode`` returns the address that all T2 chips share."""
    for module in ("palclient.platforms.machine", "palclient.licenses.machine"):
        monkeypatch.setattr(f"{module}.sys", SimpleNamespace(platform="darwin"))
    monkeypatch.setattr(macos, "_run", lambda program, *_: MACOS_COMMAND_OUTPUT[program])
    monkeypatch.setattr(uuid, "getnode", lambda: 0xACDE48001122)
    monkeypatch.setattr(os, "getuid", lambda: 501, raising=False)


@pytest.mark.usefixtures("fake_macos")
def test_macos_is_identified_by_platform_uuid_and_unique_addresses():
    assert borrowed_files.get_owner().machine == "0a1b2c3d-0000-4000-8000-00000000000f"
    # The stubbed Mac's Ethernet adapter and bridge. The address shared by T2 chips is omitted.
    assert [(adapter.hostid, adapter.is_stable) for adapter in machine_ids()] == [
        ("A40000000002", True),
        ("360000000001", False),
    ]


@pytest.mark.usefixtures("fake_macos")
@pytest.mark.parametrize(
    "mac_address, is_this_computer", [("acde48001122", True), ("a40000000009", False)]
)
def test_seat_bound_to_mac_address_is_valid_only_on_that_computer(mac_address, is_this_computer):
    """Version 0.1.0 bound borrowed seats on macOS to the MAC address, not to the platform UUID."""
    fields = {"id": "seat", "feature": "X", "count": 1}
    response = json.dumps(
        fields | {"nonce": SeatOwnerId(machine=mac_address, user="501").nonce("seat")}
    )
    seat = BorrowedSeatRecord(**fields, version=None, until=2.0, used_at=1.0, answer=response)
    assert (not seat.explain_other_owner(borrowed_files.get_owner(seat))) is is_this_computer


@needs_posix("ps")
@pytest.mark.skipif(not Path("/bin/ps").exists(), reason="ps is not installed")
def test_read_parents_finds_parent_pid():
    """On Linux, the local ``ps`` stands in for the macOS one."""
    assert macos.read_parents()[os.getpid()] == os.getppid()


@windows_only
def test_machine_guid_is_read_from_64_bit_registry_view(monkeypatch):
    """The stub imitates a 32-bit process, whose default view lacks the key."""
    import winreg

    def open_key(hive, name, reserved=0, access=winreg.KEY_READ):
        if not access & winreg.KEY_WOW64_64KEY:
            raise FileNotFoundError
        return winreg.OpenKeyEx(hive, name, reserved, access)

    monkeypatch.setattr(winreg, "OpenKey", open_key)
    assert uuid.UUID(machine.read_machine_id())


@windows_only
def test_windows_lists_physical_adapters_before_virtual_ones(monkeypatch):
    """Filters, tunnels, and a virtual switch that shares its adapter's address are omitted."""
    from palclient.platforms.windows import machine as windows

    assert 24 in {row.type for row in windows._read_interfaces()}  # loopback

    # Types: 6 Ethernet, 71 Wi-Fi, 131 tunnel. Flags: 5 hardware with a connector, 2 filter.
    interfaces = [
        ("VPN", 6, 0, 1),
        ("Wi-Fi", 71, 5, 2),
        ("switch", 6, 0, 3),
        ("QoS", 6, 2, 4),
        ("tunnel", 131, 0, 5),
        ("Ethernet", 6, 5, 3),
    ]
    rows = [
        windows._NetworkInterfaceRow(
            alias=name, type=interface_type, flags=flags, address=(0, address_byte), address_bytes=6
        )
        for name, interface_type, flags, address_byte in interfaces
    ]
    monkeypatch.setattr(windows, "_read_interfaces", lambda: rows)
    assert [(adapter.interface, adapter.is_stable) for adapter in machine_ids()] == [
        ("Ethernet", True),
        ("Wi-Fi", True),
        ("VPN", False),
    ]


def test_windows_warns_about_randomized_and_vmware_mac_addresses(monkeypatch):
    # MAC address: (name, is_physical). The prefix 7A has the "locally administered" bit, as random
    # addresses do, and 005056C0 is the prefix of VMware's host adapters.
    adapters = {
        "A40000000001": ("Ethernet", True),
        "7A0000000002": ("Wi-Fi", True),
        "005056C00001": ("VMnet1", True),
    }
    monkeypatch.setattr("palclient.licenses.machine.sys", SimpleNamespace(platform="win32"))
    monkeypatch.setattr("palclient.licenses.machine.read_adapters", lambda: adapters)
    wired, wifi, vmware = machine_ids()

    assert not wired.warning
    assert "random" in wifi.warning
    assert "many computers" in vmware.warning

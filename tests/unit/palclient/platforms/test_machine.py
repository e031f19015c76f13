"""The id and the adapters of a computer, with stand-ins for what Wine and Linux cannot show."""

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

MAC = {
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
def mac(monkeypatch):
    """Stand in for a Mac on which ``uuid`` finds the address that all have."""
    for module in ("palclient.platforms.machine", "palclient.licenses.machine"):
        monkeypatch.setattr(f"{module}.sys", SimpleNamespace(platform="darwin"))
    monkeypatch.setattr(macos, "_run", lambda program, *_: MAC[program])
    monkeypatch.setattr(uuid, "getnode", lambda: 0xACDE48001122)
    monkeypatch.setattr(os, "getuid", lambda: 501, raising=False)


@pytest.mark.usefixtures("mac")
def test_a_mac_is_known_by_what_only_it_has():
    """Its UUID, and the addresses of its adapters."""
    assert borrowed_files.get_owner().machine == "0a1b2c3d-0000-4000-8000-00000000000f"
    assert [(own.hostid, own.is_stable) for own in machine_ids()] == [
        ("A40000000002", True),
        ("360000000001", False),
    ]


@pytest.mark.usefixtures("mac")
@pytest.mark.parametrize("bound_to, is_own", [("acde48001122", True), ("a40000000009", False)])
def test_a_seat_that_is_bound_to_the_address_stays_valid(bound_to, is_own):
    """Version 0.1.0 has borrowed it."""
    named = {"id": "seat", "feature": "X", "count": 1}
    answer = json.dumps(named | {"nonce": SeatOwnerId(machine=bound_to, user="501").nonce("seat")})
    seat = BorrowedSeatRecord(**named, version=None, until=2.0, used_at=1.0, answer=answer)
    assert (not seat.explain_other_owner(borrowed_files.get_owner(seat))) is is_own


@needs_posix("ps")
@pytest.mark.skipif(not Path("/bin/ps").exists(), reason="ps is not installed")
def test_ps_gives_the_parents_of_processes():
    """That of Linux stands in for that of macOS."""
    assert macos.read_parents()[os.getpid()] == os.getppid()


@windows_only
def test_the_machine_guid_is_read_from_the_64_bit_view(monkeypatch):
    """The stand-in is the registry as a 32-bit program sees it."""
    import winreg

    def open_key(hive, name, reserved=0, access=winreg.KEY_READ):
        if not access & winreg.KEY_WOW64_64KEY:
            raise FileNotFoundError
        return winreg.OpenKeyEx(hive, name, reserved, access)

    monkeypatch.setattr(winreg, "OpenKey", open_key)
    assert uuid.UUID(machine.read_machine_id())


@windows_only
def test_windows_lists_all_adapters_and_physical_ones_first(monkeypatch):
    """Filters, tunnels, and a virtual switch with the address of its adapter add nothing."""
    from palclient.platforms.windows import machine as windows

    assert 24 in {row.type for row in windows._read_interfaces()}  # loopback
    listed = [
        ("VPN", 6, 0, 1),
        ("Wi-Fi", 71, 5, 2),
        ("switch", 6, 0, 3),
        ("QoS", 6, 2, 4),
        ("tunnel", 131, 0, 5),
        ("Ethernet", 6, 5, 3),
    ]
    rows = [
        windows._NetworkInterfaceRow(
            alias=name, type=kind, flags=flags, address=(0, last), address_bytes=6
        )
        for name, kind, flags, last in listed
    ]
    monkeypatch.setattr(windows, "_read_interfaces", lambda: rows)
    assert [(own.interface, own.is_stable) for own in machine_ids()] == [
        ("Ethernet", True),
        ("Wi-Fi", True),
        ("VPN", False),
    ]


def test_windows_tells_a_random_address_and_that_of_vmware(monkeypatch):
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

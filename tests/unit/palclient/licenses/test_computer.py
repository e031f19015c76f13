"""``computer_id``: what it is made of, and which licenses fit this computer."""

import json
import socket
from uuid import UUID

import pytest

from palclient import checkout, cli, computer_id, install_license
from palclient.issuing import Feature, issue_license
from palclient.licenses import computer
from palclient.licenses.computer import is_this_computer
from palclient.licenses.machine import EthernetHostId
from palclient.platforms import machine
from palclient.platforms.smbios import find_uuid, is_unique_uuid
from tests.support.systems import windows_only

FIRMWARE = "4c4c4544-0042-3510-8054-b7c04f4e3732"
SYSTEM = "8f14e45fceea167a5a36dedd4bea2543"
DOCK = EthernetHostId(hostid="A40000000001", interface="dock", is_stable=True)
WIFI = EthernetHostId(
    hostid="7A0000000002", interface="wlan0", is_stable=False, is_software_assigned=True
)


@pytest.fixture
def be(monkeypatch):
    """Return a function that makes this another computer, and returns its ID."""

    def be(firmware="", system="", adapters=(), name="studio-7"):
        monkeypatch.setattr(machine, "read_firmware_uuid", lambda: firmware)
        monkeypatch.setattr(machine, "read_machine_id", lambda: system)
        monkeypatch.setattr(computer, "machine_ids", lambda: adapters)
        monkeypatch.setattr(socket, "gethostname", lambda: name)
        return computer_id()

    return be


def test_the_formula_never_changes(be):
    """Issued licenses name these values."""
    assert be(FIRMWARE) == "BDA9882D5870"
    assert be(system=SYSTEM) == "4FDE42F6D4EE"
    assert be() == "0335BCCC43A4"


def test_it_follows_the_laptop_and_not_its_adapters_or_its_disk(be):
    at_the_dock = be(FIRMWARE, SYSTEM, [DOCK, WIFI])
    assert be(FIRMWARE, SYSTEM[::-1], [WIFI], "renamed") == at_the_dock
    assert is_this_computer(at_the_dock.lower())
    be(FIRMWARE.replace("42", "43"), SYSTEM, [DOCK])
    assert not is_this_computer(at_the_dock)


def test_licenses_for_a_lesser_id_stay_valid(be):
    earlier = [be(system=SYSTEM), be(adapters=[DOCK]), be()]
    assert earlier[1] == DOCK.hostid
    assert be(FIRMWARE, SYSTEM, [WIFI, DOCK]) not in earlier
    assert all(map(is_this_computer, earlier))


@pytest.mark.parametrize(
    "value",
    [
        "0" * 32,
        "FFFFFFFF-FFFF-FFFF-FFFF-FFFFFFFFFFFF",
        "03000200-0400-0500-0006-000700080009",
        "00020003-0004-0005-0006-000700080009",
        "uninitialized",
    ],
)
def test_a_placeholder_does_not_count(be, value):
    assert be(value, SYSTEM) == be(system=SYSTEM)
    assert be(value, value, [DOCK]) == DOCK.hostid


@pytest.mark.parametrize(
    "value",
    [
        "6AB5B300-538D-1014-9FB5-B0684D007B53",
        "00B3B56A-8D53-1410-9FB5-B0684D007B53",
        "02000100-0300-0400-0005-000600070008",
        "01020304-0506-0708-090A-0B0C0D0E0F10",
        "04030201-0605-0807-090A-0B0C0D0E0F10",
        "11111111-2222-3333-4444-555555555555",
    ],
)
def test_a_shared_id_gives_way_to_an_own_one_and_its_licenses_stay_valid(be, local_license, value):
    shared = computer._hash_id(value.replace("-", "").lower())
    own, neighbor = be(system=SYSTEM), be(value, SYSTEM[::-1])
    assert be(value, SYSTEM) == own
    assert not is_this_computer(neighbor)
    sold = issue_license(local_license.key, vendor="acme", hostid=shared, features=[Feature("CAM")])
    install_license(sold, **local_license.arguments)
    checkout("CAM", **local_license.arguments).checkin()
    be(FIRMWARE, SYSTEM)
    assert not is_this_computer(shared)


def test_a_trial_goes_on_when_the_id_changes(be, local_license):
    local_license.write_trial("CAM", days=30)
    be(FIRMWARE, SYSTEM)
    with checkout("CAM", **local_license.arguments) as lease:
        last_day = lease.license_expires
    local_license.move_clock(days=10)
    be(system=SYSTEM)
    with checkout("CAM", **local_license.arguments) as lease:
        assert lease.license_expires == last_day


def test_an_address_after_zeros_is_no_placeholder():
    assert is_unique_uuid("00000000-0000-0000-0000-0A0B0C0D0E0F")


@pytest.mark.parametrize(
    "licensed, name, fits",
    [
        ("studio-7.local", "studio-7", True),
        ("studio-7.local", "Studio-7.office.example", True),
        ("studio-7", "studio-7.local", True),
        ("studio-7.local", "studio-70.local", False),
        ("10.0.0.7", "10.0.0.8", False),
    ],
)
def test_the_domain_of_a_host_name_does_not_count(be, licensed, name, fits):
    be(name=name)
    assert is_this_computer(f"HOSTNAME={licensed}") is fits


def test_the_uuid_is_found_among_the_tables_of_the_firmware():
    bios = bytes([0, 6, 0, 0, 0, 0]) + b"Maker\0Version\0\0"
    bare = bytes([2, 4, 0, 0]) + b"\0\0"
    system = bytes([1, 25, 0, 0, 1, 2, 3, 4]) + UUID(FIRMWARE).bytes_le + b"\6Laptop\0\0"
    tables = bios + bare + system
    assert find_uuid(tables) == FIRMWARE
    assert {find_uuid(tables[:end]) for end in range(len(bios + bare) + 24)} == {""}
    assert find_uuid(bytes(64)) == ""


@pytest.mark.parametrize(
    "facts, said",
    [
        ({"system": SYSTEM, "adapters": [WIFI]}, ""),
        ({"adapters": [WIFI]}, "random"),
        ({}, "host name"),
    ],
)
def test_the_command_prints_it_and_warns_of_a_weak_one(be, capsys, facts, said):
    wanted = be(**facts)
    assert cli.main(["license", "hostid", "--computer"]) == 0
    output = capsys.readouterr()
    assert output.out == f"{wanted}\n"
    assert bool(output.err) == bool(said)
    assert said in output.err
    cli.main(["license", "hostid", "--computer", "--json"])
    assert json.loads(capsys.readouterr().out) == {"computer_id": wanted, "lasting": not said}


@windows_only
def test_windows_gives_the_tables_of_the_firmware():
    from palclient.platforms.windows.machine import read_smbios_tables

    assert UUID(find_uuid(read_smbios_tables()))
    assert is_unique_uuid(machine.read_machine_id())

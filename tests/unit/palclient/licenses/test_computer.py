"""How ``computer_id`` is derived, and which host IDs match this computer."""

import hmac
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

FIRMWARE_UUID = "4c4c4544-0042-3510-8054-b7c04f4e3732"
MACHINE_ID = "8f14e45fceea167a5a36dedd4bea2543"
DOCK_ADAPTER = EthernetHostId(hostid="A40000000001", interface="dock", is_stable=True)
WIFI_ADAPTER = EthernetHostId(
    hostid="7A0000000002", interface="wlan0", is_stable=False, is_software_assigned=True
)


@pytest.fixture
def simulate_computer(monkeypatch):
    """Return a function that patches this computer's identifiers and returns its computer ID."""

    def simulate_computer(firmware="", system="", adapters=(), name="studio-7"):
        monkeypatch.setattr(machine, "read_firmware_uuid", lambda: firmware)
        monkeypatch.setattr(machine, "read_machine_id", lambda: system)
        monkeypatch.setattr(computer, "machine_ids", lambda: adapters)
        monkeypatch.setattr(socket, "gethostname", lambda: name)
        return computer_id()

    return simulate_computer


def test_computer_id_derivation_is_stable(simulate_computer):
    """Issued licenses contain these IDs, so changing the hash would invalidate them."""
    assert simulate_computer(FIRMWARE_UUID) == "BDA9882D5870"
    assert simulate_computer(system=MACHINE_ID) == "4FDE42F6D4EE"
    assert simulate_computer() == "0335BCCC43A4"


def test_id_depends_only_on_firmware_uuid_if_available(simulate_computer):
    laptop_id = simulate_computer(FIRMWARE_UUID, MACHINE_ID, [DOCK_ADAPTER, WIFI_ADAPTER])
    # The same laptop is undocked, reinstalled and renamed.
    assert (
        simulate_computer(FIRMWARE_UUID, MACHINE_ID[::-1], [WIFI_ADAPTER], "renamed") == laptop_id
    )
    assert is_this_computer(laptop_id.lower())

    # Another laptop uses the same disk and dock.
    simulate_computer(FIRMWARE_UUID.replace("42", "43"), MACHINE_ID, [DOCK_ADAPTER])
    assert not is_this_computer(laptop_id)


def test_fallback_ids_still_match_once_firmware_uuid_is_readable(simulate_computer):
    """A license may have been issued for the machine ID, a network adapter or the host name."""
    fallback_ids = [
        simulate_computer(system=MACHINE_ID),
        simulate_computer(adapters=[DOCK_ADAPTER]),
        simulate_computer(),
    ]
    assert fallback_ids[1] == DOCK_ADAPTER.hostid
    assert (
        simulate_computer(FIRMWARE_UUID, MACHINE_ID, [WIFI_ADAPTER, DOCK_ADAPTER])
        not in fallback_ids
    )
    assert all(map(is_this_computer, fallback_ids))


@pytest.mark.parametrize(
    "placeholder",
    [
        "0" * 32,
        "FFFFFFFF-FFFF-FFFF-FFFF-FFFFFFFFFFFF",
        "03000200-0400-0500-0006-000700080009",
        "00020003-0004-0005-0006-000700080009",
        "uninitialized",
    ],
)
def test_placeholder_uuid_falls_back_to_next_identifier(simulate_computer, placeholder):
    assert simulate_computer(firmware=placeholder, system=MACHINE_ID) == simulate_computer(
        system=MACHINE_ID
    )
    adapter_id = simulate_computer(
        firmware=placeholder, system=placeholder, adapters=[DOCK_ADAPTER]
    )
    assert adapter_id == DOCK_ADAPTER.hostid


@pytest.mark.parametrize(
    "shared_uuid",
    [
        "6AB5B300-538D-1014-9FB5-B0684D007B53",
        "00B3B56A-8D53-1410-9FB5-B0684D007B53",
        "02000100-0300-0400-0005-000600070008",
        "01020304-0506-0708-090A-0B0C0D0E0F10",
        "04030201-0605-0807-090A-0B0C0D0E0F10",
        "11111111-2222-3333-4444-555555555555",
    ],
)
def test_shared_uuid_is_skipped_but_existing_licenses_stay_valid(
    simulate_computer, local_license, shared_uuid
):
    """Many PCs share some firmware UUIDs, and release 0.4 derived computer IDs from them."""
    shared_id = computer._hash_id(shared_uuid.replace("-", "").lower())
    unique_id = simulate_computer(system=MACHINE_ID)
    other_computer_id = simulate_computer(shared_uuid, MACHINE_ID[::-1])
    assert simulate_computer(shared_uuid, MACHINE_ID) == unique_id
    assert not is_this_computer(other_computer_id)

    # A license for the old, shared ID still works here.
    license_text = issue_license(
        local_license.key, vendor="acme", hostid=shared_id, features=[Feature("CAM")]
    )
    install_license(license_text, **local_license.arguments)
    checkout("CAM", **local_license.arguments).checkin()
    # It does not match a computer with another firmware UUID.
    simulate_computer(FIRMWARE_UUID, MACHINE_ID)
    assert not is_this_computer(shared_id)


def test_trial_expiry_is_unchanged_when_computer_id_changes(simulate_computer, local_license):
    local_license.write_trial("CAM", days=30)
    simulate_computer(FIRMWARE_UUID, MACHINE_ID)
    with checkout("CAM", **local_license.arguments) as lease:
        expiry = lease.license_expires

    local_license.move_clock(days=10)
    simulate_computer(system=MACHINE_ID)
    with checkout("CAM", **local_license.arguments) as lease:
        assert lease.license_expires == expiry


def test_zero_padded_mac_address_is_unique_uuid():
    """A firmware UUID of zeros and a MAC address must not be mistaken for a placeholder."""
    assert is_unique_uuid("00000000-0000-0000-0000-0A0B0C0D0E0F")


@pytest.mark.parametrize(
    "licensed_name, name, matches",
    [
        ("studio-7.local", "studio-7", True),
        ("studio-7.local", "Studio-7.office.example", True),
        ("studio-7", "studio-7.local", True),
        ("studio-7.local", "studio-70.local", False),
        ("10.0.0.7", "10.0.0.8", False),
    ],
)
def test_hostname_match_ignores_domain(simulate_computer, licensed_name, name, matches):
    simulate_computer(name=name)
    assert is_this_computer(f"HOSTNAME={licensed_name}") is matches


def test_find_uuid_parses_smbios_and_tolerates_truncation():
    # Each table starts with its type and length. Type 1 has the UUID in bytes 8 to 23.
    bios_table = bytes([0, 6, 0, 0, 0, 0]) + b"Maker\0Version\0\0"
    table_without_strings = bytes([2, 4, 0, 0]) + b"\0\0"
    system_table = bytes([1, 25, 0, 0, 1, 2, 3, 4]) + UUID(FIRMWARE_UUID).bytes_le + b"\6Laptop\0\0"
    tables = bios_table + table_without_strings + system_table

    assert find_uuid(tables) == FIRMWARE_UUID
    assert {
        find_uuid(tables[:end]) for end in range(len(bios_table + table_without_strings) + 24)
    } == {""}
    assert find_uuid(bytes(64)) == ""


@pytest.mark.parametrize(
    "hardware, warning",
    [
        ({"system": MACHINE_ID, "adapters": [WIFI_ADAPTER]}, ""),
        ({"adapters": [WIFI_ADAPTER]}, "random"),
        ({}, "host name"),
    ],
)
def test_hostid_command_prints_computer_id_and_warns_if_unstable(
    simulate_computer, capsys, hardware, warning
):
    expected_id = simulate_computer(**hardware)
    assert cli.main(["license", "hostid", "--computer"]) == 0
    output = capsys.readouterr()
    assert output.out == f"{expected_id}\n"
    assert bool(output.err) == bool(warning)
    assert warning in output.err

    cli.main(["license", "hostid", "--computer", "--json"])
    assert json.loads(capsys.readouterr().out) == {
        "computer_id": expected_id,
        "lasting": not warning,
    }


@windows_only
def test_firmware_uuid_and_machine_id_are_readable_on_windows():
    from palclient.platforms.windows.machine import read_smbios_tables

    assert UUID(find_uuid(read_smbios_tables()))
    assert is_unique_uuid(machine.read_machine_id())


def test_computer_id_is_unchanged_if_fips_mode_refuses_short_keys(simulate_computer, monkeypatch):
    def strict_digest(key, *arguments, digest=hmac.digest):
        if len(key) < 14:
            raise ValueError("[Provider routines] invalid key length")
        return digest(key, *arguments)

    monkeypatch.setattr(hmac, "digest", strict_digest)
    assert simulate_computer(name="studio-7") == "0335BCCC43A4"

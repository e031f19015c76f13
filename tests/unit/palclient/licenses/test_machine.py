"""``palclient license hostid``: which Ethernet addresses identify a machine."""

from __future__ import annotations

import json
import sys
import uuid
from pathlib import Path

import pytest

from palclient import cli
from palclient.licenses import machine
from palclient.licenses.machine import EthernetHostId, machine_ids

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="POSIX only: the links of /sys")

ARPHRD_INFINIBAND = 32
ARPHRD_LOOPBACK = 772


def add_interface(
    root: Path, name: str, ifindex: int, *, device: str = "", **overrides: object
) -> None:
    """Add a network interface to a fake sysfs tree. Only physical adapters have a ``device``.

    The default MAC address ends in ``ifindex``.
    """
    directory = root / "net" / name
    directory.mkdir(parents=True)
    attributes = {
        "address": f"0a:00:27:00:00:{ifindex:02x}",
        "type": 1,
        "ifindex": ifindex,
        "iflink": ifindex,
        "addr_assign_type": 0,
    }
    for attribute, value in (attributes | overrides).items():
        (directory / attribute).write_text(f"{value}\n", "ascii")
    if device:
        (root / device).mkdir(parents=True, exist_ok=True)
        (directory / "device").symlink_to(root / device)


def list_hostids(root: Path) -> list[tuple[str, str]]:
    """Return the (interface, host ID) pairs that machine_ids finds in a fake sysfs tree."""
    return [(adapter.interface, adapter.hostid) for adapter in machine_ids(root / "net")]


def test_physical_adapters_are_listed_most_stable_first(tmp_path: Path) -> None:
    """Loopback, InfiniBand and virtual interfaces are omitted.

    Software-assigned addresses (wlan0) and USB adapters (dock) come last.
    """
    add_interface(tmp_path, "lo", ifindex=1, type=ARPHRD_LOOPBACK, address="00:00:00:00:00:00")
    add_interface(tmp_path, "dock", ifindex=2, device="pci/usb2/2-1")
    add_interface(tmp_path, "wlan0", ifindex=3, device="pci/03", addr_assign_type=3)
    add_interface(tmp_path, "eth10", ifindex=10, device="pci/10")
    add_interface(tmp_path, "eth9", ifindex=9, device="pci/09")
    add_interface(
        tmp_path,
        "ib0",
        ifindex=11,
        device="pci/11",
        type=ARPHRD_INFINIBAND,
        address=":".join(["0a"] * 20),
    )
    add_interface(tmp_path, "docker0", ifindex=12)
    add_interface(tmp_path, "veth1", ifindex=13, iflink=2)
    assert list_hostids(tmp_path) == [
        ("eth9", "0A0027000009"),
        ("eth10", "0A002700000A"),
        ("wlan0", "0A0027000003"),
        ("dock", "0A0027000002"),
    ]


def test_bonded_adapters_yield_one_hostid(tmp_path: Path) -> None:
    """Linux gives all members of a bond the same address."""
    address = "0a:00:27:00:00:99"
    add_interface(tmp_path, "eth0", ifindex=2, device="pci/2", address=address)
    add_interface(tmp_path, "eth1", ifindex=3, device="pci/3")
    add_interface(tmp_path, "eth2", ifindex=4, device="pci/4", address=address)
    add_interface(tmp_path, "bond0", ifindex=5, address=address)
    assert list_hostids(tmp_path) == [("eth0", "0A0027000099"), ("eth1", "0A0027000003")]


def test_container_uses_veth_interface_as_unstable_hostid(tmp_path: Path) -> None:
    """A container has no physical adapter. ``iflink`` is the index of its veth peer."""
    add_interface(tmp_path, "lo", ifindex=1, type=ARPHRD_LOOPBACK, address="00:00:00:00:00:00")
    add_interface(tmp_path, "ifb0", ifindex=2)
    add_interface(tmp_path, "eth0", ifindex=7, iflink=8, addr_assign_type=3)
    expected = EthernetHostId(hostid="0A0027000007", interface="eth0", is_stable=False)
    assert machine_ids(tmp_path / "net") == (expected,)


def test_only_virtual_interface_is_used_even_without_visible_peer(
    tmp_path: Path,
) -> None:
    """Both ends of a veth pair can have the same index, which makes them look unpaired."""
    add_interface(tmp_path, "lo", ifindex=1, type=ARPHRD_LOOPBACK, address="00:00:00:00:00:00")
    add_interface(tmp_path, "eth0", ifindex=2)
    assert list_hostids(tmp_path) == [("eth0", "0A0027000002")]


@pytest.mark.parametrize("address, expected_count", [(0x0A0027000001, 1), (0x0B0027000001, 0)])
def test_macos_uses_uuid_getnode_unless_address_is_random(
    address: int, expected_count: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If ``uuid.getnode`` finds no address, it returns a random one with the multicast bit set."""
    monkeypatch.setattr(sys, "platform", "darwin")
    monkeypatch.setattr(machine, "read_adapters", dict)  # a Mac would list its own
    monkeypatch.setattr(uuid, "getnode", lambda: address)
    assert [adapter.hostid for adapter in machine_ids()] == ["0A0027000001"] * expected_count


@pytest.mark.parametrize(
    "hostids, exit_code, warning",
    [
        ([], 1, "no Ethernet address"),
        ([("0A0027000001", True)], 0, ""),
        ([("0A0027000001", True), ("0A0027000002", True)], 0, "only one of these"),
        ([("0A0027000001", False)], 0, "eth0 is a virtual interface"),
    ],
)
def test_hostid_command_prints_ids_to_stdout_and_warnings_to_stderr(
    hostids: list[tuple[str, bool]],
    exit_code: int,
    warning: str,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    adapters = tuple(
        EthernetHostId(hostid=hostid, interface="eth0", is_stable=is_stable)
        for hostid, is_stable in hostids
    )
    monkeypatch.setattr("palclient.cli.license.hostid.machine_ids", lambda: adapters)

    assert cli.main(["license", "hostid"]) == exit_code
    output = capsys.readouterr()
    assert output.out.split() == [hostid for hostid, _ in hostids]
    assert warning in output.err
    assert bool(warning) == bool(output.err)

    assert cli.main(["license", "hostid", "--json"]) == exit_code
    json_hostids = json.loads(capsys.readouterr().out)["hostids"]
    assert json_hostids == [
        {"hostid": hostid, "interface": "eth0", "lasting": is_stable}
        for hostid, is_stable in hostids
    ]


@pytest.mark.skipif(sys.platform != "linux", reason="Linux only: /sys/class/net")
def test_real_sysfs_yields_six_byte_hostids() -> None:
    assert machine.SYSFS_NET_PATH.is_dir()
    assert all(len(bytes.fromhex(adapter.hostid)) == 6 for adapter in machine_ids())


def test_hostid_command_warns_about_random_and_shared_addresses(tmp_path, capsys, monkeypatch):
    add_interface(tmp_path, "eth0", ifindex=2, device="pci/2")
    # VMware uses this address on every host.
    add_interface(tmp_path, "vmnet", ifindex=3, device="pci/3", address="00:50:56:c0:00:08")
    # Type 1 is a random address, and type 3 one set by software.
    add_interface(tmp_path, "wlan0", ifindex=4, device="pci/4", addr_assign_type=1)
    add_interface(tmp_path, "wlan1", ifindex=5, device="pci/5", addr_assign_type=3)
    adapters = machine_ids(tmp_path / "net")
    assert [adapter.is_stable for adapter in adapters] == [True, False, False, False]

    monkeypatch.setattr("palclient.cli.license.hostid.machine_ids", lambda: adapters)
    assert cli.main(["license", "hostid"]) == 0
    output = capsys.readouterr()
    assert output.out.split() == [adapter.hostid for adapter in adapters]
    for warning in (
        "vmnet is the same on many",
        "wlan0 is random",
        "wlan1 is random",
        "--computer",
    ):
        assert warning in output.err

"""The advice for a license that was issued for another MAC address."""

import pytest

from palclient.errors import ConfigError
from palclient.licenses import server_host
from palclient.licenses.machine import EthernetHostId
from palserver.config.host import container

VETH = EthernetHostId(hostid="7E11D0A4C3B2", interface="eth0", is_stable=False)
VPN = EthernetHostId(hostid="00FF3A90C1D2", interface="TAP-Windows", is_stable=False)
CISCO_VPN = EthernetHostId(hostid="00059A3C7A00", interface="Ethernet 2", is_stable=False)
ETHERNET = EthernetHostId(hostid="3C7C3F1E5A60", interface="Ethernet", is_stable=True)
RANDOMIZED_WIFI = EthernetHostId(
    hostid="DA41B7090C11", interface="wlan0", is_stable=False, is_software_assigned=True
)


@pytest.fixture
def get_advice(config_dir, monkeypatch):
    """A function that returns the advice of error -9 for these adapters and SERVER lines."""

    def get_advice(adapters, servers):
        for module in (container, server_host):
            monkeypatch.setattr(module, "machine_ids", lambda: adapters)
        config_dir.write_license(servers=servers)
        with pytest.raises(ConfigError, match=r"\(-9\)") as exc_info:
            config_dir.load()
        return exc_info.value.advice

    return get_advice


@pytest.mark.parametrize("key_field", ["", f" KEY={'ab' * 32}"])
def test_container_is_first_told_to_set_licensed_address(get_advice, key_field):
    first, second = get_advice([VETH], f"SERVER lic1 02a1b2c3d4e5 27000{key_field}").splitlines()
    assert first.startswith("A recreated container gets a new MAC address.")
    assert "--mac-address" in first
    assert "02:A1:B2:C3:D4:E5" in first
    assert "publisher" in second


def test_container_of_triad_is_told_each_licensed_address(get_advice):
    servers = "SERVER a 020000000001 1\nSERVER b HOSTNAME=b 1\nSERVER c 020000000003 1"
    assert "02:00:00:00:00:01 for a, 02:00:00:00:00:03 for c." in get_advice([VETH], servers)


@pytest.mark.parametrize(
    "adapters, hostid",
    [
        ([ETHERNET], "02A1B2C3D4E5"),
        ([ETHERNET, VPN], "02A1B2C3D4E5"),
        ([RANDOMIZED_WIFI, VPN], "02A1B2C3D4E5"),
        ([CISCO_VPN], "02A1B2C3D4E5"),
        ([], "02A1B2C3D4E5"),
        ([VETH], "HOSTNAME=elsewhere"),
        ([VETH], "HOSTNAME=02a1b2c3d4e5"),  # A container's default host name looks like this.
        ([VETH], "1234ABCD"),
    ],
)
def test_other_mismatch_gets_no_container_advice(get_advice, adapters, hostid):
    advice = get_advice(adapters, f"SERVER lic1 {hostid} 27000")
    assert advice.startswith("Start the server on the licensed machine")
    assert "container" not in advice

"""Detection of this machine's IP addresses, in a private network namespace."""

import shutil
import subprocess
import sys

import pytest

from tests.support.processes.children import WAIT_TIMEOUT_S
from tests.support.systems import needs_linux

pytestmark = needs_linux("network namespaces")

NETWORK_SETUP_SCRIPT = """
ip link set lo up
ip link add veth0 type veth peer name veth1
ip link set veth0 up
ip link set veth1 up
for host in 5 6; do
    ip address add 192.0.2.$host/24 dev veth0
    ip address add 2001:db8::$host/64 dev veth0 nodad
done
ip route add default dev veth0
echo $0 > /proc/sys/net/ipv4/ip_nonlocal_bind
echo $0 > /proc/sys/net/ipv6/ip_nonlocal_bind
echo ready
exec "$@"
"""
PROGRAM = r"""
import sys
from palclient.licenses.file.reader import read_license_file
from palclient.licenses.server_host import get_local_hostids
from palclient.platforms.addresses import is_local_address

print(*filter(is_local_address, sys.argv[1:]))
for host, licensed in ((6, 6), (5, 6), (5, 7)):
    hostid = f"INTERNET=192.0.2.{licensed}"
    text = f"SERVER 192.0.2.{host} {hostid} 27011\nVENDOR v\nFEATURE F v 1 permanent 1 SIGN=12\n"
    print(hostid in get_local_hostids(read_license_file(text.encode())))
"""
LOCAL_ADDRESSES = ["192.0.2.5", "192.0.2.6", "2001:db8::5", "2001:db8::6", "127.0.0.9"]
OTHER_ADDRESSES = ["192.0.2.7", "192.0.2.255", "233.252.0.1", "2001:db8::7", "::", "192.0.2.*"]


@pytest.mark.skipif(not shutil.which("unshare"), reason="needs unshare")
@pytest.mark.parametrize("nonlocal_bind", ["0", "1"])
def test_secondary_address_is_local_but_subnet_neighbor_is_not(nonlocal_bind):
    """Only an interface's own addresses are local, even if Linux allows binding any address.

    In a private network namespace, the child prints the addresses that it considers local. It then
    checks three INTERNET= host IDs: two for a secondary address (True), and one for a neighbor in
    the subnet (False).
    """
    namespace = [
        "unshare",
        "--map-root-user",
        "--net",
        "sh",
        "-ec",
        NETWORK_SETUP_SCRIPT,
        nonlocal_bind,
    ]
    command = [*namespace, sys.executable, "-c", PROGRAM, *LOCAL_ADDRESSES, *OTHER_ADDRESSES]
    result = subprocess.run(
        command, capture_output=True, text=True, timeout=WAIT_TIMEOUT_S, check=False
    )
    if not result.stdout:
        pytest.skip(f"cannot set up a network namespace: {result.stderr}")
    assert result.stdout.split() == ["ready", *LOCAL_ADDRESSES, "True", "True", "False"], (
        result.stderr
    )

"""Virtual hosts: network namespaces with their own hosts files, connected by a router.

The router is also a firewall; see ``tests.system.hosts.firewall``. Everything is removed at the end
of the ``with`` block. If the test process is killed, its children die with it, and the next run
removes the namespaces.
"""

from __future__ import annotations

import ctypes
import os
import re
import shutil
import subprocess
from collections.abc import Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from tests.system.hosts.firewall import Firewall

NAMESPACE_PREFIX = "palclient-"
NETNS_CONFIG_DIR = Path("/etc/netns")
"""``ip netns exec`` mounts a namespace's files in this directory over those in /etc."""

SUBNET_PREFIX = "10.77.0."
ROUTER = f"{SUBNET_PREFIX}254"
REQUIRED_COMMANDS = ("ip", "setpriv", "sysctl", "nft", "conntrack")
COMMAND_TIMEOUT_S = 60.0
CLONE_NEWNET = 0x40000000


def ip(*arguments: str) -> str:
    """Run ``ip``, and return what it prints."""
    result = subprocess.run(
        ["ip", *arguments], capture_output=True, text=True, timeout=COMMAND_TIMEOUT_S, check=False
    )
    assert result.returncode == 0, f"ip {' '.join(arguments)}: {result.stderr}"
    return result.stdout


def namespace_skip_reason() -> str:
    """Return why network namespaces cannot be used here, or an empty string if they can."""
    if missing := [name for name in REQUIRED_COMMANDS if shutil.which(name) is None]:
        return f"needs Linux, with the commands {', '.join(missing)}"
    if os.geteuid() != 0:
        return "needs root, to create network namespaces"
    name = f"{NAMESPACE_PREFIX}{os.getpid()}-try"
    try:
        ip("netns", "add", name)
    except AssertionError as error:
        return f"cannot create network namespaces here: {error}"
    ip("netns", "delete", name)
    return ""


class VirtualHost:
    """A network namespace with one interface, ``eth0``."""

    def __init__(self, name: str, namespace: str, number: int, router: Firewall) -> None:
        self.name = name
        self.namespace = namespace
        self._router = router
        self.address = f"{SUBNET_PREFIX}{number}"
        self.hostid = f"0A00270000{number:02X}"

    def command(self, *arguments: str) -> list[str]:
        """Return a command line that runs ``arguments`` on this machine.

        The command keeps the PID of the started process, and is killed when the test process exits.
        """
        return ["ip", "netns", "exec", self.namespace, "setpriv", "--pdeathsig", "KILL", *arguments]

    def run(self, *command: str) -> str:
        """Run a command on this machine, and return its output."""
        return ip("netns", "exec", self.namespace, *command)

    def set_link(self, state: str) -> None:
        """Set the network link ``down`` or ``up``."""
        ip("-n", self.namespace, "link", "set", "eth0", state)

    def connect(self) -> None:
        """Connect the machine to the router."""
        mac_address = ":".join(re.findall("..", self.hostid))
        ip(
            *("-n", self.namespace, "link", "add", "eth0", "address", mac_address),
            *("type", "veth", "peer", "name", self.name, "netns", self._router.namespace),
        )
        ip("-n", self._router.namespace, "link", "set", "dev", self.name, "up")
        # Proxy ARP makes the machines appear to share a subnet, although all traffic is routed.
        self._router.run(
            *("sysctl", "-qw", f"net.ipv4.conf.{self.name}.proxy_arp=1"),
            f"net.ipv4.neigh.{self.name}.proxy_delay=0",
        )
        for link in ("lo", "eth0"):
            ip("-n", self.namespace, "link", "set", link, "up")
        self._configure_address("add")

    def change_address(self, number: int) -> None:
        """Change the last byte of the machine's IP address, which breaks its open connections."""
        self._configure_address("delete")
        self.address = f"{SUBNET_PREFIX}{number}"
        self._configure_address("add")

    def _configure_address(self, action: str) -> None:
        """``add`` or ``delete`` the machine's IP address, and the router's route to it."""
        ip("-n", self.namespace, "address", action, f"{self.address}/24", "dev", "eth0")
        route = (self.address, "dev", self.name, "src", ROUTER)
        ip("-n", self._router.namespace, "route", action, *route)

    def write_hosts(self, addresses: Iterable[tuple[str, str]]) -> None:
        """Replace the machine's hosts file with these (address, name) pairs."""
        lines = [("127.0.0.1", "localhost"), *addresses]
        text = "".join(f"{address} {name}\n" for address, name in lines)
        # Write in place, because running processes have this file bind-mounted.
        (NETNS_CONFIG_DIR / self.namespace / "hosts").write_text(text, "ascii")


@dataclass(frozen=True, slots=True, kw_only=True)
class VirtualNetwork:
    """Machines by name, and the firewall between them."""

    machines: Mapping[str, VirtualHost]
    firewall: Firewall

    def addresses(self) -> list[tuple[str, str]]:
        """Return the address and the name of each machine."""
        return [(machine.address, machine.name) for machine in self.machines.values()]

    def heal(self) -> None:
        """Remove firewall faults, and restore links and hosts files. Changed addresses remain."""
        self.firewall.heal()
        for machine in self.machines.values():
            machine.set_link("up")
            machine.write_hosts(self.addresses())


@contextmanager
def create_network(*names: str) -> Iterator[VirtualNetwork]:
    """Create a router and one network namespace per host name, and remove them afterwards."""
    _remove_leftovers()
    prefix = f"{NAMESPACE_PREFIX}{os.getpid()}"
    router = f"{prefix}-router"
    with ExitStack() as cleanup:
        NETNS_CONFIG_DIR.mkdir(exist_ok=True)  # Never removed, because parallel tests share it.
        _add_namespace(router, cleanup)
        firewall = Firewall(router)
        firewall.run("sysctl", "-qw", "net.ipv4.ip_forward=1")
        firewall.set_up()
        ip("-n", router, "link", "set", "lo", "up")
        ip("-n", router, "address", "add", ROUTER, "dev", "lo")
        machines = {
            name: VirtualHost(name, f"{prefix}-{name}", number, firewall)
            for number, name in enumerate(names, start=1)
        }
        virtual_network = VirtualNetwork(machines=machines, firewall=firewall)
        for machine in machines.values():
            _add_namespace(machine.namespace, cleanup)
            config_dir = NETNS_CONFIG_DIR / machine.namespace
            cleanup.callback(shutil.rmtree, config_dir)
            config_dir.mkdir()
            machine.write_hosts(virtual_network.addresses())
            machine.connect()
        yield virtual_network


@contextmanager
def enter_namespace(namespace: str) -> Iterator[None]:
    """Let this thread open sockets in a network namespace. They stay there."""
    libc = ctypes.CDLL(None, use_errno=True)
    with open("/proc/thread-self/ns/net") as original, open(f"/run/netns/{namespace}") as target:
        assert libc.setns(target.fileno(), CLONE_NEWNET) == 0, os.strerror(ctypes.get_errno())
        try:
            yield
        finally:
            assert libc.setns(original.fileno(), CLONE_NEWNET) == 0


def _add_namespace(name: str, cleanup: ExitStack) -> None:
    ip("netns", "add", name)
    cleanup.callback(ip, "netns", "delete", name)


def _remove_leftovers() -> None:
    """Delete the network namespaces of test processes that no longer exist."""
    for line in ip("netns", "list").splitlines():
        match = re.match(rf"{NAMESPACE_PREFIX}(\d+)-\S+", line)
        if match and not Path("/proc", match[1]).exists():
            with suppress(AssertionError):  # A parallel test may have been faster.
                ip("netns", "delete", match[0])
            shutil.rmtree(NETNS_CONFIG_DIR / match[0], ignore_errors=True)

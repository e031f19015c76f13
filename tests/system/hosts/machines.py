"""Machines for tests: network namespaces, each with its own hosts file, and a router between them.

The router is also a firewall, see ``tests.system.hosts.firewall``. Everything is removed at the end
of the ``with`` block. If the test program was killed, its programs end with it, and the next run
removes the rest.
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

PREFIX = "palclient-"
OWN_FILES = Path("/etc/netns")
"""``ip netns exec`` shows the files of a machine here in place of those in /etc."""

NETWORK = "10.77.0."
ROUTER = f"{NETWORK}254"
COMMANDS = ("ip", "setpriv", "sysctl", "nft", "conntrack")
COMMAND_LIMIT_S = 60.0
CLONE_NEWNET = 0x40000000


def ip(*words: str) -> str:
    """Run ``ip``, and return what it prints."""
    done = subprocess.run(
        ["ip", *words], capture_output=True, text=True, timeout=COMMAND_LIMIT_S, check=False
    )
    assert done.returncode == 0, f"ip {' '.join(words)}: {done.stderr}"
    return done.stdout


def why_not() -> str:
    """Return why this machine cannot make others, or an empty text."""
    if missing := [name for name in COMMANDS if shutil.which(name) is None]:
        return f"needs Linux, with the commands {', '.join(missing)}"
    if os.geteuid() != 0:
        return "needs root, to create network namespaces"
    name = f"{PREFIX}{os.getpid()}-try"
    try:
        ip("netns", "add", name)
    except AssertionError as refused:
        return f"cannot create network namespaces here: {refused}"
    ip("netns", "delete", name)
    return ""


class Machine:
    """A machine with one network adapter, ``eth0``."""

    def __init__(self, name: str, space: str, number: int, router: Firewall) -> None:
        self.name = name
        self.space = space
        self._router = router
        self.address = f"{NETWORK}{number}"
        self.hostid = f"0A00270000{number:02X}"

    def command(self, *words: str) -> list[str]:
        """Return the command that runs ``words`` on this machine.

        It has the id of the process that is started, and is killed when this program ends.
        """
        return ["ip", "netns", "exec", self.space, "setpriv", "--pdeathsig", "KILL", *words]

    def run(self, *command: str) -> str:
        """Run a command on this machine, and return its output."""
        return ip("netns", "exec", self.space, *command)

    def set_link(self, state: str) -> None:
        """Pull the network cable, or plug it in: ``down`` or ``up``."""
        ip("-n", self.space, "link", "set", "eth0", state)

    def connect(self) -> None:
        """Connect the machine to the router."""
        hardware = ":".join(re.findall("..", self.hostid))
        ip(
            *("-n", self.space, "link", "add", "eth0", "address", hardware),
            *("type", "veth", "peer", "name", self.name, "netns", self._router.space),
        )
        ip("-n", self._router.space, "link", "set", "dev", self.name, "up")
        # The machines see one network: the router answers when one asks for the address of another.
        self._router.run(
            *("sysctl", "-qw", f"net.ipv4.conf.{self.name}.proxy_arp=1"),
            f"net.ipv4.neigh.{self.name}.proxy_delay=0",
        )
        for link in ("lo", "eth0"):
            ip("-n", self.space, "link", "set", link, "up")
        self._change_address("add")

    def move(self, number: int) -> None:
        """Give the machine another address. Its connections have the old one, and are dead."""
        self._change_address("delete")
        self.address = f"{NETWORK}{number}"
        self._change_address("add")

    def _change_address(self, verb: str) -> None:
        ip("-n", self.space, "address", verb, f"{self.address}/24", "dev", "eth0")
        route = (self.address, "dev", self.name, "src", ROUTER)
        ip("-n", self._router.space, "route", verb, *route)

    def write_hosts(self, addresses: Iterable[tuple[str, str]]) -> None:
        """Replace the names that this machine knows, also for programs that run."""
        lines = [("127.0.0.1", "localhost"), *addresses]
        text = "".join(f"{address} {name}\n" for address, name in lines)
        # Written in place: programs see this very file.
        (OWN_FILES / self.space / "hosts").write_text(text, "ascii")


@dataclass(frozen=True, slots=True, kw_only=True)
class Network:
    """Machines by name, and the firewall between them."""

    machines: Mapping[str, Machine]
    firewall: Firewall

    def addresses(self) -> list[tuple[str, str]]:
        """Return the address and the name of each machine."""
        return [(each.address, each.name) for each in self.machines.values()]

    def heal(self) -> None:
        """Repair what the tests break. Each machine keeps its address."""
        self.firewall.heal()
        for machine in self.machines.values():
            machine.set_link("up")
            machine.write_hosts(self.addresses())


@contextmanager
def network(*names: str) -> Iterator[Network]:
    """Create machines that know each other by name."""
    _remove_leftovers()
    run = f"{PREFIX}{os.getpid()}"
    router = f"{run}-router"
    with ExitStack() as removed:
        OWN_FILES.mkdir(exist_ok=True)  # Never removed, because parallel tests share it.
        _add_space(router, removed)
        firewall = Firewall(router)
        firewall.run("sysctl", "-qw", "net.ipv4.ip_forward=1")
        firewall.set_up()
        ip("-n", router, "link", "set", "lo", "up")
        ip("-n", router, "address", "add", ROUTER, "dev", "lo")
        made = {
            name: Machine(name, f"{run}-{name}", number, firewall)
            for number, name in enumerate(names, start=1)
        }
        joined = Network(machines=made, firewall=firewall)
        for machine in made.values():
            _add_space(machine.space, removed)
            files = OWN_FILES / machine.space
            removed.callback(shutil.rmtree, files)
            files.mkdir()
            machine.write_hosts(joined.addresses())
            machine.connect()
        yield joined


@contextmanager
def enter_namespace(space: str) -> Iterator[None]:
    """Let this thread open sockets in a network namespace. They stay there."""
    libc = ctypes.CDLL(None, use_errno=True)
    with open("/proc/thread-self/ns/net") as home, open(f"/run/netns/{space}") as away:
        assert libc.setns(away.fileno(), CLONE_NEWNET) == 0, os.strerror(ctypes.get_errno())
        try:
            yield
        finally:
            assert libc.setns(home.fileno(), CLONE_NEWNET) == 0


def _add_space(name: str, removed: ExitStack) -> None:
    ip("netns", "add", name)
    removed.callback(ip, "netns", "delete", name)


def _remove_leftovers() -> None:
    """Remove the machines of test programs that no longer run."""
    for line in ip("netns", "list").splitlines():
        ours = re.match(rf"{PREFIX}(\d+)-\S+", line)
        if ours and not Path("/proc", ours[1]).exists():
            with suppress(AssertionError):  # A parallel test may have been faster.
                ip("netns", "delete", ours[0])
            shutil.rmtree(OWN_FILES / ours[0], ignore_errors=True)

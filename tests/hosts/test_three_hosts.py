"""Three license servers on machines of their own, by the commands of docs/howto/three-hosts.md."""

from __future__ import annotations

import json
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from itertools import permutations
from pathlib import Path

import pytest
import trustme

from tests.children import Child, clean_environment, wait_until
from tests.hosts.machines import Machine, network, why_not
from tools.markdown import ROOT, blocks

BLOCKS = tuple(blocks(ROOT / "docs" / "howto" / "three-hosts.md"))
OLD, NEW = ("lic1", "lic2", "lic3"), ("new1", "new2", "new3")
COMMAND_LIMIT_S = 60.0

APPLICATION = """
import json, sys
from palclient import Client, PalError

def seats_in_use():
    try:
        return sum(feature.in_use for feature in client.usage())
    except PalError:
        return None

with Client(timeout=30, reacquire="never") as client, client.checkout("RISK_IND80") as lease:
    print("holds a seat", flush=True)
    for _ in sys.stdin:
        lease.ensure_held()
        nodes = {node.endpoint.host: node.state for node in client.status().nodes}
        print(json.dumps({"id": lease.id, "in_use": seats_in_use(), **nodes}), flush=True)
"""
"""Holds a seat, and reports how it is for each line that it reads."""

pytestmark = [pytest.mark.slow, pytest.mark.real, pytest.mark.timeout(600)]

Hosts = Mapping[str, Machine]


@pytest.fixture(scope="module")
def hosts() -> Iterator[Hosts]:
    """Six servers and a client."""
    reason = why_not()
    if reason:
        pytest.skip(reason)
    with network(*OLD, *NEW, "pc1") as made:
        yield made.machines


# ----------------------------------------------------------------------------- commands of the page


def command(words: str) -> str:
    """Return the command of the page that contains ``words``."""
    (found,) = (block.text for block in BLOCKS if block.kind == "sh" and words in block.text)
    return found


def shell(machine: Machine, text: str) -> list[str]:
    """Return what runs a text of the page on a machine; a server in the process of the shell."""
    text = text.replace("python -m", f"exec '{sys.executable}' -m")
    palclient = f"palclient() {{ '{sys.executable}' -m palclient \"$@\"; }}"
    return machine.command("sh", "-ec", f"{palclient}\n{text}")


def environment(folder: Path) -> dict[str, str]:
    """Return the environment of a user whose state is in ``folder``."""
    return clean_environment({"XDG_STATE_HOME": str(folder / "state")})


def run(machine: Machine, text: str, folder: Path) -> str:
    """Run a command of the page, and return what it prints."""
    done = subprocess.run(
        shell(machine, text),
        cwd=folder,
        env=environment(folder),
        capture_output=True,
        text=True,
        timeout=COMMAND_LIMIT_S,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def write_license(hosts: Hosts, names: Sequence[str], folder: Path) -> None:
    """Ask each server for its host ID, and write the license as the publisher does."""
    text = command("license new")
    for old, name in zip(OLD, names, strict=True):
        hostid = run(hosts[name], command("license hostid"), folder).strip()
        assert hostid == hosts[name].hostid
        text = text.replace(f"@{old}", f"@{name}").replace(hosts[old].hostid, hostid)
    run(hosts["pc1"], text, folder)


class Triad:
    """Three servers, each with a folder and a copy of the license.

    ``way`` is a word of the command that starts them.
    """

    def __init__(self, hosts: Hosts, names: Sequence[str], folder: Path, way: str) -> None:
        self._hosts = hosts
        self._way = way
        self._folder = folder
        self._running: dict[str, subprocess.Popen[str]] = {}
        folder.mkdir()
        write_license(hosts, names, folder)
        for name in names:
            (folder / name).mkdir()
            shutil.copy(folder / "license.dat", folder / name)

    def start(self, name: str) -> None:
        """Start a server, and wait until it listens."""
        folder = self._folder / name
        server = subprocess.Popen(
            shell(self._hosts[name], command(self._way)),
            cwd=folder,
            env=environment(folder),
            stdout=subprocess.PIPE,
            text=True,
        )
        self._running[name] = server
        assert server.stdout is not None
        assert server.stdout.readline().endswith(f" 27000@{name}\n")

    def signal(self, name: str, number: int) -> None:
        """Send a signal to the process of a server."""
        self._running[name].send_signal(number)

    def kill(self, *names: str) -> None:
        """Kill servers without a goodbye; by default all that run."""
        for name in names or tuple(self._running):
            server = self._running.pop(name)
            server.kill()
            server.communicate(timeout=COMMAND_LIMIT_S)


@contextmanager
def triad_of(
    hosts: Hosts, names: Sequence[str], folder: Path, way: str = "FAKESERVER_SECRET"
) -> Iterator[Triad]:
    """Set up a triad, and end its servers in the end."""
    triad = Triad(hosts, names, folder, way)
    with ExitStack() as ended:
        ended.callback(triad.kill)
        yield triad


# ----------------------------------------------------------------------------------- an application


class Application:
    """A program on the client that holds a seat."""

    def __init__(self, child: Child) -> None:
        self._child = child
        child.wait_for("holds a seat")
        self.id = self.ask()["id"]

    def ask(self) -> dict[str, object]:
        """Return what it knows. It ends with an error if its seat was lost."""
        self._child.send_line()
        answer: dict[str, object] = json.loads(self._child.wait_for("{"))
        return answer

    def wait_until_served(self, by: str | None = None, **states: str) -> None:
        """Wait for a master that counts one seat: that of this program."""

        def is_served() -> bool:
            answer = self.ask()
            assert answer["id"] == self.id
            assert answer["in_use"] in {1, None}, answer
            masters = [name for name, state in answer.items() if state == "master"]
            return (
                answer["in_use"] == 1
                and masters == ([by] if by else masters)
                and states.items() <= answer.items()
            )

        wait_until(is_served, f"one seat at the master {by or ''}, {states}")


@contextmanager
def application(hosts: Hosts, ini: Path) -> Iterator[Application]:
    """Run a program that holds a seat of the servers in an INI file."""
    names = {"PALCLIENT_INI": str(ini)}
    with Child(APPLICATION, environment=names, through=hosts["pc1"].command()) as child:
        yield Application(child)


def write_ini(folder: Path) -> Path:
    """Write the INI file of the page."""
    (text,) = (block.text for block in BLOCKS if block.kind == "ini")
    path = folder / "palclient.ini"
    path.write_text(text, "ascii")
    return path


# -------------------------------------------------------------------------------------------- tests


def test_the_servers_find_each_other_in_every_order(hosts: Hosts, tmp_path: Path) -> None:
    """T5: with PRIMARY_IS_MASTER the order of the start does not matter."""
    ini = write_ini(tmp_path)
    for number, order in enumerate(permutations(OLD)):
        with triad_of(hosts, OLD, tmp_path / str(number)) as triad:
            for name in order:
                triad.start(name)
            with application(hosts, ini) as program:
                program.wait_until_served(by="lic1", lic2="standby", lic3="standby")


def test_the_loss_of_any_server_loses_no_seat(hosts: Hosts, tmp_path: Path) -> None:
    """Killed, frozen or without network: another master serves, and counts the seat once (G2)."""
    with triad_of(hosts, OLD, tmp_path / "triad") as triad, ExitStack() as restored:
        for name in OLD:
            triad.start(name)
        losses: dict[str, tuple[Callable[[str], None], Callable[[str], None]]] = {
            "killed": (triad.kill, triad.start),
            "frozen": (
                lambda name: triad.signal(name, signal.SIGSTOP),
                lambda name: triad.signal(name, signal.SIGCONT),
            ),
            "unplugged": (
                lambda name: hosts[name].set_link("down"),
                lambda name: hosts[name].set_link("up"),
            ),
        }
        for name in OLD:
            restored.callback(hosts[name].set_link, "up")
        with application(hosts, write_ini(tmp_path)) as program:
            program.wait_until_served(by="lic1", lic2="standby", lic3="standby")
            for lose, restore in losses.values():
                for name in OLD:
                    lose(name)
                    program.wait_until_served(
                        by="lic2" if name == "lic1" else "lic1", **{name: "unreachable"}
                    )
                    restore(name)
                    program.wait_until_served(by="lic1", lic2="standby", lic3="standby")


def test_servers_with_certificates_need_no_secret(hosts: Hosts, tmp_path: Path) -> None:
    """Each has one for its name; a server of another authority stays alone."""
    authority, ini = trustme.CA(), write_ini(tmp_path)
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    with open(ini, "a", encoding="ascii") as file:
        file.write("TLS=yes\nCAFILE=ca.pem\n")
    with triad_of(hosts, OLD, tmp_path / "triad", "--tls-cert") as triad:
        for name in OLD:
            folder = tmp_path / "triad" / name
            own = authority if name != "lic3" else trustme.CA()
            own.issue_cert(name).private_key_and_cert_chain_pem.write_to_path(folder / "server.pem")
            own.cert_pem.write_to_path(folder / "ca.pem")
            triad.start(name)
        with application(hosts, ini) as program:
            program.wait_until_served(by="lic1", lic2="standby", lic3="unreachable")


def test_the_page_leads_to_new_servers(hosts: Hosts, tmp_path: Path) -> None:
    """Who runs keeps its seat on the old servers, who starts takes one on the new ones."""
    ini, client = write_ini(tmp_path), hosts["pc1"]
    with (
        triad_of(hosts, OLD, tmp_path / "old") as old,
        triad_of(hosts, NEW, tmp_path / "new") as new,
    ):
        for name in OLD:
            old.start(name)
        with application(hosts, ini) as before:
            before.wait_until_served(by="lic1", lic2="standby", lic3="standby")
            (status,) = (block for block in BLOCKS if "palclient status" in block.text)
            # On a busy machine there may have been another election.
            shown = re.sub(r"term \d+", "term 1", run(client, status.text, tmp_path))
            assert shown == status.prints
            run(client, command("palclient exec"), tmp_path)
            for name in NEW:
                new.start(name)
            run(client, command("palclient redirect"), tmp_path)
            with application(hosts, ini) as after:
                after.wait_until_served(by="new1")
                before.wait_until_served(by="lic1")
                old.kill()
                after.wait_until_served(by="new1", new2="standby", new3="standby")

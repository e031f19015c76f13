"""Three license servers on machines of their own, by the commands of docs/howto/run-a-triad.md."""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.etcd.cluster import ETCD, ETCD_SEARCH_PATH, RestartableProcess
from tests.support.processes.children import PythonProcess, clean_environment, wait_until
from tests.system.hosts.machines import network, why_not
from tools.markdown import ROOT, blocks

PAGES = ROOT / "docs" / "howto"
BLOCKS = [*blocks(PAGES / "run-a-triad.md"), *blocks(PAGES / "external-etcd.md")]
OLD, NEW = ("lic1", "lic2", "lic3"), ("lic2", "lic3", "lic4")
SERVICE = "service --install"
COMMAND_LIMIT_S = 90.0

APPLICATION = """
import json, sys
from palclient import Client, PalError

def seats_in_use():
    try:
        return sum(feature.in_use for feature in client.usage())
    except PalError:
        return None

with Client(timeout=40, reacquire="never") as client, client.checkout("RISK_IND80") as lease:
    print("holds a seat", flush=True)
    for _ in sys.stdin:
        lease.ensure_held()
        nodes = {node.endpoint.host: node.state for node in client.status().nodes}
        print(json.dumps({"in_use": seats_in_use(), **nodes}), flush=True)
"""
"""Holds a seat, and reports how it is for each line that it reads."""

pytestmark = [pytest.mark.slow, pytest.mark.real, pytest.mark.timeout(600)]


def block(words):
    """Return the first commands of the page that contain ``words``."""
    return next(each for each in BLOCKS if each.kind == "sh" and words in each.text)


class Host:
    """A machine with a folder, in which it runs commands of the page."""

    def __init__(self, machine, folder, stack):
        self.machine, self.folder, self.programs = machine, folder, {}
        self._environment = {
            "PATH": os.pathsep.join([str(Path(sys.executable).parent), ETCD_SEARCH_PATH]),
            "XDG_STATE_HOME": str(folder / "state"),
        }
        folder.mkdir()
        stack.callback(self.each, RestartableProcess.kill)

    def run(self, text):
        """Return what the commands print."""
        done = subprocess.run(
            self.machine.command("sh", "-ec", text.replace("/etc/palserver", ".")),
            cwd=self.folder,
            env=clean_environment(self._environment),
            capture_output=True,
            text=True,
            timeout=COMMAND_LIMIT_S,
            check=False,
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def launch(self, line):
        """Start etcd or palserver, in place of the one that runs."""
        name = line.split()[0]
        line = re.sub(r"service --install .*", "run --config palserver.ini", line)
        if name in self.programs:
            self.programs[name].stop()
        command = self.machine.command("sh", "-c", f"exec {line.removesuffix(' &')}")
        self.programs[name] = RestartableProcess(command, self.folder)
        self.programs[name].environment = self._environment
        self.programs[name].restart()

    def set_up(self, certificates, commands):
        """Start it; with an etcd of its own after it has taken the ``certificates``."""
        for path in certificates.glob("*.pem"):
            shutil.copy(path, self.folder)
        for line in commands.text.replace("\\\n", "").splitlines():
            if "etcd-config" in line:
                self.run(line.replace(" > ", " --data-dir data > "))
            else:
                self.launch(line)

    def signal(self, number):
        """Send a signal to the server, and to the member of etcd that it has started."""
        server = self.programs["palserver"]
        for pid in server.pid, re.findall(r"etcd as process (\d+)", server.output)[-1]:
            os.kill(int(pid), number)

    def each(self, act):
        """Do something to both programs."""
        for program in self.programs.values():
            act(program)


def issue(hosts, names, start):
    """Write the license on the client; return the folder of the certificates, if any are needed."""
    text, client = block("license new").text, hosts["pc1"]
    for name, file in zip(names, OLD, strict=True):
        hosts[name].run(block("palserver init").text.replace("lic1", name))
        shutil.copy(
            hosts[name].folder / f"request-{name}.json", client.folder / f"request-{file}.json"
        )
    (client.folder / "license.dat").unlink(missing_ok=True)
    client.run(text)
    if start != SERVICE:
        client.run(block("etcd-certificates").text)
    for name in names:
        shutil.copy(client.folder / "license.dat", hosts[name].folder)
    return client.folder / "certificates"


@pytest.fixture
def start():
    """Words of the commands that start a machine."""
    return SERVICE


@pytest.fixture
def hosts(tmp_path, start):
    """The triad of the page, a spare machine, and a client with the INI file of the page."""
    if reason := why_not() or ("" if ETCD else "needs etcd: make test-hosts"):
        pytest.skip(reason)
    with network(*OLD, "lic4", "pc1") as made, ExitStack() as stack:
        hosts = {name: Host(each, tmp_path / name, stack) for name, each in made.machines.items()}
        (ini,) = (each.text for each in BLOCKS if each.kind == "ini")
        (hosts["pc1"].folder / "palclient.ini").write_text(ini, "ascii")
        hosts["pc1"].run("palclient license keygen publisher.pem")
        for name, machine in made.machines.items():
            # As on Debian, a machine's own name is a loopback address.
            others = [each for each in made.addresses() if each[1] != name]
            machine.write_hosts([("127.0.1.1", name), *others])
        certificates = issue(hosts, OLD, start)
        for name in reversed(OLD):
            hosts[name].set_up(certificates, block(start))
        yield hosts


def application(hosts):
    """Return a program that holds a seat of the servers in the client's INI file."""
    client = hosts["pc1"]
    names = {"PALCLIENT_INI": str(client.folder / "palclient.ini")}
    return PythonProcess(APPLICATION, environment=names, command_prefix=client.machine.command())


def wait_until_served(program, master, seats=1, **states):
    """Wait for this master and these states of others. The program ends if it has lost its seat."""

    def is_served():
        program.send_line()
        answer = json.loads(program.wait_for_line("{"))
        assert answer["in_use"] in {seats, None}, answer
        return (states | {master: "master", "in_use": seats}).items() <= answer.items()

    wait_until(is_served, f"{seats} seats at the master {master}, {states}", COMMAND_LIMIT_S)


def test_the_loss_of_any_machine_loses_no_seat(hosts):
    """Killed, frozen or unplugged, with its etcd member: the seat is counted once (G2)."""
    losses = [
        (
            lambda host: host.each(RestartableProcess.kill),
            lambda host: host.each(RestartableProcess.restart),
        ),
        (lambda host: host.signal(signal.SIGSTOP), lambda host: host.signal(signal.SIGCONT)),
        (lambda host: host.machine.set_link("down"), lambda host: host.machine.set_link("up")),
    ]
    with application(hosts) as program:
        wait_until_served(program, "lic1", lic2="standby", lic3="standby")
        status = block("palclient status")
        # On a busy machine there may have been another election.
        assert re.sub(r"term \d+", "term 1", hosts["pc1"].run(status.text)) == status.prints
        for lose, restore in losses:
            for name in OLD:
                lose(hosts[name])
                master = "lic2" if name == "lic1" else "lic1"
                wait_until_served(program, master, **{name: "unreachable"})
                restore(hosts[name])
                wait_until_served(program, "lic1", lic2="standby", lic3="standby")


@pytest.mark.parametrize("start, joins", [(SERVICE, SERVICE), ("etcd-config", "--join")])
def test_a_dead_machine_is_replaced(hosts, start, joins):
    """A program that knows only the old names keeps its seat, also if another machine is lost."""
    join = block(joins)
    with application(hosts) as before:
        wait_until_served(before, "lic1", lic2="standby", lic3="standby")
        hosts["lic1"].each(RestartableProcess.kill)
        hosts["lic1"].machine.set_link("down")
        wait_until_served(before, "lic2")
        certificates = issue(hosts, NEW, start)
        hosts["lic3"].run("palserver reread")
        hosts["lic4"].set_up(certificates, join)
        if start == SERVICE:  # a member needs both others to take its place
            new = hosts["lic4"].programs["palserver"]
            wait_until(lambda: "etcd as process" in new.output, "its member", COMMAND_LIMIT_S)
        for name in () if start == SERVICE else ("lic2", "lic3"):
            hosts[name].launch(join.text.replace("\\\n", "").splitlines()[-1])
            wait_until_served(before, "lic2", lic3="standby")
        hosts["pc1"].run(block("palclient redirect").text)
        with application(hosts) as after:
            wait_until_served(after, "lic2", 2, lic3="standby", lic4="standby")
            hosts["lic2"].each(RestartableProcess.kill)
            for program in before, after:
                wait_until_served(program, "lic3", 2)

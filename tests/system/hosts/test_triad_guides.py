"""Run the commands of docs/howto/run-a-triad.md and external-etcd.md on separate virtual hosts."""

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

from palserver.triad.election.slow_mode import SLOW_MODE_WARNING
from tests.support.etcd.cluster import ETCD, ETCD_SEARCH_PATH, RestartableProcess
from tests.support.etcd.triad import SLOW_MODE_TIMEOUT_S
from tests.support.processes.children import PythonProcess, clean_environment, wait_until
from tests.system.hosts.machines import create_network, namespace_skip_reason
from tools.markdown import ROOT, blocks

PAGES = ROOT / "docs" / "howto"
BLOCKS = [*blocks(PAGES / "run-a-triad.md"), *blocks(PAGES / "external-etcd.md")]
ORIGINAL_SERVERS = ("lic1", "lic2", "lic3")
SERVERS_AFTER_REPLACEMENT = ("lic2", "lic3", "lic4")
INSTALL_SERVICE = "service --install"
COMMAND_TIMEOUT_S = 90.0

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
"""Holds a seat. For each line of input, it prints the seats in use and the servers' states."""

pytestmark = [pytest.mark.slow, pytest.mark.real, pytest.mark.timeout(600)]


def guide_block(text):
    """Return the first shell block in the guides that contains ``text``."""
    return next(block for block in BLOCKS if block.kind == "sh" and text in block.text)


class HostCommandRunner:
    """Runs commands from the guides on one virtual host, in its own directory."""

    def __init__(self, machine, directory, stack):
        self.machine = machine
        self.directory = directory
        self.processes = {}
        self._environment = {
            "PATH": os.pathsep.join([str(Path(sys.executable).parent), ETCD_SEARCH_PATH]),
            "XDG_STATE_HOME": str(directory / "state"),
        }
        directory.mkdir()
        stack.callback(self.for_each_process, RestartableProcess.kill)

    def run(self, script):
        """Run a shell script on this host, and return its output. It must succeed.

        The host's own directory stands in for /etc/palserver.
        """
        result = subprocess.run(
            self.machine.command("sh", "-ec", script.replace("/etc/palserver", ".")),
            cwd=self.directory,
            env=clean_environment(self._environment),
            capture_output=True,
            text=True,
            timeout=COMMAND_TIMEOUT_S,
            check=False,
        )
        assert result.returncode == 0, result.stdout + result.stderr
        return result.stdout

    def launch(self, line):
        """Start a guide's etcd or palserver command, replacing any running instance."""
        name = line.split()[0]
        # There is no systemd here, so run the server directly.
        line = re.sub(r"service --install .*", "run --config palserver.ini", line)
        if name in self.processes:
            self.processes[name].stop()
        command = self.machine.command("sh", "-c", f"exec {line.removesuffix(' &')}")
        self.processes[name] = RestartableProcess(command, self.directory)
        self.processes[name].environment = self._environment
        self.processes[name].restart()

    def set_up(self, certificates, commands):
        """Copy any etcd certificates to this host, and run a guide's block of startup commands."""
        for path in certificates.glob("*.pem"):
            shutil.copy(path, self.directory)
        for line in commands.text.replace("\\\n", "").splitlines():
            if "etcd-config" in line:
                self.run(line.replace(" > ", " --data-dir data > "))
            else:
                self.launch(line)

    def signal(self, signum):
        """Send a signal to the server and its managed etcd member."""
        server = self.processes["palserver"]
        for pid in server.pid, re.findall(r"etcd as process (\d+)", server.output)[-1]:
            os.kill(int(pid), signum)

    def for_each_process(self, action):
        """Call ``action`` with the server's process and, if there is one, the external etcd's."""
        for process in self.processes.values():
            action(process)


def issue_license(hosts, names, start_command):
    """Issue and install a license for the servers in ``names``, with pc1 as the publisher.

    Return the directory of the etcd certificates, which are only created for external etcd.
    """
    script = guide_block("license new").text
    publisher = hosts["pc1"]
    # Each server creates a request, which is copied under the file name that the guide uses.
    for name, name_in_guide in zip(names, ORIGINAL_SERVERS, strict=True):
        hosts[name].run(guide_block("palserver init").text.replace("lic1", name))
        shutil.copy(
            hosts[name].directory / f"request-{name}.json",
            publisher.directory / f"request-{name_in_guide}.json",
        )
    (publisher.directory / "license.dat").unlink(missing_ok=True)
    if not (publisher.directory / "publisher.pem").exists():
        publisher.run("palclient license keygen publisher.pem")
    publisher.run(script)
    if start_command != INSTALL_SERVICE:
        publisher.run(guide_block("etcd-certificates").text)
    for name in names:
        shutil.copy(publisher.directory / "license.dat", hosts[name].directory)
    return publisher.directory / "certificates"


@pytest.fixture
def start_command():
    """Text that selects the guide's block of commands for starting a server."""
    return INSTALL_SERVICE


@pytest.fixture
def hosts(tmp_path, start_command):
    """The guide's running triad, the spare machine lic4, and the configured client pc1, by name."""
    if reason := namespace_skip_reason() or ("" if ETCD else "needs etcd: make test-hosts"):
        pytest.skip(reason)
    with create_network(*ORIGINAL_SERVERS, "lic4", "pc1") as virtual_network, ExitStack() as stack:
        hosts = {
            name: HostCommandRunner(machine, tmp_path / name, stack)
            for name, machine in virtual_network.machines.items()
        }

        # pc1 is both the client and the license publisher.
        (ini,) = (block.text for block in BLOCKS if block.kind == "ini")
        (hosts["pc1"].directory / "palclient.ini").write_text(ini, "ascii")
        hosts["pc1"].run("palclient license keygen publisher.pem")

        for name, machine in virtual_network.machines.items():
            # As on Debian, a machine's own name is a loopback address.
            others = [entry for entry in virtual_network.addresses() if entry[1] != name]
            machine.write_hosts([("127.0.1.1", name), *others])

        # Set up each server with the guide's commands.
        certificates = issue_license(hosts, ORIGINAL_SERVERS, start_command)
        for name in reversed(ORIGINAL_SERVERS):
            hosts[name].set_up(certificates, guide_block(start_command))
        yield hosts


def seat_holder(hosts):
    """Return an application on pc1 that holds a seat from the servers in its INI file."""
    client = hosts["pc1"]
    environment = {"PALCLIENT_INI": str(client.directory / "palclient.ini")}
    return PythonProcess(
        APPLICATION, environment=environment, command_prefix=client.machine.command()
    )


def wait_until_served(client, master, seats=1, **states):
    """Wait until the application sees this master, these seats in use and these server states.

    This fails if the application loses its seat, because it then exits.
    """

    def is_served():
        client.send_line()
        response = json.loads(client.wait_for_line("{"))
        # None means that the usage request failed, as it may during a failover.
        assert response["in_use"] in {seats, None}, response
        # The response must contain all of the expected entries.
        return (states | {master: "master", "in_use": seats}).items() <= response.items()

    wait_until(is_served, f"{seats} seats at the master {master}, {states}", COMMAND_TIMEOUT_S)


def test_seat_survives_killing_freezing_or_unplugging_any_machine(hosts):
    # Pairs of functions that inject a fault and undo it.
    faults = [
        (
            lambda host: host.for_each_process(RestartableProcess.kill),
            lambda host: host.for_each_process(RestartableProcess.restart),
        ),
        (lambda host: host.signal(signal.SIGSTOP), lambda host: host.signal(signal.SIGCONT)),
        (lambda host: host.machine.set_link("down"), lambda host: host.machine.set_link("up")),
    ]
    with seat_holder(hosts) as client:
        wait_until_served(client, master="lic1", lic2="standby", lic3="standby")

        # The healthy triad's status matches the output shown in the guide.
        status = guide_block("palclient status")
        # On a busy machine, there may have been slow mode, or another election.
        wait_until(
            lambda: SLOW_MODE_WARNING not in " ".join(hosts["pc1"].run(status.text).split()),
            "slow mode ends",
            SLOW_MODE_TIMEOUT_S,
        )
        wait_until_served(client, master="lic1", lic2="standby", lic3="standby")
        assert (
            re.sub(r"term \d+", "term 1", hosts["pc1"].run(status.text)) == status.expected_output
        )

        # lic1 is the master whenever it is up.
        for inject, restore in faults:
            for name in ORIGINAL_SERVERS:
                inject(hosts[name])
                master = "lic2" if name == "lic1" else "lic1"
                wait_until_served(client, master, **{name: "unreachable"})
                restore(hosts[name])
                wait_until_served(client, master="lic1", lic2="standby", lic3="standby")


@pytest.mark.parametrize(
    "start_command, join_command", [(INSTALL_SERVICE, INSTALL_SERVICE), ("etcd-config", "--join")]
)
def test_seat_survives_replacing_dead_machine_and_losing_another(
    hosts, start_command, join_command
):
    """Follow the guide's replacement steps while an application knows only the original servers.

    The two commands select the guide's code blocks for either managed or external etcd.
    """
    join_block = guide_block(join_command)
    with seat_holder(hosts) as old_client:
        wait_until_served(old_client, master="lic1", lic2="standby", lic3="standby")
        hosts["lic1"].for_each_process(RestartableProcess.kill)
        hosts["lic1"].machine.set_link("down")
        wait_until_served(old_client, master="lic2")

        # Replace lic1 with lic4.
        certificates = issue_license(hosts, SERVERS_AFTER_REPLACEMENT, start_command)
        hosts["lic3"].run("palserver reread")
        hosts["lic4"].set_up(certificates, join_block)
        if start_command == INSTALL_SERVICE:  # A new member needs both peers in order to join.
            new_server = hosts["lic4"].processes["palserver"]
            wait_until(
                lambda: "etcd as process" in new_server.output, "etcd starts", COMMAND_TIMEOUT_S
            )
        else:
            # With external etcd, the remaining servers are restarted with the new endpoints.
            for name in ("lic2", "lic3"):
                hosts[name].launch(join_block.text.replace("\\\n", "").splitlines()[-1])
                wait_until_served(old_client, master="lic2", lic3="standby")

        # Point the client's INI file at the new servers, then kill the current master.
        hosts["pc1"].run(guide_block("palclient redirect").text)
        with seat_holder(hosts) as new_client:
            wait_until_served(new_client, master="lic2", seats=2, lic3="standby", lic4="standby")
            hosts["lic2"].for_each_process(RestartableProcess.kill)
            for client in old_client, new_client:
                wait_until_served(client, master="lic3", seats=2)

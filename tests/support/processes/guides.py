"""Type the commands of the guides for publishers and administrators, in a directory of the test."""

import os
import re
import shlex
import shutil
import subprocess
from contextlib import closing

from fakeserver.http.ports import CAN_RESERVE, ReservedPort
from palclient.issuing import Feature, PublisherKey, Server, issue_license
from tests.support.processes.children import WAIT_TIMEOUT_S, wait_until
from tests.support.processes.console import ConsoleClient
from tests.support.processes.servers import HOST, ProtocolClient
from tools.markdown import ROOT, run_blocks

# tests/system/gui/test_shop_guide.py runs the same program with its windows.
WITHOUT_WINDOWS = """
import runpy, sys, types, palclient
sys.modules["palclient.tk"] = types.SimpleNamespace(
    acquire=lambda parent, feature, product, **arguments: palclient.checkout(feature, **arguments),
    show_license=lambda parent, lease, product: None,
)
runpy.run_path(sys.argv[1], run_name="__main__")
"""

EVALUATION_BLOCK_COUNT = 3
"""The number of code blocks in run-a-server.md before "Install the server"."""


class GuideRunner:
    """Only the host, the port and the root directory are not those of the page.

    The commands that install are left out: ``programs`` is the directory that they would make. In
    place of systemd, it starts the command of the unit itself.
    """

    def __init__(self, programs, directory, stack):
        self.directory, self._stack = directory, stack
        self.port, self._shop_port = self._find_port(), self._find_port()
        self._programs = programs
        self._environment = {
            "PATH": f"{programs}{os.pathsep}{os.defpath}",
            "HOME": str(directory / "home"),
        }
        self.said = {}
        self.commands_to_a_seat = 0
        self.server = self.systemd_unit = None

    def _find_port(self):
        reserved = self._stack.enter_context(closing(ReservedPort(HOST, 0)))
        port = reserved.address[1]
        if not CAN_RESERVE:
            reserved.close()
        return port

    def follow(self, page, after=lambda _: None, block_range=slice(None)):
        """Save the files and run the commands of a page; ``after`` is called with each command.

        ``block_range`` selects a range of the page's code blocks.
        """
        blocks = []
        run_blocks(ROOT / "docs" / "howto" / page, blocks.append)
        for block in blocks[block_range]:
            if block.kind in {"py", "ini"}:
                (self.directory / block.text.split()[1]).write_text(self._here(block.text))
            elif block.kind == "sh":
                for command in block.text.replace("\\\n", "").splitlines():
                    self.said[command] = self._type(command)
                    after(command)
                if block.prints:
                    assert self.said[command] == block.prints
                    self.commands_to_a_seat = len(self.said)

    def _type(self, command):
        if command.startswith(("pip install", "unzip")):
            return ""
        if "service --install" in command:
            self.systemd_unit = self.run(re.sub(r" --install| --user \w+", "", command))
            return self._start(re.search("ExecStart=(.*)", self.systemd_unit)[1])
        if command.startswith("python sketch"):
            return self.run_application(command.split()[1])
        if "shop.py serve" in command:
            return self._start(self._here(command[:-1]), "shop.log", "running on")
        if command.endswith("&"):
            return self._start(self._here(command[:-1]))
        return self.run(f"{command} --port 27000" if "palserver init" in command else command)

    def run_application(self, name):
        """Return the output of the publisher's program, whose user only closes its window."""
        return self.run(f"python -c {shlex.quote(WITHOUT_WINDOWS)} {name}")

    def run(self, command):
        """Return the output of a command, which must succeed."""
        shell = ["sh", "-c", self._here(command)]
        done = subprocess.run(
            shell, capture_output=True, timeout=WAIT_TIMEOUT_S, check=False, **self._how
        )
        assert done.returncode == 0, f"{command}\n{done.stdout}{done.stderr}"
        return done.stdout

    def _start(self, command, log_name="stderr", ready="listens on"):
        log = self.directory / log_name
        with log.open("w") as file:
            server = subprocess.Popen(["sh", "-c", f"exec {command}"], stderr=file, **self._how)
        self.server = self._stack.enter_context(server)
        self._stack.callback(server.kill)
        wait_until(lambda: ready in log.read_text() or server.poll(), "the start")
        assert server.poll() is None, log.read_text()
        return ""

    @property
    def _how(self):
        return {"cwd": self.directory, "env": self._environment, "text": True}

    def output_of(self, words):
        """Return what the one command with these words has printed."""
        (output,) = [output for command, output in self.said.items() if words in command]
        return output.strip()

    def _here(self, text):
        ports = {"27000": str(self.port), "8000": str(self._shop_port)}
        text = re.sub(r"\b(27000|8000)\b", lambda port: ports[port[0]], text)
        text = re.sub("lic1|localhost", HOST, text)
        return text.replace("/opt/palserver", str(self._programs)).replace("/etc/", "etc/")


def issue_requested_license(request, vendor="acme"):
    """Return the publisher's public key, and a license for five seats of SKETCH."""
    key, servers = PublisherKey.generate(), [Server.from_request(request)]
    sold = [Feature("SKETCH", seats=5)]
    return key.public, issue_license(key, vendor=vendor, servers=servers, features=sold)


def follow_publisher_guide(guide_runner):
    """Follow that page, with the two examples that it tells the reader to copy."""
    for name in ("shop.py", "activation.py"):
        shutil.copy(ROOT / "examples" / name, guide_runner.directory)
    guide_runner.follow("ship-an-application.md")


def follow_and_check_server_guide(guide_runner):
    """Follow that page. The test is the publisher, and the stuck user."""
    site = guide_runner.directory / "etc" / "palserver"

    def after(command):
        if "palserver init" in command:
            (site / "license.dat").write_text(issue_requested_license(site / "request.json")[1])
        elif "reread" in command:
            assert ProtocolClient(guide_runner.port).checkout(feature="SKETCH").status == 201

    guide_runner.follow("run-a-server.md", after, slice(EVALUATION_BLOCK_COUNT, None))
    assert guide_runner.commands_to_a_seat == 3 + 1  # the last one is the client's
    assert not ProtocolClient(guide_runner.port).status().get("warnings")
    assert "acme.opt" in guide_runner.output_of("palserver check")
    assert "acme.opt" in guide_runner.output_of("reread")
    assert "ann" in guide_runner.output_of("status")
    assert guide_runner.output_of("remove") == "Removed ann@pc7: 1 seat of SKETCH"
    assert "ann" in (guide_runner.directory / "seats.html").read_text()
    assert "Freed by" in guide_runner.output_of("events")
    pages = {"/": "SKETCH", "/console/static/console.css": "color-scheme", "/metrics": "SKETCH"}
    for path, text in pages.items():
        assert text in ConsoleClient(ProtocolClient(guide_runner.port)).get(path).body
    assert ProtocolClient(guide_runner.port).request("GET", "/healthz").status == 200

"""Run the commands of the how-to guides in a temporary directory."""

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
from tests.support.processes.scripts import quote_path
from tests.support.processes.servers import HOST, ProtocolClient
from tools.markdown import ROOT, run_blocks

# tests/system/gui/test_shop_guide.py runs the same application with real dialogs.
RUN_WITHOUT_DIALOGS = """
import runpy, sys, types, palclient
sys.modules["palclient.tk"] = types.SimpleNamespace(
    acquire=lambda parent, feature, product, **arguments: palclient.checkout(feature, **arguments),
    show_license=lambda parent, lease, product: None,
)
runpy.run_path(sys.argv[1], run_name="__main__")
"""

EVALUATION_BLOCK_COUNT = 3
"""The number of code blocks in run-a-server.md before "Install the server"."""


class DocumentedCommandRunner:
    """Runs a guide's commands, replacing only the host names, ports and root directory.

    Installation commands are skipped, because ``bin_dir`` already contains the programs. A systemd
    unit is not installed; its command is started directly.
    """

    def __init__(self, bin_dir, directory, stack):
        """Prepare to run the programs of ``bin_dir`` in ``directory``. ``stack`` owns cleanup."""
        self.directory = directory
        self._stack = stack
        self.port = self._reserve_port()
        self._shop_port = self._reserve_port()
        self._bin_dir = bin_dir
        self._environment = {
            "PATH": f"{bin_dir}{os.pathsep}{os.defpath}",
            "HOME": str(directory / "home"),
        }
        self._outputs = {}
        self.commands_until_checkout = 0
        self.server = None
        self.systemd_unit = None

    def _reserve_port(self):
        """Return a free port, and keep it reserved if a server can still bind it on this system."""
        reserved = self._stack.enter_context(closing(ReservedPort(HOST, 0)))
        port = reserved.address[1]
        if not CAN_RESERVE:
            reserved.close()
        return port

    def follow(self, page, after_command=lambda _: None, block_range=slice(None)):
        """Write a guide's files, run its commands, and compare their output with the guide's.

        ``after_command`` is called with each command. ``block_range`` selects the code blocks.
        """
        blocks = []
        run_blocks(ROOT / "docs" / "howto" / page, blocks.append)
        for block in blocks[block_range]:
            if block.kind in {"py", "ini"}:
                # The block starts with a comment that gives the file name.
                (self.directory / block.text.split()[1]).write_text(self._adapt_to_test(block.text))
            elif block.kind == "sh":
                for command in block.text.replace("\\\n", "").splitlines():
                    self._outputs[command] = self._run_guide_command(command)
                    after_command(command)
                if block.expected_output:
                    assert self._outputs[command] == block.expected_output
                    # The last block with documented output is taken to be the first checkout.
                    self.commands_until_checkout = len(self._outputs)

    def _run_guide_command(self, command):
        """Run a guide's command, or a substitute that needs no installer, systemd or display."""
        if command.startswith(("pip install", "unzip")):
            return ""  # already installed
        if "service --install" in command:
            # Print the systemd unit instead of installing it, and start its command directly.
            self.systemd_unit = self.run(re.sub(r" --install| --user \w+", "", command))
            return self.start_server(re.search("ExecStart=(.*)", self.systemd_unit)[1])
        if command.startswith("python sketch"):
            return self.run_application(command.split()[1])
        # The shop and the license server run in the background. [:-1] drops the "&".
        if "shop.py serve" in command:
            return self.start_server(self._adapt_to_test(command[:-1]), "shop.log", "running on")
        if command.endswith("&"):
            return self.start_server(self._adapt_to_test(command[:-1]))
        # Spell out the default port, so that `run` replaces it with the test's.
        return self.run(f"{command} --port 27000" if "palserver init" in command else command)

    def run_application(self, name):
        """Run the guide's application with its license dialogs stubbed out, and return stdout."""
        return self.run(f"python -c {shlex.quote(RUN_WITHOUT_DIALOGS)} {name}")

    def run(self, command):
        """Run a shell command, assert that it succeeds, and return stdout."""
        shell = ["sh", "-c", self._adapt_to_test(command)]
        result = subprocess.run(
            shell, capture_output=True, timeout=WAIT_TIMEOUT_S, check=False, **self._popen_options
        )
        assert result.returncode == 0, f"{command}\n{result.stdout}{result.stderr}"
        return result.stdout

    def start_server(self, command, log_name="stderr", ready_text="listens on"):
        """Start a background command, and wait until it logs ``ready_text``. Returns no output."""
        log = self.directory / log_name
        with log.open("w") as file:
            server = subprocess.Popen(
                ["sh", "-c", f"exec {command}"], stderr=file, **self._popen_options
            )
        self.server = self._stack.enter_context(server)
        self._stack.callback(server.kill)
        wait_until(lambda: ready_text in log.read_text() or server.poll(), "the start")
        assert server.poll() is None, log.read_text()
        return ""

    @property
    def _popen_options(self):
        return {"cwd": self.directory, "env": self._environment, "text": True}

    def output_of(self, command_part):
        """Return the output of the only executed command that contains ``command_part``."""
        (output,) = [output for command, output in self._outputs.items() if command_part in command]
        return output.strip()

    def _adapt_to_test(self, text):
        """Replace the guide's ports, host names and system paths with the test's."""
        ports = {"27000": str(self.port), "8000": str(self._shop_port)}
        text = re.sub(r"\b(27000|8000)\b", lambda port: ports[port[0]], text)
        text = re.sub("lic1|localhost", HOST, text)
        return text.replace("/etc/", "etc/").replace("/opt/palserver", quote_path(self._bin_dir))


def issue_requested_license(request_file, vendor="acme"):
    """Issue five seats of SKETCH for a license request. Return the public key and the license."""
    key = PublisherKey.generate()
    servers = [Server.from_request(request_file)]
    features = [Feature("SKETCH", seats=5)]
    return key.public, issue_license(key, vendor=vendor, servers=servers, features=features)


def follow_publisher_guide(guide_runner):
    """Follow ship-an-application.md, after copying the two example files that it requires."""
    for name in ("shop.py", "activation.py"):
        shutil.copy(ROOT / "examples" / name, guide_runner.directory)
    guide_runner.follow("ship-an-application.md")


def follow_and_check_server_guide(guide_runner):
    """Follow run-a-server.md from the installation onward, and check each command's effect."""
    config_dir = guide_runner.directory / "etc" / "palserver"

    def after_command(command):
        """Act as the publisher who sends the license, and the user whose seat is removed."""
        if "palserver init" in command:
            (config_dir / "license.dat").write_text(
                issue_requested_license(config_dir / "request.json")[1]
            )
        elif "reread" in command:
            assert ProtocolClient(guide_runner.port).checkout(feature="SKETCH").status == 201

    guide_runner.follow("run-a-server.md", after_command, slice(EVALUATION_BLOCK_COUNT, None))

    # The first checkout takes three commands on the server and one on the client.
    assert guide_runner.commands_until_checkout == 3 + 1
    # The server is healthy, and the admin commands show its options file and ann's checkout.
    assert not ProtocolClient(guide_runner.port).status().get("warnings")
    assert "acme.opt" in guide_runner.output_of("palserver check")
    assert "acme.opt" in guide_runner.output_of("reread")
    assert "ann" in guide_runner.output_of("status")
    assert guide_runner.output_of("remove") == "Removed ann@pc7: 1 seat of SKETCH"
    assert "ann" in (guide_runner.directory / "seats.html").read_text()
    assert "Freed by" in guide_runner.output_of("events")
    # The console, its stylesheet and the monitoring endpoints work in the installed package.
    pages = {"/": "SKETCH", "/console/static/console.css": "color-scheme", "/metrics": "SKETCH"}
    for path, text in pages.items():
        assert text in ConsoleClient(ProtocolClient(guide_runner.port)).get(path).body
    assert ProtocolClient(guide_runner.port).request("GET", "/healthz").status == 200

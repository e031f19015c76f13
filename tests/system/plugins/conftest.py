"""Build the example plugins as docs/howto/plugin.md says, and run a server for them."""

import os
import shutil
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.privileges import unprivileged_directory
from tests.support.processes.children import ROOT
from tests.support.processes.servers import ServerProcess
from tests.support.processes.virtual_screen import screen_with_window_manager
from tests.system.plugins.customer_site import PUBLISHER_KEY, CustomerSite
from tools.markdown import run_blocks


@pytest.fixture(scope="package")
def build_dir():
    """The directory with both plugin packages, which trust the tests' publisher key."""
    if "PLUGIN_WHEELS" not in os.environ:
        pytest.skip("needs LibreOffice Calc and QGIS: make test-plugins")
    interfaces = [name for _, name in socket.if_nameindex()]
    assert interfaces == ["lo"], "The hosts look for updates, so they need a network namespace."

    with unprivileged_directory() as directory:
        shutil.copytree(os.environ["PLUGIN_WHEELS"], directory / "build/wheels")
        examples = shutil.copytree(ROOT / "examples", directory / "examples")
        for path in examples / "calc_addin/addin.py", examples / "qgis_plugin/__init__.py":
            before, after = path.read_text().split("PUBLISHER_KEYS: list[str] = []")
            path.write_text(f"{before}PUBLISHER_KEYS = [{PUBLISHER_KEY.public!r}]{after}")
        environment = os.environ | {"PATH": f"{Path(sys.executable).parent}:{os.defpath}"}

        def run_shell_block(block):
            if block.kind == "sh":
                command = ["sh", "-ec", block.text]
                subprocess.run(command, cwd=directory, env=environment, check=True)

        run_blocks(ROOT / "docs/howto/plugin.md", run_shell_block)
        yield directory / "build"


@pytest.fixture
def site(build_dir, tmp_path):
    """A running server, and a user who has downloaded both plugins."""
    with (
        ServerProcess(tmp_path) as server,
        unprivileged_directory() as home,
        screen_with_window_manager(tmp_path) as display,
    ):
        for name in "acme_risk.oxt", "acme_survey.zip":
            shutil.copy(build_dir / name, home)
        site = CustomerSite(server, home, display)
        site.start_server()
        yield site

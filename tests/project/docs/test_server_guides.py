"""Follow the guides for publishers and administrators with a built wheel, outside the checkout."""

import os
import re
import shutil
from contextlib import ExitStack

import pytest

from palserver import cli
from tests.support.fixtures.wheel_install import install_wheel, wheel  # noqa: F401
from tests.support.processes.console import ConsoleClient
from tests.support.processes.guides import (
    EVALUATION_BLOCK_COUNT,
    GuideRunner,
    follow_and_check_server_guide,
    follow_publisher_guide,
)
from tests.support.processes.servers import ProtocolClient
from tools.markdown import ROOT

pytestmark = pytest.mark.long

BORROW_THE_UPGRADE = """
import palclient
with palclient.checkout("SKETCH", version="2", ini="Sketch.ini") as lease:
    print(int(lease.borrow_limit_s))
"""
USE_THE_FILES = """
import palclient, publisher
for name in ("extension.lic", "laptop.lic"):
    with palclient.checkout("SKETCH", license_file=name, publisher_keys=publisher.KEYS) as lease:
        print(lease.is_trial)
"""


@pytest.fixture(scope="module")
def installed(wheel, tmp_path_factory):  # noqa: F811
    """The package with the extra ``server``."""
    if os.name != "posix":
        pytest.skip("the pages are for a POSIX shell")
    return install_wheel(wheel, frozenset({"", "server"}), tmp_path_factory.mktemp("server"))


@pytest.fixture
def guide_runner(installed, tmp_path):
    """In an empty folder."""
    with ExitStack() as stack:
        yield GuideRunner(installed.scripts_dir, tmp_path, stack)


@pytest.mark.real
def test_the_guides_for_publishers(guide_runner):
    """The customer's pool has what the pages say, and the files for laptops work."""
    totals = []

    def after(command):
        if "reread" in command:
            pools = ProtocolClient(guide_runner.port).request("GET", "/v1/usage").body["features"]
            totals.append({pool["feature"]: pool["total"] for pool in pools})
        elif command == "python sketch2.py":
            assert guide_runner.run(f"python -c '{BORROW_THE_UPGRADE}'") == f"{168 * 3600}\n"

    follow_publisher_guide(guide_runner)
    guide_runner.follow("web-shop.md")
    assert guide_runner.output_of("shop.py sell") in guide_runner.output_of("shop.py show")
    guide_runner.follow("manage-licenses.md", after)
    assert totals == [{"SKETCH": 7, "RENDER": 1}] * 3
    assert guide_runner.run(f"python -c '{USE_THE_FILES}'").split() == ["True", "False"]

    # The program and the commands also find the INI file in the product's own folder.
    own = guide_runner.directory / "home" / ".config" / "Sketch"
    own.mkdir(parents=True)
    shutil.move(guide_runner.directory / "Sketch.ini", own)
    assert "master" in guide_runner.run("palclient status --app Sketch --ini-name Sketch.ini")
    assert guide_runner.run_application("sketch.py") == "Seat until 2041-12-31\n"


@pytest.mark.real
def test_evaluator_gets_seat_from_server_guide_alone(guide_runner):
    guide_runner.follow("run-a-server.md", block_range=slice(EVALUATION_BLOCK_COUNT))
    assert guide_runner.output_of("palclient exec") == "I have a seat."
    assert "SKETCH" in ConsoleClient(ProtocolClient(guide_runner.port)).get("/").body


@pytest.mark.real
def test_run_a_license_server(guide_runner):
    """tests/system/packaging/bundle follows it with the zip."""
    follow_and_check_server_guide(guide_runner)


@pytest.mark.parametrize(
    "command", ["init", "run", "reread", "remove", "report", "events", "password", "service"]
)
def test_the_reference_has_each_flag(command, capsys):
    """The etcd flags have a separate page."""
    names = ("palserver.md", "server-etcd.md")
    page = "".join((ROOT / "docs" / "reference" / name).read_text("utf-8") for name in names)
    with pytest.raises(SystemExit):
        cli.main([command, "--help"])
    flags = set(re.findall(r"--(?!help)[a-z][a-z-]+", capsys.readouterr().out))
    assert flags <= set(re.findall(r"--[a-z-]+", page))

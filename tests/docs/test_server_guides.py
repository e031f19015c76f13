"""Follow the guides for publishers and administrators with a built wheel, outside the checkout."""

import os
import re
import shutil
from contextlib import ExitStack

import pytest

from palserver import cli
from tests.docs.guides import Reader, run_a_license_server, sell_from_a_web_shop
from tests.integration.test_wheel import install, wheel  # noqa: F401
from tests.servers import Wire
from tools.markdown import ROOT

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def installed(wheel, tmp_path_factory):  # noqa: F811
    """The package with the extra ``server``."""
    if os.name != "posix":
        pytest.skip("the pages are for a POSIX shell")
    return install(wheel, frozenset({"", "server"}), tmp_path_factory.mktemp("server"))


@pytest.fixture
def reader(installed, tmp_path):
    """In an empty folder."""
    with ExitStack() as stack:
        yield Reader(installed.programs, tmp_path, stack)


@pytest.mark.real
def test_ship_a_licensed_application(reader):
    """Also: the program and the commands find the INI file in the product's own folder."""
    reader.follow("ship-an-application.md")
    assert sell_from_a_web_shop(reader) in reader.output_of("shop.py show")
    assert 0 < reader.commands_to_a_seat <= 6
    issued = {name: Wire(reader.port).pool(name)["total"] for name in ("SKETCH", "RENDER")}
    assert issued == {"SKETCH": 7, "RENDER": 1}
    own = reader.folder / "home" / ".config" / "Sketch"
    own.mkdir(parents=True)
    shutil.move(reader.folder / "Sketch.ini", own)
    assert "master" in reader.run("palclient status --app Sketch --ini-name Sketch.ini")
    assert "Example Ltd until 2041-12-31" in reader.run("python sketch.py")


@pytest.mark.real
def test_after_the_sale(reader):
    """The customer's pool has what the page says, and the files for laptops work."""
    totals = []

    def after(command):
        if "reread" in command:
            pools = Wire(reader.port).ask("GET", "/v1/usage").body["features"]
            totals.append({pool["feature"]: pool["total"] for pool in pools})

    reader.follow("ship-an-application.md")
    reader.follow("after-the-sale.md", after)
    assert totals == [{"SKETCH": 5}, *[{"SKETCH": 5, "RENDER": 3}] * 2]
    start = (
        "import palclient, publisher, sys\nfor name in sys.argv[1:]:\n"
        " with palclient.checkout('SKETCH', license_file=name, publisher_keys=publisher.KEYS) as x:"
        " print(x.is_local)"
    )
    assert reader.run(f'python -c "{start}" extension.lic laptop.lic').split() == ["True"] * 2


@pytest.mark.real
def test_run_a_license_server(reader):
    """tests/bundle follows it with the zip."""
    run_a_license_server(reader)


@pytest.mark.parametrize(
    "command", ["init", "run", "reread", "remove", "report", "events", "password", "service"]
)
def test_the_reference_has_each_flag(command, capsys):
    """Those for etcd are on the page of three servers."""
    page = (ROOT / "docs" / "reference" / "palserver.md").read_text("utf-8")
    with pytest.raises(SystemExit):
        cli.main([command, "--help"])
    flags = set(re.findall(r"--(?!help|etcd)[a-z][a-z-]+", capsys.readouterr().out))
    assert flags <= set(re.findall(r"--[a-z-]+", page))

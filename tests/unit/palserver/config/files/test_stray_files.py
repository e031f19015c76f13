"""A file that was put into the license folder, and never served, takes no seat at a restart."""

from dataclasses import replace

import pytest

from palclient.errors import ConfigError
from palserver import cli
from tests.support.simulated.server import SimulatedServer

ORDER = "INCREMENT F {} 1.0 permanent 4 SIGN=0000000000AA\n"


@pytest.fixture
def site(tmp_path):
    """Its licenses are a folder, with two seats."""
    with SimulatedServer(tmp_path, "1.0 permanent 2") as site:
        site.settings = replace(site.settings, license=tmp_path)
        yield site


def warnings(site):
    site.run(site.admin.file_monitor.poll())
    return site.warnings("files")


@pytest.mark.parametrize(
    "text",
    ["", "\0\5", "Order of May\n", ORDER[:22], f"SERVER far 0200DEADBEEF 27000\n{ORDER}"],
    ids=["empty", "binary", "notes", "half", "other servers"],
)
def test_a_restart_serves_the_files_that_were_in_force(site, text):
    assert site.start().checkout("a") == 201
    (stray := site.license.with_name("a.lic")).write_text(text.format(site.vendor))
    (warning,) = warnings(site)
    assert "a.lic, line 1" in warning
    assert str(stray.parent) not in warning
    site.stop()

    assert site.start().warnings("files") == [warning]
    assert site.renew("a") == ["a"]
    assert site.checkout("b") == 201
    assert site.checkout("c") == "seats-taken"
    with pytest.raises(ConfigError, match=r"(?s)a\.lic, line 1.*remains active"):
        site.run(site.admin.reread(force=True))
    stray.write_text(ORDER.format(site.vendor))
    assert warnings(site) == []
    site.run(site.admin.reread())
    assert site.checkout("c", count=4) == 201


def test_check_agrees_with_the_start(site, capsys):
    """The first start is refused: nothing says which files are meant."""
    folder, state = site.license.parent, site.settings.state_dir
    check = ["check", "--license", str(folder), "--state-dir", str(state)]
    (stray := folder / "a.lic").touch()
    assert cli.main(check) == 2
    with pytest.raises(ConfigError, match=r"a\.lic"):
        site.start()
    stray.unlink()
    site.start().stop()
    stray.touch()
    capsys.readouterr()
    assert cli.main(check) == 0
    assert "a.lic, line 1" in capsys.readouterr().err


@pytest.mark.parametrize("slip", ["damaged", "replaced"])
def test_a_file_that_was_served_is_never_left_out(site, slip):
    """It may have named the options file, or superseded the lines of another."""
    (order := site.license.with_name("a.lic")).write_text(ORDER.format(site.vendor))
    site.start().stop()
    order.write_text("")
    if slip == "replaced":
        order.rename(order.with_name("b.lic"))
    with pytest.raises(ConfigError, match=r"[ab]\.lic, line 1"):
        site.start()


def test_a_vanished_order_is_warned_of_until_a_reread(site):
    """The next start would have fewer seats."""
    (order := site.license.with_name("a.lic")).write_text(ORDER.format(site.vendor))
    site.start()
    order.unlink()
    assert "fewer seats for F" in warnings(site)[0]
    site.run(site.admin.reread())
    assert warnings(site) == []

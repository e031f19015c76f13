"""An invalid file that is added to the license directory does not prevent a restart."""

from dataclasses import replace

import pytest

from palclient.errors import ConfigError
from palserver import cli
from tests.support.simulated.server import SimulatedServer

FOUR_SEAT_ORDER = "INCREMENT F {} 1.0 permanent 4 SIGN=0000000000AA\n"


@pytest.fixture
def server(tmp_path):
    """A server, not yet started, that reads a directory with one two-seat license."""
    with SimulatedServer(tmp_path, "1.0 permanent 2") as server:
        server.settings = replace(server.settings, license=tmp_path)
        yield server


def poll_warnings(server):
    """Make the server check its files for edits, and return its warnings about them."""
    server.run(server.admin.file_monitor.poll())
    return server.warnings("files")


@pytest.mark.parametrize(
    "text",
    [
        "",
        "\0\5",
        "Order of May\n",
        FOUR_SEAT_ORDER[:22],
        f"SERVER far 0200DEADBEEF 27000\n{FOUR_SEAT_ORDER}",
    ],
    ids=["empty", "binary", "notes", "half", "other servers"],
)
def test_new_invalid_license_file_is_skipped_at_startup_but_fails_reread(server, text):
    """A stray file in the license directory must not keep a working server from restarting."""
    assert server.start().checkout("a") == 201
    stray_file = server.license.with_name("a.lic")
    stray_file.write_text(text.format(server.vendor))
    # The running server warns about the file, without revealing its directory.
    (warning,) = poll_warnings(server)
    assert "a.lic, line 1" in warning
    assert str(stray_file.parent) not in warning
    server.stop()

    # The two seats of the original license are still served.
    assert server.start().warnings("files") == [warning]
    assert server.renew("a") == ["a"]
    assert server.checkout("b") == 201
    assert server.checkout("c") == "seats-taken"

    # A reread fails until the file is repaired.
    with pytest.raises(ConfigError, match=r"(?s)a\.lic, line 1.*remains active"):
        server.run(server.admin.reread(force=True))
    stray_file.write_text(FOUR_SEAT_ORDER.format(server.vendor))
    assert poll_warnings(server) == []
    server.run(server.admin.reread())
    assert server.checkout("c", count=4) == 201


def test_check_and_startup_skip_invalid_file_only_after_successful_run(server, capsys):
    """Before the first run, there is no record of which license files are known to be good."""
    directory = server.license.parent
    state_dir = server.settings.state_dir
    check_args = ["check", "--license", str(directory), "--state-dir", str(state_dir)]
    stray_file = directory / "a.lic"
    stray_file.touch()
    assert cli.main(check_args) == 2
    with pytest.raises(ConfigError, match=r"a\.lic"):
        server.start()

    stray_file.unlink()
    server.start().stop()
    stray_file.touch()
    capsys.readouterr()
    assert cli.main(check_args) == 0
    assert "a.lic, line 1" in capsys.readouterr().err


@pytest.mark.parametrize("mistake", ["damaged", "replaced"])
def test_damage_to_previously_loaded_license_prevents_startup(server, mistake):
    """Skipping it is unsafe: it may have named the options file, or superseded other lines."""
    order_file = server.license.with_name("a.lic")
    order_file.write_text(FOUR_SEAT_ORDER.format(server.vendor))
    server.start().stop()
    order_file.write_text("")
    if mistake == "replaced":
        order_file.rename(order_file.with_name("b.lic"))
    with pytest.raises(ConfigError, match=r"[ab]\.lic, line 1"):
        server.start()


def test_deleted_license_file_causes_warning_until_reread(server):
    """Otherwise the next restart would lose seats unexpectedly."""
    order_file = server.license.with_name("a.lic")
    order_file.write_text(FOUR_SEAT_ORDER.format(server.vendor))
    server.start()
    order_file.unlink()
    assert "fewer seats for F" in poll_warnings(server)[0]
    server.run(server.admin.reread())
    assert poll_warnings(server) == []

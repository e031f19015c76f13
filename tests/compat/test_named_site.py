"""The fields that 0.20.0 first stored in a server's state still have their effect.

``programs/store_named_site.py`` wrote the fixtures. The readers treat a missing field as absent, so
only behavior reveals a broken format.
"""

import json
import os
import shutil
from dataclasses import replace

import pytest

from palserver.config.changes.config_history import ConfigHistory
from palserver.history.file import read_rows
from palserver.history.report import summarize
from palserver.model.requests import Checkout
from tests.support.releases import NAMED_SITE_FIXTURES, STORED_FIXTURES_DIR
from tests.support.simulated.server import HOUR_S, SimulatedServer


@pytest.fixture(params=NAMED_SITE_FIXTURES)
def server(request, tmp_path):
    """Yield an unstarted server with the release's state, files and ``options`` setting."""
    fixture_dir = STORED_FIXTURES_DIR / request.param / "named"
    with SimulatedServer(tmp_path) as server:
        shutil.copytree(fixture_dir, tmp_path, dirs_exist_ok=True)
        for path in server.settings.state_dir.glob("*.json"):
            path.write_text(path.read_text().replace("/FOLDER", tmp_path.as_posix()))
        server.true_time_s = json.loads((fixture_dir / "facts.json").read_text())["wall_s"] + 1
        server.settings = replace(server.settings, options=tmp_path / "site.rules")
        yield server


def test_named_line_admits_only_first_name(server):
    def check_out(user):
        holder = {"user": user, "host": "laptop"}
        return server.request(Checkout(id=user, feature="N", version="1.0", count=1, holder=holder))

    server.start()
    assert check_out("bob") == "not-included"
    assert check_out("ann") == "over-max"  # Her stored seat is on another computer.


def test_removed_options_setting_returns_to_default_file(server):
    """The stored ``is_setting`` says that the administrator chose this, and not a renewal."""
    vendor = server.license.read_text().splitlines()[1].split()[1]
    default_file = server.license.with_name(f"{vendor}.opt")
    default_file.write_text("EXCLUDE F USER fay\n")
    os.utime(default_file, (0, 0))
    server.settings = replace(server.settings, options=None)
    assert server.start().checkout("a", user="fay") == "excluded"


def test_deleting_restricted_line_is_not_reported_if_other_line_was_already_open(server):
    """The stored ``open_lines`` say that version 1.0 of H was open to all."""
    assert ConfigHistory(server.settings.state_dir).last  # An unreadable file reports nothing.
    lines = server.license.read_text().splitlines(keepends=True)
    server.license.write_text("".join(line for line in lines if "SIGN=02" not in line))
    assert "no effect" not in " ".join(server.start().warnings("files"))


def test_only_stored_wait_for_seats_counts_as_shortage(server):
    """Both waiters give up after the restart. Only the record for F has the ``mark``."""
    server.start().advance(HOUR_S)
    server.run(server.admin.history())
    assert list(summarize(read_rows(server.settings.state_dir)).short_days) == ["F"]

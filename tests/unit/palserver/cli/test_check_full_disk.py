"""``check`` reports a full disk, on which a restart would fail."""

import sqlite3
from unittest.mock import Mock

from palserver.config.files.loader import load_files
from palserver.store.seat_file import SeatDatabase
from palserver.store.sqlite import DISK_WRITE_ALERT
from tests.support.simulated.server import SimulatedServer


def test_check_warns_while_the_running_server_cannot_write(tmp_path, monkeypatch):
    with SimulatedServer(tmp_path, "1.0 permanent 3") as site:
        site.start()
        assert DISK_WRITE_ALERT.text not in site.run(site.admin.check([], load_files))["warnings"]
        for name in ("write", "begin_term"):
            monkeypatch.setattr(SeatDatabase, name, Mock(side_effect=sqlite3.OperationalError))
        site.checkout("a")
        site.advance(0.25)
        assert DISK_WRITE_ALERT.text in site.run(site.admin.check([], load_files))["warnings"]

"""``check`` reports a full disk, on which a restart would fail."""

import sqlite3
from unittest.mock import Mock

from palserver.config.files.loader import load_files
from palserver.store.seat_file import SeatDatabase
from palserver.store.sqlite import DISK_WRITE_ALERT
from tests.support.simulated.server import SimulatedServer


def test_check_warns_while_running_server_cannot_write_to_disk(tmp_path, monkeypatch):
    with SimulatedServer(tmp_path, "1.0 permanent 3") as server:
        server.start()
        assert (
            DISK_WRITE_ALERT.text not in server.run(server.admin.check([], load_files))["warnings"]
        )

        for method in ("write", "begin_term"):
            monkeypatch.setattr(SeatDatabase, method, Mock(side_effect=sqlite3.OperationalError))
        # The server discovers the fault when it tries to store a checkout.
        server.checkout("a")
        server.advance(0.25)
        assert DISK_WRITE_ALERT.text in server.run(server.admin.check([], load_files))["warnings"]

"""``check`` reports a full disk, on which a restart would fail."""

import sqlite3
from unittest.mock import Mock

from palserver.config.files.loader import read_files
from palserver.store.seat_file import SeatFile
from palserver.store.sqlite import UNWRITABLE
from tests.support.virtual.site import Site


def test_check_warns_while_the_running_server_cannot_write(tmp_path, monkeypatch):
    with Site(tmp_path, "1.0 permanent 3") as site:
        site.start()
        assert UNWRITABLE.text not in site.run(site.admin.check([], read_files))["warnings"]
        for name in ("write", "begin_term"):
            monkeypatch.setattr(SeatFile, name, Mock(side_effect=sqlite3.OperationalError))
        site.take("a")
        site.wait(0.25)
        assert UNWRITABLE.text in site.run(site.admin.check([], read_files))["warnings"]

"""Private keys and the server's state do not belong on an SMB share, and the commands say so."""

import os
import sqlite3
from pathlib import Path
from unittest.mock import Mock

import pytest

from palclient.cli import main as palclient
from palclient.errors import ConfigError
from palserver.cli import main as palserver
from palserver.store.seat_file import SeatDatabase
from palserver.triad.replication.migration import open_local_copy
from tests.support.stubs.cifs import StubCifsMount
from tests.support.systems import needs_linux

pytestmark = needs_linux("the cifs client")


@pytest.mark.parametrize("disk", ["local", "cifs", "without modes"])
@pytest.mark.parametrize(
    "main, command",
    [
        (palclient, "license keygen a.key --json"),
        (palserver, "init server --name localhost"),
        (palserver, "etcd-certificates --license triad.lic certificates"),
    ],
)
def test_command_warns_if_key_may_be_readable(
    *, tmp_path, monkeypatch, capsys, caplog, disk, main, command
):
    def open_with_fixed_mode(path, flags, *args, real_open=os.open, **kwargs):
        descriptor = real_open(path, flags, *args, **kwargs)
        if flags & os.O_CREAT:
            os.fchmod(descriptor, 0o644)
        return descriptor

    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("palserver.cli.init._find_hostid", lambda: "001122334455")
    servers = "".join(f"SERVER 127.0.0.{number} ANY 27000\n" for number in (1, 2, 3))
    Path("triad.lic").write_text(f"{servers}VENDOR acme\nFEATURE F acme 1 permanent 1 SIGN=01AB\n")
    if disk == "cifs":
        StubCifsMount(monkeypatch)
    elif disk == "without modes":
        monkeypatch.setattr(os, "open", open_with_fixed_mode)
    assert main(command.split()) == 0
    assert ("readable by others" in capsys.readouterr().err + caplog.text) == (disk != "local")


@pytest.mark.parametrize(
    "open_database, is_cifs",
    [(SeatDatabase, True), (SeatDatabase, False), (open_local_copy, True)],
)
def test_locked_database_error_advises_local_disk(tmp_path, monkeypatch, open_database, is_cifs):
    error = sqlite3.OperationalError("database is locked")
    error.sqlite_errorcode = sqlite3.SQLITE_BUSY
    monkeypatch.setattr(sqlite3, "connect", Mock(side_effect=error))
    if is_cifs:
        StubCifsMount(monkeypatch)
    with pytest.raises(ConfigError) as caught:
        open_database(tmp_path)
    assert "local disk" in caught.value.advice
    assert ("SMB" in caught.value.advice) == is_cifs

"""Files that another program has opened without sharing, and who may read what we write."""

import os

import pytest

from palclient import Client, ConfigError, cli, file_in_use
from palclient.licenses.file.signing import new_key, write_key
from tests.support.processes.windows_events import open_exclusively
from tests.support.systems import is_private, windows_only


@pytest.fixture
def ini(tmp_path, monkeypatch):
    """An INI file, and a state folder for journals."""
    for name in ("LOCALAPPDATA", "XDG_STATE_HOME", "HOME"):
        monkeypatch.setenv(name, str(tmp_path / "state"))
    path = tmp_path / "client.ini"
    path.write_bytes(b"[License]\r\nSERVERNAME=27000@old\r\n")
    return path


@windows_only
def test_a_file_is_waited_for(ini, monkeypatch):
    """By redirect and by the SDK. The other program closes it during their first pause."""
    retry = file_in_use.retry_while_locked
    monkeypatch.setattr(file_in_use, "retry_while_locked", lambda: retry(lambda _: close()))
    with open_exclusively(ini) as close:
        assert cli.main(["redirect", "--to", "27000@new", str(ini)]) == 0
    with open_exclusively(ini) as close, Client(ini=ini) as client:
        assert str(client.config.servername) == "27000@new"


@windows_only
def test_a_file_that_stays_in_use_is_reported_as_such(ini, capsys):
    """The C runtime says "Permission denied"."""
    with open_exclusively(ini):
        assert cli.main(["redirect", "--to", "27000@new", str(ini)]) != 0
        with pytest.raises(ConfigError, match="in use by another program") as raised:
            Client(ini=ini).config  # noqa: B018
    assert "Close the program" in raised.value.advice
    assert "in use by another program" in "".join(capsys.readouterr())


def test_a_journal_is_private_and_a_folder_that_the_user_names_is_not(ini, tmp_path, monkeypatch):
    """The site's INI may be put there. From Python 3.12.4, mode 0700 locks it on Windows, too."""
    modes, mkdir = {}, os.mkdir
    monkeypatch.setattr(
        os, "mkdir", lambda path, mode=0o777: mkdir(path, modes.setdefault(str(path), mode))
    )
    journal = tmp_path / "site" / "run.jsonl"
    assert cli.main(["redirect", "--to", "27000@new", "--journal", str(journal), str(ini)]) == 0
    assert modes[str(journal.parent)] == 0o777
    assert is_private(journal)


def test_a_signing_key_is_private(tmp_path):
    """Windows ignores mode 0600."""
    write_key(str(tmp_path / "key.pem"), new_key())
    assert is_private(tmp_path / "key.pem")

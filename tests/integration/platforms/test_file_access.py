"""Files that another process has locked, and the permissions of files that palclient writes."""

import os

import pytest

from palclient import Client, ConfigError, cli
from palclient.licenses.file.signing import new_key, write_key
from palclient.platforms import file_in_use
from tests.support.processes.windows_events import open_exclusively
from tests.support.systems import is_private, windows_only


@pytest.fixture
def ini(tmp_path, monkeypatch):
    """Return the path of an INI file, and redirect the state directory to ``tmp_path``."""
    for name in ("LOCALAPPDATA", "XDG_STATE_HOME", "HOME"):
        monkeypatch.setenv(name, str(tmp_path / "state"))
    path = tmp_path / "client.ini"
    path.write_bytes(b"[License]\r\nSERVERNAME=27000@old\r\n")
    return path


@windows_only
def test_redirect_and_client_retry_until_ini_file_is_unlocked(ini, monkeypatch):
    retry = file_in_use.retry_while_locked
    # Unlock the file instead of sleeping between attempts.
    monkeypatch.setattr(file_in_use, "retry_while_locked", lambda: retry(lambda _: close()))
    with open_exclusively(ini) as close:
        assert cli.main(["redirect", "--to", "27000@new", str(ini)]) == 0
    with open_exclusively(ini) as close, Client(ini=ini) as client:
        assert str(client.config.servername) == "27000@new"


@windows_only
def test_locked_ini_file_is_reported_as_in_use(ini, capsys):
    """The C runtime's own message is a misleading "Permission denied"."""
    with open_exclusively(ini):
        assert cli.main(["redirect", "--to", "27000@new", str(ini)]) != 0
        with pytest.raises(ConfigError, match="in use by another program") as exc_info:
            Client(ini=ini).config  # noqa: B018
    assert "Close the program" in exc_info.value.advice
    assert "in use by another program" in "".join(capsys.readouterr())


def test_journal_is_private_but_user_chosen_directory_is_not(ini, tmp_path, monkeypatch):
    """The directory may later hold the site's INI file, which all users must be able to read.

    Since Python 3.12.4, mode 0700 restricts a directory on Windows too.
    """
    mkdir_modes = {}
    real_mkdir = os.mkdir
    monkeypatch.setattr(
        os,
        "mkdir",
        lambda path, mode=0o777: real_mkdir(path, mkdir_modes.setdefault(str(path), mode)),
    )
    journal = tmp_path / "site" / "run.jsonl"

    assert cli.main(["redirect", "--to", "27000@new", "--journal", str(journal), str(ini)]) == 0
    assert mkdir_modes[str(journal.parent)] == 0o777
    assert is_private(journal)


def test_signing_key_file_is_private(tmp_path):
    """Other users must not be able to read the key, even on Windows, which ignores mode 0600."""
    write_key(str(tmp_path / "key.pem"), new_key())
    assert is_private(tmp_path / "key.pem")

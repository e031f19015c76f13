"""The user of a container or a service may have neither HOME nor an entry in /etc/passwd."""

import pytest

import palclient.cli
import palserver.cli
from palclient import ConfigError
from palclient.client.sources.borrowed import files as borrowed_files
from palclient.platforms.directories import list_config_directories

pwd = pytest.importorskip("pwd", reason="POSIX: the password database")
USER_NAME_VARIABLES = "LOGNAME", "USER", "LNAME", "USERNAME"
ORIGINAL_INI = "[License]\nSERVERNAME=1@old\n"


@pytest.fixture(autouse=True)
def _remove_home_directory(monkeypatch):
    """Imitate a user without a home directory, a name or an entry in the password database."""
    for name in ("HOME", "XDG_CONFIG_HOME", "XDG_STATE_HOME", *USER_NAME_VARIABLES):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setattr(pwd, "getpwuid", lambda uid: {}[uid])  # raises KeyError


def test_only_site_config_directory_is_searched_without_home():
    assert {description for description, _ in list_config_directories("risk")} == {
        "config directory of the site"
    }


def test_borrowed_seats_are_empty_and_cannot_be_stored_without_home():
    """Every checkout lists the borrowed seats, so listing them must not raise."""
    assert list(borrowed_files.iter_stored_seats()) == []
    with pytest.raises(ConfigError, match="no home directory"):
        borrowed_files.get_directory()


def test_palserver_requires_state_dir_option_without_home(tmp_path, capsys):
    assert palserver.cli.main(["reread"]) == 2
    assert "no home directory" in capsys.readouterr().err
    # This fails too, but only because no server uses that directory.
    assert palserver.cli.main(["reread", "--state-dir", str(tmp_path)]) != 0
    assert str(tmp_path) in capsys.readouterr().err


@pytest.mark.usefixtures("plain_unit_program")
def test_service_command_requires_user_option_if_user_name_is_unknown(tmp_path, capsys):
    flags = ["service", "--state-dir", str(tmp_path)]
    assert palserver.cli.main(flags) == 2
    assert "--user" in capsys.readouterr().err
    assert palserver.cli.main([*flags, "--user", "lic"]) == 0


def test_redirect_requires_explicit_journal_path_without_home(tmp_path, capsys):
    ini = tmp_path / "a.ini"
    journal = str(tmp_path / "run.jsonl")
    ini.write_text(ORIGINAL_INI)
    redirect_command = ["redirect", "--to", "2@new", str(ini)]
    assert palclient.cli.main([*redirect_command, "--dry-run"]) == 0

    for command in (redirect_command, ["redirect", "--journals"]):
        assert palclient.cli.main(command) == 2
        assert "no home directory" in capsys.readouterr().err
    assert ini.read_text() == ORIGINAL_INI

    assert palclient.cli.main([*redirect_command, "--journal", journal]) == 0
    assert "2@new" in ini.read_text()
    assert palclient.cli.main(["redirect", "--undo", journal]) == 0
    assert ini.read_text() == ORIGINAL_INI

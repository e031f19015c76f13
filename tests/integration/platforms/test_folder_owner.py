"""On Windows, a state folder that another user has made first."""

import sys

import pytest

from palclient.errors import ConfigError
from palserver.state_dir import directory
from palserver.state_dir.directory import lock_state_dir
from tests.support.systems import windows_only

pytestmark = windows_only

if sys.platform == "win32":
    from palclient.platforms.windows import access_lists

STRANGER = "S-1-5-21-1-2-3-1005"


@pytest.fixture
def foreign(monkeypatch, tmp_path):
    """The paths of another user. To make real ones, a test would need a second account."""
    paths, read, take = set(), access_lists.read_owner_sid, access_lists.take_ownership
    monkeypatch.setattr(directory, "SERVICE_STATE_DIR", tmp_path / "palserver" / "palserver")
    monkeypatch.setattr(
        access_lists, "read_owner_sid", lambda path: STRANGER if path in paths else read(path)
    )
    monkeypatch.setattr(
        access_lists, "take_ownership", lambda path: (take(path), paths.remove(path))
    )
    return paths


def test_the_owner_is_read_and_set(tmp_path):
    """By the system's own calls."""
    access_lists.take_ownership(str(tmp_path))
    owner = access_lists.read_owner_sid(str(tmp_path))
    assert owner in {access_lists.ADMINISTRATORS_SID, access_lists.read_user_sid()}


@pytest.mark.parametrize("made", ["palserver", "palserver/palserver", "elsewhere"])
def test_an_empty_folder_is_taken_over(tmp_path, foreign, made):
    """Also the one above those of the services."""
    (tmp_path / made).mkdir(parents=True)
    foreign.add(str(tmp_path / made))
    with lock_state_dir(tmp_path / made if made == "elsewhere" else directory.SERVICE_STATE_DIR):
        assert not foreign


@pytest.mark.parametrize("name", ["", "seats.db"])
def test_what_another_user_has_put_into_the_folder_of_a_service_is_refused(foreign, name):
    """It may be forged."""
    folder = directory.SERVICE_STATE_DIR
    folder.mkdir(parents=True)
    (folder / "seats.db").touch()
    foreign.add(str(folder / name))
    with pytest.raises(ConfigError, match="owned by another user"), lock_state_dir(folder):
        pass


def test_a_folder_that_cannot_be_taken_over_is_refused(tmp_path, foreign, monkeypatch):
    """The advice names the command for an administrator."""

    def refuse(path):
        raise PermissionError(path)

    monkeypatch.setattr(access_lists, "take_ownership", refuse)
    foreign.add(str(tmp_path))
    with pytest.raises(ConfigError, match="takeown"), lock_state_dir(tmp_path):
        pass

"""A state directory on Windows that another user has already created."""

import sys

import pytest

from palclient.errors import ConfigError
from palserver.state_dir import directory
from palserver.state_dir.directory import lock_state_dir
from tests.support.systems import windows_only

pytestmark = windows_only

if sys.platform == "win32":
    from palclient.platforms.windows import access_lists

OTHER_USER_SID = "S-1-5-21-1-2-3-1005"


@pytest.fixture
def other_user_paths(monkeypatch, tmp_path):
    """Return a set of paths that appear to belong to another user until ownership is taken.

    Real ones would need a second account.
    """
    paths = set()
    read_owner_sid = access_lists.read_owner_sid
    take_ownership = access_lists.take_ownership
    monkeypatch.setattr(directory, "SERVICE_STATE_DIR", tmp_path / "palserver" / "palserver")
    monkeypatch.setattr(
        access_lists,
        "read_owner_sid",
        lambda path: OTHER_USER_SID if path in paths else read_owner_sid(path),
    )
    monkeypatch.setattr(
        access_lists, "take_ownership", lambda path: (take_ownership(path), paths.remove(path))
    )
    return paths


def test_take_ownership_sets_owner_to_current_user_or_administrators(tmp_path):
    access_lists.take_ownership(str(tmp_path))
    owner = access_lists.read_owner_sid(str(tmp_path))
    assert owner in {access_lists.ADMINISTRATORS_SID, access_lists.read_user_sid()}


@pytest.mark.parametrize("relative_path", ["palserver", "palserver/palserver", "elsewhere"])
def test_lock_state_dir_takes_ownership_of_empty_directory(
    tmp_path, other_user_paths, relative_path
):
    """Another user could create the directory in advance to gain access to the server's state.

    ``relative_path`` is the service's state directory, its parent, or a custom one ("elsewhere").
    """
    (tmp_path / relative_path).mkdir(parents=True)
    # Make the directory appear to belong to another user.
    other_user_paths.add(str(tmp_path / relative_path))
    with lock_state_dir(
        tmp_path / relative_path if relative_path == "elsewhere" else directory.SERVICE_STATE_DIR
    ):
        # Taking ownership removes the path from this set.
        assert not other_user_paths


@pytest.mark.parametrize("name", ["", "seats.db"])
def test_service_state_owned_by_other_user_is_rejected(other_user_paths, name):
    """That user may have forged the seat database."""
    state_dir = directory.SERVICE_STATE_DIR
    state_dir.mkdir(parents=True)
    (state_dir / "seats.db").touch()
    other_user_paths.add(str(state_dir / name))
    with pytest.raises(ConfigError, match="owned by another user"), lock_state_dir(state_dir):
        pass


def test_failure_to_take_ownership_suggests_takeown(tmp_path, other_user_paths, monkeypatch):

    def refuse(path):
        raise PermissionError(path)

    monkeypatch.setattr(access_lists, "take_ownership", refuse)
    other_user_paths.add(str(tmp_path))
    with pytest.raises(ConfigError, match="takeown"), lock_state_dir(tmp_path):
        pass

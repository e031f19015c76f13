"""find_site_config: the site's SERVERNAME, when the user has saved a different one."""

import pytest

from palclient import find_servername, save_servername
from palclient.config import find_site_config
from tests.support.fixtures.user_settings import write_ini_file

pytestmark = pytest.mark.usefixtures("settings_environ")


def write_site_ini(tmp_path, servername):
    return write_ini_file(tmp_path / "site", f"[License]\nSERVERNAME={servername}\n".encode())


def test_site_config_is_read_from_disk_on_each_call(tmp_path):
    save_servername("27000@old")
    user_config = find_servername()
    assert find_site_config(user_config) is None

    path = write_site_ini(tmp_path, "27000@new")
    site_config = find_site_config(user_config)
    assert str(site_config.servername) == "27000@new"
    assert site_config.path == str(path)


@pytest.mark.parametrize("servername", ["27000@old", "27000@OLD", "a;b", ""])
def test_site_config_is_none_if_servername_is_same_or_invalid(tmp_path, servername):
    save_servername("27000@old")
    write_site_ini(tmp_path, servername)
    assert find_site_config(find_servername()) is None


def test_site_config_is_none_unless_user_file_overrides_it(tmp_path):
    """The server comes from the application's file or an argument, not from the user's file."""
    write_site_ini(tmp_path, "27000@new")
    write_ini_file(tmp_path / "application", b"[License]\nSERVERNAME=27000@old\n", "palclient.ini")
    assert find_site_config(find_servername()) is None
    assert find_site_config(find_servername(servers="27000@old")) is None

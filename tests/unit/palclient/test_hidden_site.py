"""A user has saved a server, and the site's file names another one."""

import pytest

from palclient import find_servername, save_servername
from palclient.config import find_site_config
from tests.support.fixtures.user_settings import environ, write_ini_file  # noqa: F401


def redirect(tmp_path, value):
    return write_ini_file(tmp_path / "site", f"[License]\nSERVERNAME={value}\n".encode())


def test_the_sites_file_is_read_as_it_is_now(tmp_path):
    save_servername("27000@old")
    found = find_servername()
    assert find_site_config(found) is None
    path = redirect(tmp_path, "27000@new")
    site = find_site_config(found)
    assert str(site.servername) == "27000@new"
    assert site.path == str(path)


@pytest.mark.parametrize("value", ["27000@old", "27000@OLD", "a;b", ""])
def test_the_same_or_an_invalid_value_is_not_named(tmp_path, value):
    save_servername("27000@old")
    redirect(tmp_path, value)
    assert find_site_config(find_servername()) is None


def test_a_value_that_the_user_has_not_saved_hides_nothing(tmp_path):
    redirect(tmp_path, "27000@new")
    write_ini_file(tmp_path / "application", b"[License]\nSERVERNAME=27000@old\n", "palclient.ini")
    assert find_site_config(find_servername()) is None
    assert find_site_config(find_servername(servers="27000@old")) is None

"""The site's access key only goes to the servers that the site's file names."""

import pytest

from palclient import find_servername, parse_servername, save_servername
from palclient.config import APP, INI_NAMES, ServerOverride
from palclient.config.user_settings import save_override
from palclient.dialog.services.arguments import CheckoutArguments
from palclient.formats.access_key import parse_access_key
from tests.support.fixtures.user_settings import write_ini_file

pytestmark = pytest.mark.usefixtures("settings_environ")

TRIAD = "1@a,1@b,1@c"
SITE_KEY = parse_access_key("site-key")
USER_KEY = parse_access_key("user-key")


def make_content(servername, key="site-key"):
    return f"[License]\nSERVERNAME={servername}\nLICENSE_ACCESS_KEY={key}\n".encode()


def enter(servername, key=None):
    """Test and save servers as the dialog does, and return the key that both steps use."""
    override = ServerOverride(servername=parse_servername(servername), access_key=key)
    tested_key = find_servername(servers=override).access_key
    save_override(override, APP, INI_NAMES)
    assert find_servername().access_key == tested_key
    return tested_key


@pytest.mark.parametrize(
    "site, entered, expected",
    [
        (TRIAD, TRIAD, SITE_KEY),
        (TRIAD, "1@C,1@b,1@a", SITE_KEY),
        (TRIAD, "1@b", SITE_KEY),
        ("1@a;1@b;1@c", TRIAD, SITE_KEY),
        ("@a", "27003@a", SITE_KEY),
        ("", "1@other", SITE_KEY),
        (TRIAD, "1@other", None),
        (TRIAD, "1@a,1@b,1@other", None),
        ("1@a", "2@a", None),
        ("27000@a", "@a", None),
        ("1@", "1@a", None),
    ],
)
def test_site_key_goes_only_to_named_servers(tmp_path, site, entered, expected):
    write_ini_file(tmp_path / "site", make_content(site))
    assert enter(entered) == expected


@pytest.mark.parametrize("user_key", [None, USER_KEY])
def test_returning_to_site_restores_its_key(tmp_path, user_key):
    write_ini_file(tmp_path / "site", make_content(TRIAD))
    assert enter("1@other", user_key) == user_key
    assert enter(TRIAD) == SITE_KEY
    assert enter("1@other") == user_key


def test_key_entered_for_site_servers_survives_saving_them_again(tmp_path):
    write_ini_file(tmp_path / "site", make_content(TRIAD))
    enter(TRIAD, USER_KEY)
    assert enter(TRIAD) == USER_KEY


def test_entered_copy_of_site_key_stays_with_its_server(tmp_path):
    write_ini_file(tmp_path / "site", make_content(TRIAD))
    enter("1@moved", SITE_KEY)
    assert enter("1@moved") == SITE_KEY
    assert enter("1@other") is None


def test_saved_server_gets_later_key_only_once_site_names_it(tmp_path):
    write_ini_file(tmp_path / "site", b"[License]\nSERVERNAME=1@a\n")
    save_servername("1@other")
    write_ini_file(tmp_path / "site", make_content("1@a"))
    assert find_servername().access_key is None
    write_ini_file(tmp_path / "site", make_content("1@other"))
    assert find_servername().access_key == SITE_KEY


def test_site_key_does_not_replace_removed_installer_key(tmp_path):
    write_ini_file(tmp_path / "site", make_content(TRIAD))
    path = write_ini_file(tmp_path / "application", make_content("", "user-key"), "palclient.ini")
    assert enter("1@other") == USER_KEY
    path.unlink()
    assert find_servername().access_key is None


def test_key_in_application_file_is_withheld_from_entered_server(tmp_path):
    write_ini_file(tmp_path / "application", make_content(TRIAD), "palclient.ini")
    override = ServerOverride(servername=parse_servername("1@other"))
    assert find_servername(servers=override).access_key is None


def test_key_in_user_file_follows_entered_server(tmp_path):
    write_ini_file(tmp_path / "user", make_content("1@a", "user-key"))
    assert enter("1@other") == USER_KEY


def test_key_entered_in_dialog_is_not_used_for_later_servers(tmp_path):
    """A lease keeps the arguments of its checkout when the user changes the server again."""
    write_ini_file(tmp_path / "site", make_content(TRIAD))
    override = ServerOverride(servername=parse_servername("1@other"), access_key=USER_KEY)
    argument = CheckoutArguments("F", {}).with_servers(override)["access_key"]
    assert find_servername(servers="1@other", access_key=argument).access_key == USER_KEY
    assert find_servername(access_key=argument).access_key == SITE_KEY

"""The search skips an empty SERVERNAME, but not the other settings in its file."""

from pathlib import Path

import pytest

from palclient import (
    ConfigError,
    ServerNameError,
    find_servername,
    parse_servername,
    save_servername,
)
from palclient.config import APP, INI_NAMES, ServerOverride, find_site_config
from palclient.config.user_settings import save_override
from palclient.formats.access_key import AccessKey
from tests.support.fixtures.user_settings import write_ini_file

pytestmark = pytest.mark.usefixtures("settings_environ")

# In search order.
INI_PATHS = {
    "application": "application/palclient.ini",
    "user": "user/palclient/palclient.ini",
    "first site": "site/palclient/Palisade_NetworkClient.ini",
    "site": "site/palclient/palclient.ini",
}
USER_OVERRIDE = ServerOverride(servername=parse_servername("1@entered"))
SITE_TRIAD = "1@entered,1@b,1@c"
for_earlier_locations = pytest.mark.parametrize("location", ["application", "user", "first site"])


@pytest.fixture
def write_ini(tmp_path):
    """Return a function that writes an INI file at a search location, such as "user" or "site"."""

    def write_ini(location, servername="", settings=""):
        content = f"[License]\nSERVERNAME={servername}\n{settings}"
        return write_ini_file(tmp_path, content.encode(), INI_PATHS[location])

    return write_ini


def make_settings(name):
    """Return INI lines that set the CA file, proxy host and access key to ``name``."""
    return f"CAFILE={name}.pem\nPROXY=http://{name}:8080\nLICENSE_ACCESS_KEY={name}\n"


def assert_settings_from(config, name):
    """Assert that the CA file, proxy host and access key are all called ``name``."""
    assert config.tls.wanted
    assert Path(config.tls.ca_file).stem == name
    assert f"{name}:8080" in str(config.proxy.choice)
    assert config.access_key == AccessKey(name, "test")


@for_earlier_locations
@pytest.mark.parametrize("value", ["", " \t", '""', "' '"])
def test_search_continues_past_empty_servername(write_ini, location, value):
    empty_path = write_ini(location, value)
    write_ini("site", "1@site")
    config = find_servername()
    assert str(config.servername) == "1@site"
    assert config.list_warnings() == []
    assert any(f"{empty_path}: has an empty SERVERNAME" in str(step) for step in config.trail)


@pytest.mark.parametrize(
    "value", ["1@a;1@b", ",,", "1@", "\n1@a", "\nSERVERNAME=1@a", "\n[Other]\nSERVERNAME=1@a"]
)
def test_invalid_servername_stops_search(write_ini, value):
    write_ini("application", value)
    write_ini("site", "1@site")
    with pytest.raises(ConfigError) as raised:
        find_servername()
    # The reason would be "no-server" if the value had been treated as empty.
    assert raised.value.reason == ""


def test_error_names_first_file_if_all_servernames_are_empty(write_ini):
    path = write_ini("application", servername="")
    write_ini("site", servername="")
    with pytest.raises(ServerNameError) as raised:
        find_servername()
    assert raised.value.path == str(path)
    assert raised.value.reason == "no-server"


@pytest.mark.parametrize("is_argument", [True, False])
def test_empty_servername_in_explicit_ini_does_not_fall_back(
    write_ini, settings_environ, is_argument
):
    path = write_ini("application", servername="")
    write_ini("site", "1@site")
    settings_environ["PALCLIENT_INI"] = "" if is_argument else str(path)
    with pytest.raises(ServerNameError) as raised:
        find_servername(ini=path if is_argument else None)
    assert raised.value.reason == "no-server"


@for_earlier_locations
@pytest.mark.parametrize(
    "empty_file_tls, site_tls",
    [("TLS=yes", ""), ("TLS=yes", "TLS=no"), ("CAFILE=ca.pem", "TLS=no"), ("TLS=no", "TLS=yes")],
)
def test_tls_stays_on_if_either_file_requires_it(write_ini, location, empty_file_tls, site_tls):
    """TLS applies if either the file with an empty SERVERNAME or the site file enables it."""
    write_ini(location, servername="", settings=empty_file_tls)
    write_ini("site", "1@site", site_tls)
    assert find_servername().tls.wanted
    # It also applies to a server that the user enters, or saves.
    assert find_servername(servers=USER_OVERRIDE).tls.wanted
    save_servername("1@entered")
    assert find_servername().tls.wanted


@for_earlier_locations
@pytest.mark.parametrize("has_site", [True, False])
def test_settings_next_to_empty_servername_apply_to_user_server(write_ini, location, has_site):
    """An installer presets TLS, a proxy and an access key, and lets the user enter the server."""
    write_ini(location, servername="", settings=make_settings("installer"))
    if has_site:
        write_ini("site", "1@site", make_settings("site"))

    assert_settings_from(find_servername(servers=USER_OVERRIDE), "installer")

    save_servername("1@entered")
    assert find_servername().servername == USER_OVERRIDE.servername
    assert_settings_from(find_servername(), "installer")


@for_earlier_locations
def test_empty_settings_do_not_override_site_settings(write_ini, location):
    write_ini(location, servername="", settings="CAFILE=\nPROXY=\nLICENSE_ACCESS_KEY=\n")
    write_ini("site", SITE_TRIAD, make_settings("site"))
    assert_settings_from(find_servername(servers=USER_OVERRIDE), "site")
    save_servername("1@entered")
    assert_settings_from(find_servername(), "site")
    assert str(find_site_config(find_servername()).servername) == SITE_TRIAD


@pytest.mark.parametrize("encoding", ["cp1252", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("has_site", [True, False])
def test_save_fills_in_empty_servername_and_preserves_other_bytes(
    write_ini, tmp_path, encoding, has_site
):
    text = "; Büro\r\n[Net]\r\n servername = '{}'\r\n{}Color=grün"
    path = write_ini_file(tmp_path / "user", text.format("", "").encode(encoding))
    if has_site:
        write_ini("site", "1@site")
    save_servername("1@entered")
    # If there is a site file, the user's file is marked as inheriting its settings.
    site_lines = "LICENSE_SITE_SETTINGS=yes\r\nLICENSE_OWN_SETTINGS=LICENSE_ACCESS_KEY\r\n"
    added_lines = site_lines if has_site else ""
    assert path.read_bytes() == text.format("1@entered", added_lines).encode(encoding)


def test_site_server_uses_installer_settings_unless_site_has_own(write_ini):
    write_ini("application", servername="", settings=make_settings("installer"))
    write_ini("site", "1@site")
    assert Path(find_servername().tls.ca_file).stem == "installer"
    assert "installer:8080" in str(find_servername().proxy.choice)

    write_ini("site", "1@site", make_settings("site"))
    assert_settings_from(find_servername(), "site")


@for_earlier_locations
def test_installer_access_key_is_not_used_for_site_server(write_ini, location):
    write_ini(location, servername="", settings=make_settings("installer"))
    write_ini("site", "1@site")
    assert find_servername().access_key is None


def test_emptied_user_file_still_inherits_site_settings(write_ini):
    """The user's file has an empty SERVERNAME, LICENSE_SITE_SETTINGS=yes and its own settings.

    A server that the user then enters or saves must use the site's CA file, proxy and access key.
    """
    write_ini("user", servername="", settings=f"LICENSE_SITE_SETTINGS=yes\n{make_settings('user')}")
    write_ini("site", SITE_TRIAD, make_settings("site"))
    assert_settings_from(find_servername(servers=USER_OVERRIDE), "site")
    save_servername("1@entered")
    assert_settings_from(find_servername(), "site")


@for_earlier_locations
def test_saved_access_key_overrides_installer_key(write_ini, location):
    write_ini(location, servername="", settings=make_settings("installer"))
    key = AccessKey("entered", "test")
    save_override(
        ServerOverride(servername=USER_OVERRIDE.servername, access_key=key), APP, INI_NAMES
    )
    assert find_servername().access_key == key


def test_misspelled_tls_next_to_empty_value_is_reported(write_ini):
    path = write_ini("application", servername="", settings="Secure=yes")
    write_ini("site", "1@site")
    [warning] = find_servername().ignored
    assert warning.startswith(f"{path}, line 3: This TLS is ignored")


def test_config_is_outdated_once_value_is_filled_in(write_ini):
    write_ini("application", servername="")
    write_ini("site", "1@site")
    config = find_servername()
    write_ini("application", "1@application")
    assert config.is_outdated()


@for_earlier_locations
@pytest.mark.parametrize("site_value", ["", "1@site", "1@"])
def test_variable_that_bypasses_tls_causes_visible_warning(
    write_ini, settings_environ, location, site_value
):
    path = write_ini(location, settings="TLS=yes")
    write_ini("site", site_value)
    settings_environ["PALCLIENT_SERVERNAME"] = "1@variable"
    config = find_servername()
    [warning] = config.list_warnings()
    assert warning.startswith(f"{path}, line 3: This TLS is ignored")
    assert config.servername_warnings == (warning,)


@pytest.mark.parametrize("name, value", [("PALCLIENT_TLS", "yes"), ("PALCLIENT_CAFILE", "ca.pem")])
def test_variable_that_keeps_tls_causes_no_warning(write_ini, settings_environ, name, value):
    write_ini("application", settings="TLS=yes")
    settings_environ.update({"PALCLIENT_SERVERNAME": "1@variable", name: value})
    assert find_servername().list_warnings() == []

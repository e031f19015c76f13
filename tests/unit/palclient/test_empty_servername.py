"""The search skips an empty SERVERNAME, but not the other settings in its file."""
# ruff: noqa: F811 - fixtures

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
from palclient.formats.access_key import AccessKey
from palclient.user_settings import save_override
from tests.support.fixtures.user_settings import environ, write_ini_file  # noqa: F401 - a fixture

PATHS = {
    "application": "application/palclient.ini",
    "user": "user/palclient/palclient.ini",
    "first site": "site/palclient/Palisade_NetworkClient.ini",
    "site": "site/palclient/palclient.ini",
}
ENTERED = ServerOverride(servername=parse_servername("1@entered"))
each_location = pytest.mark.parametrize("location", ["application", "user", "first site"])


@pytest.fixture
def write_ini(tmp_path):
    def write_ini(location, servername="", settings=""):
        content = f"[License]\nSERVERNAME={servername}\n{settings}"
        return write_ini_file(tmp_path, content.encode(), PATHS[location])

    return write_ini


def make_settings(name):
    return f"CAFILE={name}.pem\nPROXY=http://{name}:8080\nLICENSE_ACCESS_KEY={name}\n"


def assert_settings(config, name):
    assert config.tls.wanted
    assert Path(config.tls.ca_file).stem == name
    assert f"{name}:8080" in str(config.proxy.choice)
    assert config.access_key == AccessKey(name, "test")


@each_location
@pytest.mark.parametrize("value", ["", " \t", '""', "' '"])
def test_search_continues_past_empty_value(write_ini, location, value):
    empty_path = write_ini(location, value)
    write_ini("site", "1@site")
    config = find_servername()
    assert str(config.servername) == "1@site"
    assert config.list_warnings() == []
    assert any(f"{empty_path}: has an empty SERVERNAME" in str(step) for step in config.trail)


@pytest.mark.parametrize(
    "value", ["1@a;1@b", ",,", "1@", "\n1@a", "\nSERVERNAME=1@a", "\n[Other]\nSERVERNAME=1@a"]
)
def test_mistyped_value_stops_search(write_ini, value):
    write_ini("application", value)
    write_ini("site", "1@site")
    with pytest.raises(ConfigError) as raised:
        find_servername()
    assert raised.value.reason == ""


def test_error_names_first_empty_value(write_ini):
    path = write_ini("application")
    write_ini("site")
    with pytest.raises(ServerNameError) as raised:
        find_servername()
    assert raised.value.path == str(path)
    assert raised.value.reason == "no-server"


@pytest.mark.parametrize("is_argument", [True, False])
def test_named_file_does_not_fall_through(write_ini, environ, is_argument):
    path = write_ini("application")
    write_ini("site", "1@site")
    environ["PALCLIENT_INI"] = "" if is_argument else str(path)
    with pytest.raises(ServerNameError) as raised:
        find_servername(ini=path if is_argument else None)
    assert raised.value.reason == "no-server"


@each_location
@pytest.mark.parametrize(
    "empty_tls, site_tls",
    [("TLS=yes", ""), ("TLS=yes", "TLS=no"), ("CAFILE=ca.pem", "TLS=no"), ("TLS=no", "TLS=yes")],
)
def test_tls_stays_on_if_either_file_requires_it(write_ini, location, empty_tls, site_tls):
    write_ini(location, "", empty_tls)
    write_ini("site", "1@site", site_tls)
    assert find_servername().tls.wanted
    assert find_servername(servers=ENTERED).tls.wanted
    save_servername("1@entered")
    assert find_servername().tls.wanted


@each_location
@pytest.mark.parametrize("has_site", [True, False])
def test_settings_apply_to_entered_and_saved_server(write_ini, location, has_site):
    write_ini(location, "", make_settings("installer"))
    if has_site:
        write_ini("site", "1@site", make_settings("site"))
    assert_settings(find_servername(servers=ENTERED), "installer")
    save_servername("1@entered")
    assert find_servername().servername == ENTERED.servername
    assert_settings(find_servername(), "installer")


@each_location
def test_blank_settings_do_not_hide_site_settings(write_ini, location):
    write_ini(location, "", "CAFILE=\nPROXY=\nLICENSE_ACCESS_KEY=\n")
    write_ini("site", "1@site", make_settings("site"))
    assert_settings(find_servername(servers=ENTERED), "site")
    save_servername("1@entered")
    assert_settings(find_servername(), "site")
    assert str(find_site_config(find_servername()).servername) == "1@site"


@pytest.mark.parametrize("encoding", ["cp1252", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("has_site", [True, False])
def test_saving_fills_in_empty_value(write_ini, tmp_path, encoding, has_site):
    text = "; Büro\r\n[Net]\r\n servername = '{}'\r\n{}Color=grün"
    path = write_ini_file(tmp_path / "user", text.format("", "").encode(encoding))
    if has_site:
        write_ini("site", "1@site")
    save_servername("1@entered")
    added_line = "LICENSE_SITE_SETTINGS=yes\r\n" if has_site else ""
    assert path.read_bytes() == text.format("1@entered", added_line).encode(encoding)


def test_site_server_prefers_site_settings(write_ini):
    write_ini("application", "", make_settings("installer"))
    write_ini("site", "1@site")
    assert Path(find_servername().tls.ca_file).stem == "installer"
    assert "installer:8080" in str(find_servername().proxy.choice)
    write_ini("site", "1@site", make_settings("site"))
    assert_settings(find_servername(), "site")


@each_location
def test_access_key_is_not_sent_to_site_server(write_ini, location):
    write_ini(location, "", make_settings("installer"))
    write_ini("site", "1@site")
    assert find_servername().access_key is None


def test_emptied_user_file_still_inherits_site_settings(write_ini):
    write_ini("user", "", f"LICENSE_SITE_SETTINGS=yes\n{make_settings('user')}")
    write_ini("site", "1@site", make_settings("site"))
    assert_settings(find_servername(servers=ENTERED), "site")
    save_servername("1@entered")
    assert_settings(find_servername(), "site")


@each_location
def test_saved_access_key_overrides_installer_key(write_ini, location):
    write_ini(location, "", make_settings("installer"))
    key = AccessKey("entered", "test")
    save_override(ServerOverride(servername=ENTERED.servername, access_key=key), APP, INI_NAMES)
    assert find_servername().access_key == key


def test_misspelled_tls_next_to_empty_value_is_reported(write_ini):
    path = write_ini("application", "", "SSL=yes")
    write_ini("site", "1@site")
    [warning] = find_servername().ignored
    assert warning.startswith(f"{path}, line 3: This TLS is ignored")


def test_config_is_outdated_once_value_is_filled_in(write_ini):
    write_ini("application")
    write_ini("site", "1@site")
    config = find_servername()
    write_ini("application", "1@application")
    assert config.is_outdated()

"""save_servername: which file it writes, what it preserves, and when it fails."""

import os

import pytest

from palclient import (
    ConfigError,
    ServerNameError,
    find_servername,
    parse_servername,
    save_servername,
)
from palclient.config import ServerOverride
from palclient.config.user_settings import save_override
from palclient.formats.access_key import parse_access_key
from tests.support.fixtures.user_settings import write_ini_file

pytestmark = pytest.mark.usefixtures("settings_environ")

FULL_SETTINGS = (
    b"[License]\nSERVERNAME=27000@old\nTLS=yes\nCAFILE=ca.pem\nPROXY=http://proxy:3128\n"
)
FULL_SETTINGS += b"LICENSE_ACCESS_KEY=the-key-of-the-site\n"


def test_first_save_creates_user_ini_that_search_finds(tmp_path):
    search_options = {"app": "Sketch", "ini_names": ["Sketch.ini"]}
    path = save_servername(" 27000@a, 27000@b, 27000@c ", **search_options)
    assert path == tmp_path / "user/Sketch/Sketch.ini"
    assert path.read_text().split() == ["[License]", "SERVERNAME=27000@a,27000@b,27000@c"]
    assert find_servername(**search_options).path == str(path)


@pytest.mark.parametrize("encoding", ["cp1252", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("old_servername", ["27000@old", "a;b;c", "27000@new"])
def test_save_changes_only_servername_bytes(tmp_path, encoding, old_servername):
    text = "; Büro\r\n[Net]\r\n servername = '{}'\r\nColor=grün"
    name = "palclient/Palisade_NetworkClient.ini"
    path = write_ini_file(tmp_path / "user", text.format(old_servername).encode(encoding), name)
    write_ini_file(tmp_path / "site", FULL_SETTINGS)
    assert save_servername("27000@new") == path
    assert path.read_bytes() == text.format("27000@new").encode(encoding)

    # The user's file already overrode the site's file, so it does not inherit TLS=yes now.
    assert not find_servername().tls.wanted


def test_save_skips_earlier_ini_without_servername(tmp_path):
    unrelated_ini = write_ini_file(
        tmp_path / "user", b"[View]\n", "palclient/Palisade_NetworkClient.ini"
    )
    path = write_ini_file(tmp_path / "user", FULL_SETTINGS)
    assert save_servername("27000@new") == path
    assert unrelated_ini.read_bytes() == b"[View]\n"


@pytest.mark.parametrize(
    "user_content", [None, b"[License]\r\nTLS=no", "[View]\nA=1".encode("utf-16")]
)
@pytest.mark.parametrize("old_servername", [b"27000@old", b"a;b;c"])
def test_user_server_inherits_site_tls_and_proxy(tmp_path, user_content, old_servername):
    site_ini = write_ini_file(
        tmp_path / "site", FULL_SETTINGS.replace(b"27000@old", old_servername)
    )
    if user_content:
        write_ini_file(tmp_path / "user", user_content)

    unsaved_config = find_servername(
        servers=ServerOverride(servername=parse_servername("27000@new"))
    )
    # Save twice, so that the second save finds the user's own SERVERNAME already set.
    save_servername("27000@first")
    save_servername("27000@new")

    for config in (unsaved_config, find_servername()):
        assert str(config.servername) == "27000@new"
        assert config.tls.argument == str(site_ini.with_name("ca.pem"))
        assert "proxy:3128" in str(config.proxy.choice)
        assert config.access_key is None
        assert config.list_warnings() == []


def test_site_settings_changed_after_save_take_effect(tmp_path):
    write_ini_file(tmp_path / "site", FULL_SETTINGS)
    save_servername("27000@new")
    config = find_servername()
    assert not config.is_outdated()

    write_ini_file(tmp_path / "site", FULL_SETTINGS.replace(b"ca.pem", b"next.pem"))
    assert config.is_outdated()
    assert find_servername().tls.ca_file.endswith("next.pem")


@pytest.mark.parametrize("source", ["PALCLIENT_SERVERNAME", "PALCLIENT_INI", "application"])
def test_save_fails_if_higher_precedence_source_sets_servername(tmp_path, settings_environ, source):
    """``source`` is an environment variable, or "application" for the application's INI file.

    It would override the saved value, so the error must name it, and nothing may be written.
    """
    if source == "application":
        source = str(
            write_ini_file(tmp_path / "application", b"[A]\nSERVERNAME=a;b", "palclient.ini")
        )
    else:
        settings_environ[source] = "elsewhere"

    with pytest.raises(ConfigError) as raised:
        save_servername("27000@new")
    assert source in raised.value.message
    assert "set elsewhere" in raised.value.user_message
    assert not (tmp_path / "user").exists()


def test_save_succeeds_if_palclient_ini_points_to_user_file(tmp_path, settings_environ):
    settings_environ["PALCLIENT_INI"] = str(write_ini_file(tmp_path / "user", FULL_SETTINGS))
    save_servername("27000@new")
    assert str(find_servername().servername) == "27000@new"


@pytest.mark.parametrize("value", ["a;b;c", "", "27000@a\nTLS=no", "a,b"])
def test_invalid_servername_is_not_saved(tmp_path, value):
    with pytest.raises(ServerNameError):
        save_servername(value)
    assert not (tmp_path / "user").exists()


@pytest.mark.parametrize("content", [b"[A]\nSERVERNAME=a\n[B]\nSERVERNAME=b\n", b"\0\1\2"])
def test_save_leaves_ambiguous_or_binary_ini_unchanged(tmp_path, content):
    path = write_ini_file(tmp_path / "user", content)
    with pytest.raises(ConfigError, match=r"palclient\.ini"):
        save_servername("27000@new")
    assert path.read_bytes() == content


def test_save_raises_config_error_if_directory_cannot_be_created(tmp_path):
    (tmp_path / "user").write_text("a file")
    with pytest.raises(ConfigError) as raised:
        save_servername("27000@new")
    assert "could not be saved" in raised.value.user_message


def save_user_settings(access_key=None, *, tls=False):
    """Save a server with an access key and TLS setting to the user's INI file; return its path."""
    override = ServerOverride(
        servername=parse_servername("27000@new"), tls=tls, access_key=parse_access_key(access_key)
    )
    return save_override(override, "palclient", ("palclient.ini",))


@pytest.mark.parametrize("key", ["a=b;c#d", '"quoted"', "'a"])
@pytest.mark.parametrize(
    "old_content",
    [
        None,
        b"[L]\nSERVERNAME=27000@new",
        "[A]\r\nTLS=no\r\n[L]\r\nSERVERNAME='x'\r\nLICENSE_ACCESS_KEY='old'".encode("utf-16"),
    ],
)
def test_tls_and_access_key_persist_in_owner_only_file(tmp_path, old_content, key):
    if old_content:
        write_ini_file(tmp_path / "user", old_content)
    path = save_user_settings(key, tls=True)
    # Saving another server later must preserve both.
    save_servername("27000@newer")
    config = find_servername()
    assert config.tls.wanted is True
    assert config.access_key == parse_access_key(key)
    assert config.list_warnings() == []
    assert os.name == "nt" or path.stat().st_mode & 0o077 == 0


def test_settings_that_user_did_not_save_are_inherited_from_site_file(tmp_path):
    """The site-wide INI file sets an access key, a CA file and a proxy.

    The user enables TLS and then saves another access key. The site's other values still apply.
    """
    site_ini = write_ini_file(tmp_path / "site", FULL_SETTINGS.replace(b"TLS=yes", b"TLS=no"))
    save_user_settings(tls=True)
    save_user_settings(access_key="my-key")
    config = find_servername()
    assert config.access_key == parse_access_key("my-key")
    assert config.tls.argument == str(site_ini.with_name("ca.pem"))
    assert config.proxy.source.startswith(str(site_ini))

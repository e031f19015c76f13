"""save_servername: which file it writes, what it keeps, and when it refuses."""
# ruff: noqa: F811 - fixtures

import os

import pytest

from palclient import ConfigError, ServerNameError, find_servername, parse_servername
from palclient import save_servername as save
from palclient.config import ServerOverride
from palclient.formats.access_key import parse_access_key
from palclient.user_settings import save_override
from tests.support.fixtures.user_settings import (
    environ,  # noqa: F401 - a fixture
    write_ini_file,
)

SITE = b"[License]\nSERVERNAME=27000@old\nTLS=yes\nCAFILE=ca.pem\nPROXY=http://proxy:3128\n"
SITE += b"LICENSE_ACCESS_KEY=the-key-of-the-site\n"


def test_the_first_save_creates_the_file_that_the_application_searches(tmp_path):
    search = {"app": "Sketch", "ini_names": ["Sketch.ini"]}
    path = save(" 27000@a, 27000@b, 27000@c ", **search)
    assert path == tmp_path / "user/Sketch/Sketch.ini"
    assert path.read_text().split() == ["[License]", "SERVERNAME=27000@a,27000@b,27000@c"]
    assert find_servername(**search).path == str(path)


@pytest.mark.parametrize("encoding", ["cp1252", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("old", ["27000@old", "a;b;c", "27000@new"])
def test_no_other_byte_changes(tmp_path, encoding, old):
    text = "; Büro\r\n[Net]\r\n servername = '{}'\r\nColor=grün"
    name = "palclient/Palisade_NetworkClient.ini"
    path = write_ini_file(tmp_path / "user", text.format(old).encode(encoding), name)
    write_ini_file(tmp_path / "site", SITE)
    assert save("27000@new") == path
    assert path.read_bytes() == text.format("27000@new").encode(encoding)
    # This file has hidden that of the site all along.
    assert not find_servername().tls.wanted


def test_the_file_in_force_is_changed_and_not_an_earlier_one_without_the_key(tmp_path):
    other = write_ini_file(tmp_path / "user", b"[View]\n", "palclient/Palisade_NetworkClient.ini")
    path = write_ini_file(tmp_path / "user", SITE)
    assert save("27000@new") == path
    assert other.read_bytes() == b"[View]\n"


@pytest.mark.parametrize("own", [None, b"[License]\r\nTLS=no", "[View]\nA=1".encode("utf-16")])
@pytest.mark.parametrize("old", [b"27000@old", b"a;b;c"])
def test_the_settings_of_the_site_stay_in_force(tmp_path, own, old):
    site = write_ini_file(tmp_path / "site", SITE.replace(b"27000@old", old))
    if own:
        write_ini_file(tmp_path / "user", own)
    tried = find_servername(servers=ServerOverride(servername=parse_servername("27000@new")))
    save("27000@first")
    save("27000@new")
    for config in (tried, find_servername()):
        assert str(config.servername) == "27000@new"
        assert config.tls.argument == str(site.with_name("ca.pem"))
        assert "proxy:3128" in str(config.proxy.choice)
        assert config.access_key.header[1] == "Bearer the-key-of-the-site"
        assert config.list_warnings() == []


def test_a_later_change_of_the_site_counts(tmp_path):
    write_ini_file(tmp_path / "site", SITE)
    save("27000@new")
    config = find_servername()
    assert not config.is_outdated()
    write_ini_file(tmp_path / "site", SITE.replace(b"ca.pem", b"next.pem"))
    assert config.is_outdated()
    assert find_servername().tls.ca_file.endswith("next.pem")


@pytest.mark.parametrize("source", ["PALCLIENT_SERVERNAME", "PALCLIENT_INI", "application"])
def test_a_source_that_outranks_the_file_is_named_and_nothing_is_written(tmp_path, environ, source):
    if source == "application":
        source = str(
            write_ini_file(tmp_path / "application", b"[A]\nSERVERNAME=a;b", "palclient.ini")
        )
    else:
        environ[source] = "elsewhere"
    with pytest.raises(ConfigError) as raised:
        save("27000@new")
    assert source in raised.value.message
    assert "set elsewhere" in raised.value.user_message
    assert not (tmp_path / "user").exists()


def test_a_variable_that_names_the_users_file_does_not_outrank_it(tmp_path, environ):
    environ["PALCLIENT_INI"] = str(write_ini_file(tmp_path / "user", SITE))
    save("27000@new")
    assert str(find_servername().servername) == "27000@new"


@pytest.mark.parametrize("value", ["a;b;c", "", "27000@a\nTLS=no", "a,b"])
def test_a_wrong_value_is_not_saved(tmp_path, value):
    with pytest.raises(ServerNameError):
        save(value)
    assert not (tmp_path / "user").exists()


@pytest.mark.parametrize("content", [b"[A]\nSERVERNAME=a\n[B]\nSERVERNAME=b\n", b"\0\1\2"])
def test_a_file_that_cannot_be_edited_stays(tmp_path, content):
    path = write_ini_file(tmp_path / "user", content)
    with pytest.raises(ConfigError, match=r"palclient\.ini"):
        save("27000@new")
    assert path.read_bytes() == content


def test_a_folder_that_cannot_be_made_is_a_config_error(tmp_path):
    (tmp_path / "user").write_text("a file")
    with pytest.raises(ConfigError) as raised:
        save("27000@new")
    assert "could not be saved" in raised.value.user_message


def save_with(key=None, *, tls=False):
    typed = ServerOverride(
        servername=parse_servername("27000@new"), tls=tls, access_key=parse_access_key(key)
    )
    return save_override(typed, "palclient", ("palclient.ini",))


@pytest.mark.parametrize("key", ["a=b;c#d", '"quoted"', "'a"])
@pytest.mark.parametrize(
    "old",
    [
        None,
        b"[L]\nSERVERNAME=27000@new",
        "[A]\r\nTLS=no\r\n[L]\r\nSERVERNAME='x'\r\nLICENSE_ACCESS_KEY='old'".encode("utf-16"),
    ],
)
def test_tls_and_a_key_are_saved_in_a_private_file(tmp_path, old, key):
    if old:
        write_ini_file(tmp_path / "user", old)
    path = save_with(key, tls=True)
    save("27000@newer")
    config = find_servername()
    assert config.tls.wanted is True
    assert config.access_key == parse_access_key(key)
    assert config.list_warnings() == []
    assert os.name == "nt" or path.stat().st_mode & 0o077 == 0


def test_what_the_user_entered_overrules_the_site_whose_other_settings_stay(tmp_path):
    site = write_ini_file(tmp_path / "site", SITE.replace(b"TLS=yes", b"TLS=no"))
    save_with(tls=True)
    assert find_servername().access_key == parse_access_key("the-key-of-the-site")
    save_with("my-key")
    config = find_servername()
    assert config.access_key == parse_access_key("my-key")
    assert config.tls.argument == str(site.with_name("ca.pem"))
    assert config.proxy.source.startswith(str(site))

"""A damaged or inaccessible user's file does not hide the site's file, or turn TLS off."""
# ruff: noqa: F811 - fixtures

import sys

import pytest

from palclient import ConfigError, IniError, find_servername, parse_servername, save_servername
from palclient.config import ServerOverride
from palclient.directories import SITE_DIRECTORY, USER_DIRECTORY
from palclient.environment import Environment
from tests.support.fixtures.user_settings import environ, write_ini_file  # noqa: F401 - a fixture
from tests.support.privileges import as_nobody, unprivileged_directory

SITE, OWN = b"[License]\nSERVERNAME=27000@site\n", b"[License]\nSERVERNAME=27000@own\n"
ZEROS = bytes(58)


@pytest.fixture
def site(tmp_path):
    return write_ini_file(tmp_path / "site", SITE)


@pytest.mark.parametrize(
    "content",
    [
        ZEROS,
        bytes(1),
        OWN[:-2] + ZEROS,
        b"; a=b\n" + ZEROS,
        b"\xff\xfe" + ZEROS,
        "[Li".encode("utf-16") + ZEROS,
    ],
    ids=["zeros", "one zero", "half a value", "comment", "BOM", "UTF-16"],
)
def test_a_zero_filled_file_is_skipped_and_saving_replaces_it(tmp_path, site, caplog, content):
    own = write_ini_file(tmp_path / "user", content)
    config = find_servername()
    [warning] = caplog.messages
    assert config.path == str(site)
    assert config.list_warnings() == [warning]
    assert all(part in warning for part in (str(own), f"Using {site}", "TLS is off"))
    with pytest.raises(ConfigError):
        find_servername(ini=own)
    assert save_servername("27000@new") == own
    assert str(find_servername().servername) == "27000@new"
    assert own.with_suffix(".ini.damaged").read_bytes() == content


@pytest.mark.usefixtures("site")
@pytest.mark.parametrize(
    "content",
    [
        OWN + ZEROS,
        b"TLS=yes\r" + ZEROS,
        OWN[:-1].decode().encode("utf-16-le"),
        OWN.decode().encode("utf-32"),
        b"[License]\nSERVERNAME=1@a;1@b\n",
    ],
    ids=["server", "TLS", "no BOM", "UTF-32", "semicolons"],
)
def test_a_file_with_a_setting_remains_an_error(tmp_path, content):
    write_ini_file(tmp_path / "user", content)
    with pytest.raises(ConfigError):
        find_servername()


def test_a_damaged_file_of_the_application_remains_an_error(tmp_path, site):
    write_ini_file(tmp_path / "application", ZEROS, site.name)
    with pytest.raises(IniError):
        find_servername()


def test_each_damage_gets_one_warning_and_its_own_copy(tmp_path, site, caplog):
    site.write_bytes(SITE + b"TLS=yes\n")
    for size in (1, 2):
        own = write_ini_file(tmp_path / "user", bytes(size))
        assert find_servername() == find_servername()
        save_servername("27000@new")
        assert find_servername().tls.wanted
    assert ["TLS is off" in each for each in caplog.messages] == [False, False]
    assert sorted(each.stat().st_size for each in own.parent.glob("*.damaged*")) == [1, 2]


def test_without_another_file_the_error_names_the_damage(tmp_path):
    own = write_ini_file(tmp_path / "user", ZEROS)
    with pytest.raises(IniError, match=r"is damaged.*no other file") as caught:
        find_servername()
    assert caught.value.path == str(own)
    assert caught.value.reason == "no-server"


@pytest.mark.usefixtures("site")
def test_a_running_process_keeps_tls(tmp_path):
    own = write_ini_file(tmp_path / "user", OWN + "CAFILE=証明書.pem\n".encode())
    trusted = find_servername().tls.argument
    own.write_bytes(ZEROS)
    with pytest.raises(IniError, match="would turn TLS off"):
        find_servername()
    typed = ServerOverride(servername=parse_servername("27000@new"))
    assert find_servername(servers=typed).tls.argument == trusted
    save_servername("27000@new")
    assert find_servername().tls.argument == trusted


@pytest.mark.parametrize("reason", ["site has TLS", "turned off before", "variable"])
def test_the_site_file_is_used_if_the_damage_turns_nothing_off(tmp_path, site, environ, reason):
    own = write_ini_file(tmp_path / "user", OWN + b"TLS=yes\n")
    find_servername()
    if reason == "site has TLS":
        site.write_bytes(SITE + b"TLS=yes\n")
    elif reason == "variable":
        environ["PALCLIENT_TLS"] = "no"
    else:
        own.write_bytes(OWN)
        find_servername()
    own.write_bytes(ZEROS)
    assert find_servername().path == str(site)


@pytest.mark.skipif(sys.platform == "win32", reason="POSIX permissions")
def test_an_inaccessible_home_is_skipped_but_an_unreadable_file_is_not(caplog):
    with unprivileged_directory() as folder, as_nobody():
        own, site = write_ini_file(folder / "home", OWN), write_ini_file(folder / "site", SITE)
        folders = ((USER_DIRECTORY, str(own.parent)), (SITE_DIRECTORY, str(site.parent)))
        environment = Environment(
            environ={},
            application_directory=lambda: None,
            config_directories=lambda _: folders,
            registry=tuple,
        )
        own.chmod(0)
        with pytest.raises(IniError, match="cannot be read"):
            find_servername(environment=environment)
        (folder / "home").chmod(0)
        try:
            assert find_servername(environment=environment).path == str(site)
        finally:
            (folder / "home").chmod(0o700)
    assert caplog.text.count(f"{own.parent} is not accessible") == 1

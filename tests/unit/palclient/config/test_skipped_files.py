"""A damaged or inaccessible user's file does not hide the site's file, or turn TLS off."""

import sys

import pytest

from palclient import ConfigError, IniError, find_servername, parse_servername, save_servername
from palclient.config import ServerOverride
from palclient.config.environment import Environment
from palclient.platforms.directories import SITE_DIRECTORY, USER_DIRECTORY
from tests.support.fixtures.user_settings import write_ini_file
from tests.support.privileges import as_nobody, unprivileged_directory

pytestmark = pytest.mark.usefixtures("settings_environ")

SITE_CONTENT = b"[License]\nSERVERNAME=27000@site\n"
USER_CONTENT = b"[License]\nSERVERNAME=27000@own\n"
NUL_BYTES = bytes(58)


@pytest.fixture
def site_ini(tmp_path):
    return write_ini_file(tmp_path / "site", SITE_CONTENT)


@pytest.mark.parametrize(
    "content",
    [
        NUL_BYTES,
        bytes(1),
        USER_CONTENT[:-2] + NUL_BYTES,
        b"; a=b\n" + NUL_BYTES,
        b"\xff\xfe" + NUL_BYTES,
        "[Li".encode("utf-16") + NUL_BYTES,
    ],
    ids=["zeros", "one zero", "half a value", "comment", "BOM", "UTF-16"],
)
def test_zero_filled_user_file_is_skipped_and_replaced_on_save(tmp_path, site_ini, caplog, content):
    """A power failure can leave a file filled with NUL bytes."""
    user_ini = write_ini_file(tmp_path / "user", content)
    config = find_servername()
    [warning] = caplog.messages
    assert config.path == str(site_ini)
    assert config.list_warnings() == [warning]
    assert all(part in warning for part in (str(user_ini), f"Using {site_ini}", "TLS is off"))

    # The file is not skipped when it is passed explicitly.
    with pytest.raises(ConfigError):
        find_servername(ini=user_ini)
    # Saving keeps a backup of the damaged file.
    assert save_servername("27000@new") == user_ini
    assert str(find_servername().servername) == "27000@new"
    assert user_ini.with_suffix(".ini.damaged").read_bytes() == content


@pytest.mark.usefixtures("site_ini")
@pytest.mark.parametrize(
    "content",
    [
        USER_CONTENT + NUL_BYTES,
        b"TLS=yes\r" + NUL_BYTES,
        USER_CONTENT[:-1].decode().encode("utf-16-le"),
        USER_CONTENT.decode().encode("utf-32"),
        b"[License]\nSERVERNAME=1@a;1@b\n",
    ],
    ids=["server", "TLS", "no BOM", "UTF-32", "semicolons"],
)
def test_invalid_user_file_with_readable_setting_is_not_skipped(tmp_path, content):
    write_ini_file(tmp_path / "user", content)
    with pytest.raises(ConfigError):
        find_servername()


def test_zero_filled_application_file_is_not_skipped(tmp_path, site_ini):
    """Only the user's file may be skipped in favor of the site's file."""
    write_ini_file(tmp_path / "application", NUL_BYTES, site_ini.name)
    with pytest.raises(IniError):
        find_servername()


def test_repeated_corruption_gets_one_warning_and_backup_each_time(tmp_path, site_ini, caplog):
    """The user's INI file is zero-filled twice, with 1 and 2 bytes, and saved again each time."""
    site_ini.write_bytes(SITE_CONTENT + b"TLS=yes\n")
    for size in (1, 2):
        user_ini = write_ini_file(tmp_path / "user", bytes(size))
        # Searching twice must not log the warning twice.
        assert find_servername() == find_servername()
        save_servername("27000@new")
        assert find_servername().tls.wanted

    # There are two warnings. Neither says that TLS is off, because the site's file enables it.
    assert ["TLS is off" in message for message in caplog.messages] == [False, False]
    assert sorted(backup.stat().st_size for backup in user_ini.parent.glob("*.damaged*")) == [1, 2]


def test_damaged_user_file_raises_if_there_is_no_fallback(tmp_path):
    user_ini = write_ini_file(tmp_path / "user", NUL_BYTES)
    with pytest.raises(IniError, match=r"is damaged.*no other file") as caught:
        find_servername()
    assert caught.value.path == str(user_ini)
    assert caught.value.reason == "no-server"


@pytest.mark.usefixtures("site_ini")
def test_user_file_corruption_does_not_disable_tls_in_running_process(tmp_path):
    """The site's file has no TLS, so falling back to it would downgrade the connection."""
    user_ini = write_ini_file(tmp_path / "user", USER_CONTENT + "CAFILE=証明書.pem\n".encode())
    ca_file = find_servername().tls.argument

    user_ini.write_bytes(NUL_BYTES)
    with pytest.raises(IniError, match="would turn TLS off"):
        find_servername()
    # A server that the user then enters or saves still uses the previous CA file.
    override = ServerOverride(servername=parse_servername("27000@new"))
    assert find_servername(servers=override).tls.argument == ca_file
    save_servername("27000@new")
    assert find_servername().tls.argument == ca_file


@pytest.mark.parametrize("scenario", ["site has TLS", "turned off before", "variable"])
def test_damaged_user_file_is_skipped_if_tls_is_not_downgraded(
    tmp_path, site_ini, settings_environ, scenario
):
    """Falling back to the site's INI file is allowed unless it would silently turn TLS off.

    Here the site's file has TLS too, or the user has already turned it off on purpose.
    """
    user_ini = write_ini_file(tmp_path / "user", USER_CONTENT + b"TLS=yes\n")
    # The process remembers that the user's file enabled TLS.
    find_servername()
    if scenario == "site has TLS":
        site_ini.write_bytes(SITE_CONTENT + b"TLS=yes\n")
    elif scenario == "variable":
        settings_environ["PALCLIENT_TLS"] = "no"
    else:
        # The user removes TLS=yes before the file is damaged.
        user_ini.write_bytes(USER_CONTENT)
        find_servername()

    user_ini.write_bytes(NUL_BYTES)
    assert find_servername().path == str(site_ini)


@pytest.mark.skipif(sys.platform == "win32", reason="POSIX permissions")
def test_inaccessible_home_is_skipped_but_unreadable_file_raises(caplog):
    with unprivileged_directory() as root, as_nobody():
        user_ini = write_ini_file(root / "home", USER_CONTENT)
        site_ini = write_ini_file(root / "site", SITE_CONTENT)
        directories = (
            (USER_DIRECTORY, str(user_ini.parent)),
            (SITE_DIRECTORY, str(site_ini.parent)),
        )
        environment = Environment(
            environ={},
            application_directory=lambda: None,
            config_directories=lambda _: directories,
            registry=tuple,
        )

        user_ini.chmod(0)
        with pytest.raises(IniError, match="cannot be read"):
            find_servername(environment=environment)

        (root / "home").chmod(0)
        try:
            assert find_servername(environment=environment).path == str(site_ini)
        finally:
            (root / "home").chmod(0o700)
    assert caplog.text.count(f"{user_ini.parent} is not accessible") == 1

"""find_servername: which place wins, the trail of the search, and what outranks an INI file.

tests/unit/palclient/scenarios/config.txt has the trails and the messages.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable, Mapping
from pathlib import Path
from types import SimpleNamespace
from typing import Any, get_type_hints

import pytest

from palclient.config import Config, find_servername
from palclient.directories import is_frozen, list_config_directories
from palclient.environment import Environment, get_environment
from palclient.errors import ConfigError, IniError, ServerNameError
from palclient.flexnet_settings import find_outranking
from palclient.formats.servername import parse_servername


def no_folders(app: str) -> tuple[tuple[str, str], ...]:
    """Return no config directories."""
    del app
    return ()


def outside(
    *,
    environ: Mapping[str, str] | None = None,
    application: str | None = None,
    folders: Callable[[str], tuple[tuple[str, str], ...]] = no_folders,
    registry: tuple[tuple[str, str], ...] = (),
) -> Environment:
    """Return an environment with only what a test puts there."""
    return Environment(
        environ=environ or {},
        application_directory=lambda: application,
        config_directories=folders,
        registry=lambda: registry,
    )


def ini(folder: Path, host: str, name: str = "palclient.ini") -> Path:
    """An INI file in ``folder`` that names ``host``."""
    folder.mkdir(exist_ok=True)
    path = folder / name
    path.write_bytes(f"[License]\r\nSERVERNAME=27000@{host}\r\n".encode())
    return path


def test_the_first_place_with_a_value_wins(tmp_path: Path) -> None:
    """I4: the order of the seven places, from the last to the first."""
    folders = {name: tmp_path / name for name in ("application", "user", "site", "site2")}
    found = []

    def look(environ: Mapping[str, str], **arguments: Any) -> None:
        there = outside(
            environ=environ,
            application=str(folders["application"]),
            folders=lambda _: (
                ("user", str(folders["user"])),
                ("site", str(folders["site"])),
                ("site", str(folders["site2"])),
            ),
        )
        found.append(str(find_servername(environment=there, **arguments).servername))

    for name in ("site2", "site", "user", "application"):
        ini(folders[name], name)
        look({})
    by_variable, by_argument = (
        ini(tmp_path, "PALCLIENT_INI", "1.ini"),
        ini(tmp_path, "ini", "2.ini"),
    )
    environ = {"PALCLIENT_INI": str(by_variable)}
    look(environ)
    environ["PALCLIENT_SERVERNAME"] = "27000@PALCLIENT_SERVERNAME"
    look(environ)
    look(environ, ini=by_argument)
    look(environ, ini=by_argument, servers="27000@servers")
    expected = [
        "site2",
        "site",
        "user",
        "application",
        "PALCLIENT_INI",
        "PALCLIENT_SERVERNAME",
        "ini",
        "servers",
    ]
    assert found == [f"27000@{name}" for name in expected]


def test_palisades_own_file_name_comes_first_in_each_folder(tmp_path: Path) -> None:
    """I4: the file names looked for."""
    ini(tmp_path, "second", "palclient.ini")
    ini(tmp_path, "first", "Palisade_NetworkClient.ini")
    assert (
        find_servername(environment=outside(application=str(tmp_path))).servername.primary.host
        == "first"
    )


def test_an_application_can_name_its_own_files_and_folders(tmp_path: Path) -> None:
    """I4."""
    ini(tmp_path, "wrong", "palclient.ini")
    ini(tmp_path / "risk", "right", "risk.ini")
    there = outside(application=str(tmp_path), folders=lambda app: (("user", str(tmp_path / app)),))
    config = find_servername(app="risk", ini_names=["risk.ini"], environment=there)
    assert config.servername.primary.host == "right"


def test_the_trail_has_every_place_and_ends_with_the_winner(tmp_path: Path) -> None:
    """I4: the winner with its reason can be shown."""
    path = ini(tmp_path, "lic1")
    config = find_servername(
        environment=outside(environ={"PALCLIENT_INI": ""}, application=str(tmp_path))
    )
    assert [str(look) for look in config.trail] == [
        "variable PALCLIENT_SERVERNAME: not set",
        "variable PALCLIENT_INI: empty",
        f"directory of the application: {tmp_path / 'Palisade_NetworkClient.ini'}: no such file",
        f"directory of the application: {path}: SERVERNAME is 27000@lic1",
    ]
    assert config.source == config.trail[-1].place


def test_a_parsed_servername_is_taken_as_it_is() -> None:
    """I4: the argument servers=."""
    servername = parse_servername("27000@lic1")
    config = find_servername(servers=servername, environment=outside())
    assert config.servername is servername
    assert config.path is None
    assert config.warnings == ()
    assert config.is_outdated() is False


def test_a_list_of_servers_is_an_error() -> None:
    """A likely mistake gets its own message."""
    servers: Any = ["27000@lic1", "27000@lic2", "27000@lic3"]
    with pytest.raises(ConfigError, match="servers must be a str, not list"):
        find_servername(servers=servers)


def test_an_empty_argument_is_an_error() -> None:
    """N5, I4: servers= was given."""
    with pytest.raises(ServerNameError, match="argument servers=, column 1: SERVERNAME is empty"):
        find_servername(servers="", environment=outside(environ={"PALCLIENT_SERVERNAME": "lic1"}))


class BytesPath:
    """A path of bytes, as ``os.scandir`` gives them for a folder in bytes."""

    def __fspath__(self) -> bytes:
        return b"a.ini"


@pytest.mark.parametrize(
    "path, words",
    [
        (5, "int"),
        (b"a.ini", "bytes"),
        ("", "an empty path"),
        (BytesPath(), "BytesPath"),
    ],
)
def test_an_argument_that_is_not_a_path_is_an_error(path: Any, words: str) -> None:
    """api.md, Errors: no foreign exception leaves the SDK."""
    with pytest.raises(
        ConfigError,
        match=rf"^ini must be the path of an INI file, got {words}\.\nWrite ini=r\"C:\\ProgramData",
    ):
        find_servername(ini=path, environment=outside())


def test_an_unreadable_path_is_named_once(tmp_path: Path) -> None:
    """The trail adds nothing if only one place was searched."""
    path = str(tmp_path / "none.ini")
    with pytest.raises(IniError) as caught:
        find_servername(ini=path, environment=outside())
    assert str(caught.value).count(path) == 1
    with pytest.raises(
        IniError, match="variable PALCLIENT_INI, file"
    ) as caught:  # the message says where the file was named
        find_servername(environment=outside(environ={"PALCLIENT_INI": path}))


def test_a_named_file_must_exist_and_no_other_is_tried(tmp_path: Path) -> None:
    """I4: first match wins; a file that was named is a match."""
    ini(tmp_path, "lic1")
    there = outside(
        application=str(tmp_path), environ={"PALCLIENT_INI": str(tmp_path / "gone.ini")}
    )
    with pytest.raises(IniError, match="No such file") as caught:
        find_servername(environment=there)
    assert caught.value.path == str(tmp_path / "gone.ini")
    assert isinstance(caught.value.__cause__, FileNotFoundError)


def test_a_searched_file_that_cannot_be_read_is_an_error_with_the_trail(tmp_path: Path) -> None:
    """I3, I4: an unreadable file is an error, not a reason to continue the search."""
    (tmp_path / "palclient.ini").mkdir()
    with pytest.raises(IniError, match=r"a directory or a device(?s:.*)Searched, in this order"):
        find_servername(environment=outside(application=str(tmp_path)))


def test_a_searched_file_with_conflicting_values_is_an_error(tmp_path: Path) -> None:
    """I2."""
    (tmp_path / "palclient.ini").write_text("[a]\nSERVERNAME=27000@a\n[b]\nSERVERNAME=27000@b\n")
    with pytest.raises(IniError, match="different values"):
        find_servername(environment=outside(application=str(tmp_path)))


def test_no_servername_anywhere_is_an_error_that_lists_the_places() -> None:
    """I4; api.md: what was tried, in which order, what to do next."""
    with pytest.raises(ConfigError) as caught:
        find_servername(environment=outside())
    assert not isinstance(caught.value, IniError)
    for part in (
        "PALCLIENT_SERVERNAME: not set",
        "PALCLIENT_INI: not set",
        "directory of the application: none",
        "Create palclient.ini",
    ):
        assert part in str(caught.value)


def test_a_change_of_the_file_is_noticed(tmp_path: Path) -> None:
    """api.md: the INI is read again when its mtime or size changed."""
    path = ini(tmp_path, "lic1")

    def found() -> Config:
        return find_servername(ini=path, environment=outside())

    config = found()
    assert config.path == str(path)
    assert config.size_bytes == path.stat().st_size
    assert config.is_outdated() is False
    ini(tmp_path, "longer")
    assert config.is_outdated()
    config = found()
    os.utime(path, ns=(0, 0))
    assert config.is_outdated()
    path.unlink()
    assert config.is_outdated()


def test_warnings_of_the_file_come_along(tmp_path: Path) -> None:
    """I1: later keys are warned about."""
    path = ini(tmp_path, "lic1")
    path.write_bytes(path.read_bytes() * 2)
    assert [
        warning.line for warning in find_servername(ini=path, environment=outside()).warnings
    ] == [4]


def test_settings_of_flexnet_are_reported_and_never_used() -> None:
    """I5."""
    there = outside(
        environ={
            "RISK_LICENSE_FILE": "27000@r",
            "LM_LICENSE_FILE": "27000@l",
            "LICENSE_FILE": "x",
            "MY_LICENSE_FILES": "x",
            "PATH": "/",
        },
        registry=(("HKCU\\SOFTWARE\\FLEXlm License Manager\\LM_LICENSE_FILE", "27000@h"),),
    )
    assert [
        (found.name, found.value, found.place) for found in find_outranking(environment=there)
    ] == [
        ("LM_LICENSE_FILE", "27000@l", "environment"),
        ("RISK_LICENSE_FILE", "27000@r", "environment"),
        ("HKCU\\SOFTWARE\\FLEXlm License Manager\\LM_LICENSE_FILE", "27000@h", "registry"),
    ]
    with pytest.raises(ConfigError):
        find_servername(environment=there)


def test_the_environment_is_read_only_when_needed() -> None:
    """The common case is cheap."""

    def never(*_: object) -> Any:
        raise AssertionError

    there = Environment(
        environ={}, application_directory=never, config_directories=never, registry=never
    )
    find_servername(servers="27000@lic1", environment=there)


def test_platformdirs_and_the_hints_are_imported_only_when_needed(tmp_path: Path) -> None:
    """Importing is cheap."""
    program = tmp_path / "program.py"
    program.write_text(
        "import sys\n"
        "from palclient.config import find_servername\n"
        "print(find_servername().source)\n"
        "late = {'platformdirs', 'palclient.formats.servername_hints'}\n"
        "print(sorted(late & {*sys.modules}))\n"
    )
    path = ini(tmp_path, "lic1")
    environ = {
        name: value for name, value in os.environ.items() if not name.startswith("PALCLIENT_")
    }
    environ["PYTHONPATH"] = str(Path(__file__).parents[3])
    result = subprocess.run(
        [sys.executable, program],
        capture_output=True,
        text=True,
        check=True,
        env=environ,
        cwd=tmp_path,
    )
    assert result.stdout.splitlines() == [
        f"directory of the application: {path.resolve()}",
        "[]",
    ]


def test_the_real_folders_are_those_of_the_application(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """I4: that of the executable if frozen, and those of platformdirs."""
    real = get_environment()
    monkeypatch.setattr(sys, "frozen", True, raising=False)
    monkeypatch.setattr(sys, "executable", str(tmp_path / "risk.exe"))
    assert real.application_directory() == str(tmp_path.resolve())
    folders = real.config_directories("risk-application")
    assert folders[0][0] == "config directory of the user"
    assert folders[1:]
    assert all("risk-application" in folder for _, folder in folders)


@pytest.mark.parametrize(
    "mode, executable, containing",
    [
        ("onefile", "unpacked/python", "programs"),
        ("standalone", "programs/python", "."),
        ("accelerated", "system/bin/python3", "programs"),
    ],
)
def test_an_ini_file_is_found_beside_a_program_that_nuitka_compiled(
    mode: str,
    executable: str,
    containing: str,
    monkeypatch: pytest.MonkeyPatch,
    tmp_path: Path,
) -> None:
    """I4: Nuitka 4.4 sets no ``sys.frozen``, but this, by its three modes."""
    compiled = SimpleNamespace(
        standalone=mode != "accelerated",
        onefile=mode == "onefile",
        containing_dir=str(tmp_path / containing),
    )
    main = sys.modules["__main__"]
    monkeypatch.setattr(main, "__compiled__", compiled, raising=False)
    monkeypatch.setattr(main, "__file__", str(tmp_path / "unpacked/program.py"), raising=False)
    monkeypatch.setattr(sys, "executable", str(tmp_path / executable))
    assert get_environment().application_directory() == str(tmp_path.resolve() / "programs")
    assert is_frozen() == (mode != "accelerated")


def test_there_is_no_registry_off_windows(monkeypatch) -> None:
    """I5."""
    monkeypatch.setattr("palclient.platforms.registry.sys", SimpleNamespace(platform="linux"))
    assert get_environment().registry() == ()


@pytest.mark.parametrize("named", [True, False])
@pytest.mark.parametrize(
    "text, kind, found",
    [
        (
            "[A]\nSERVERNAME=a;b\n",
            ServerNameError,
            "line 2, column 13: two servers are separated by a semicolon.",
        ),
        (
            "[A]\nSERVERNAME=a\n[B]\nSERVERNAME=b\n",
            IniError,
            "line 4, column 12: two sections set SERVERNAME to different values.",
        ),
    ],
)
def test_an_invalid_value_is_reported_with_the_trail(
    tmp_path: Path, text: str, kind: type[ConfigError], found: str, *, named: bool
) -> None:
    """I4: the error keeps its own attributes."""
    path = tmp_path / "palclient.ini"
    path.write_text(text, encoding="ascii")
    there = outside(
        environ={"PALCLIENT_INI": str(path)} if named else {}, application=str(tmp_path)
    )
    with pytest.raises(kind) as caught:
        find_servername(environment=there)
    place = (
        f"variable PALCLIENT_INI, file {path}" if named else f"directory of the application: {path}"
    )
    assert caught.value.advice.endswith(f"    {place}: {found}")
    assert (
        "Searched, in this order:\n    variable PALCLIENT_SERVERNAME: not set\n"
        in caught.value.advice
    )
    assert caught.value.path == str(path)
    assert caught.value.line == int(found.split()[1].rstrip(","))


def test_the_working_directory_is_no_config_directory(monkeypatch: pytest.MonkeyPatch) -> None:
    """I4: the XDG specification ignores relative entries of XDG_CONFIG_DIRS.

    Older versions of platformdirs return them; an empty one would be the working directory.
    """
    site = str(Path("/etc/xdg/palclient").absolute())
    entries = os.pathsep.join(["", "relative", site])
    monkeypatch.setattr("platformdirs.PlatformDirs.site_config_dir", property(lambda _: entries))
    _user, *sites = [path for _, path in list_config_directories("palclient")]
    assert sites == [site]


def test_config_field_types_resolve_in_package() -> None:
    """Config names the package as its module, which is where annotations are looked up."""
    assert get_type_hints(Config)["servername"].__name__ == "ServerName"

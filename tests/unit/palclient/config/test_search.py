"""find_servername: the search order (I4), the trail of searched places, and FLEXnet settings (I5).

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

from palclient import save_servername
from palclient.config import Config, find_servername, find_site_config
from palclient.config.environment import Environment, get_environment
from palclient.config.flexnet_settings import find_outranking
from palclient.errors import ConfigError, IniError, ServerNameError
from palclient.formats.servername import parse_servername
from palclient.platforms.directories import is_frozen, list_config_directories
from tests.support.fixtures.user_settings import write_ini_file


def no_config_directories(app: str) -> tuple[tuple[str, str], ...]:
    del app
    return ()


def make_environment(
    *,
    environ: Mapping[str, str] | None = None,
    application_dir: str | None = None,
    directories: Callable[[str], tuple[tuple[str, str], ...]] = no_config_directories,
    registry: tuple[tuple[str, str], ...] = (),
) -> Environment:
    """Return an Environment that is isolated from this machine's variables, files and registry."""
    return Environment(
        environ=environ or {},
        application_directory=lambda: application_dir,
        config_directories=directories,
        registry=lambda: registry,
    )


def write_ini(directory: Path, host: str, name: str = "palclient.ini") -> Path:
    """Write an INI file whose SERVERNAME is ``host``, and return its path."""
    directory.mkdir(exist_ok=True)
    path = directory / name
    path.write_bytes(f"[License]\r\nSERVERNAME=27000@{host}\r\n".encode())
    return path


def test_servername_source_precedence(tmp_path: Path) -> None:
    """Add the sources from lowest to highest precedence. Each new one must win.

    Each source sets a host that is named after it.
    """
    directories = {name: tmp_path / name for name in ("application", "user", "site", "site2")}
    servernames = []

    def record_servername(environ: Mapping[str, str], **arguments: Any) -> None:
        environment = make_environment(
            environ=environ,
            application_dir=str(directories["application"]),
            directories=lambda _: (
                ("user", str(directories["user"])),
                ("site", str(directories["site"])),
                ("site", str(directories["site2"])),
            ),
        )
        servernames.append(str(find_servername(environment=environment, **arguments).servername))

    for name in ("site2", "site", "user", "application"):
        write_ini(directories[name], name)
        record_servername({})
    variable_ini = write_ini(tmp_path, "PALCLIENT_INI", "1.ini")
    argument_ini = write_ini(tmp_path, "ini", "2.ini")
    environ = {"PALCLIENT_INI": str(variable_ini)}
    record_servername(environ)
    environ["PALCLIENT_SERVERNAME"] = "27000@PALCLIENT_SERVERNAME"
    record_servername(environ)
    record_servername(environ, ini=argument_ini)
    record_servername(environ, ini=argument_ini, servers="27000@servers")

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
    assert servernames == [f"27000@{name}" for name in expected]


def test_palisade_ini_takes_precedence_over_palclient_ini(tmp_path: Path) -> None:
    write_ini(tmp_path, "second", "palclient.ini")
    write_ini(tmp_path, "first", "Palisade_NetworkClient.ini")
    config = find_servername(environment=make_environment(application_dir=str(tmp_path)))
    assert config.servername.primary.host == "first"


def test_app_and_ini_names_select_directory_and_file(tmp_path: Path) -> None:
    write_ini(tmp_path, "wrong", "palclient.ini")
    write_ini(tmp_path / "risk", "right", "risk.ini")
    environment = make_environment(
        application_dir=str(tmp_path), directories=lambda app: (("user", str(tmp_path / app)),)
    )
    config = find_servername(app="risk", ini_names=["risk.ini"], environment=environment)
    assert config.servername.primary.host == "right"


def test_trail_lists_searched_places_and_ends_with_source(tmp_path: Path) -> None:
    path = write_ini(tmp_path, "lic1")
    config = find_servername(
        environment=make_environment(environ={"PALCLIENT_INI": ""}, application_dir=str(tmp_path))
    )
    assert [str(step) for step in config.trail] == [
        "variable PALCLIENT_SERVERNAME: not set",
        "variable PALCLIENT_INI: empty",
        f"directory of the application: {tmp_path / 'Palisade_NetworkClient.ini'}: no such file",
        f"directory of the application: {path}: SERVERNAME is 27000@lic1",
    ]
    assert config.source == config.trail[-1].place


def test_parsed_servername_argument_is_used_unchanged() -> None:
    servername = parse_servername("27000@lic1")
    config = find_servername(servers=servername, environment=make_environment())
    assert config.servername is servername
    assert config.path is None
    assert config.warnings == ()
    assert config.is_outdated() is False


def test_servers_argument_rejects_list() -> None:
    servers: Any = ["27000@lic1", "27000@lic2", "27000@lic3"]
    with pytest.raises(ConfigError, match="servers must be a str, not list"):
        find_servername(servers=servers)


def test_empty_servers_argument_does_not_fall_back_to_environment() -> None:
    with pytest.raises(ServerNameError, match="argument servers=, column 1: SERVERNAME is empty"):
        find_servername(
            servers="", environment=make_environment(environ={"PALCLIENT_SERVERNAME": "lic1"})
        )


class BytesPath:
    """A path-like object that yields bytes, like the entries of ``os.scandir(b".")``."""

    def __fspath__(self) -> bytes:
        return b"a.ini"


@pytest.mark.parametrize(
    "path, label",
    [
        (5, "int"),
        (b"a.ini", "bytes"),
        ("", "an empty path"),
        (BytesPath(), "BytesPath"),
    ],
)
def test_invalid_ini_argument_raises_config_error(path: Any, label: str) -> None:
    with pytest.raises(
        ConfigError,
        match=rf"^ini must be the path of an INI file, got {label}\.\nWrite ini=r\"C:\\ProgramData",
    ):
        find_servername(ini=path, environment=make_environment())


def test_error_for_missing_ini_argument_shows_path_once(tmp_path: Path) -> None:
    """The list of searched places is omitted if there is only one."""
    path = str(tmp_path / "none.ini")
    with pytest.raises(IniError) as caught:
        find_servername(ini=path, environment=make_environment())
    assert str(caught.value).count(path) == 1


def test_error_for_missing_ini_names_environment_variable(tmp_path: Path) -> None:
    path = str(tmp_path / "none.ini")
    with pytest.raises(IniError, match="variable PALCLIENT_INI, file"):
        find_servername(environment=make_environment(environ={"PALCLIENT_INI": path}))


def test_missing_explicit_ini_does_not_fall_back_to_search(tmp_path: Path) -> None:
    write_ini(tmp_path, "lic1")
    environment = make_environment(
        application_dir=str(tmp_path), environ={"PALCLIENT_INI": str(tmp_path / "gone.ini")}
    )
    with pytest.raises(IniError, match="No such file") as caught:
        find_servername(environment=environment)
    assert caught.value.path == str(tmp_path / "gone.ini")
    assert isinstance(caught.value.__cause__, FileNotFoundError)


def test_unreadable_ini_stops_search_and_lists_searched_places(tmp_path: Path) -> None:
    (tmp_path / "palclient.ini").mkdir()
    with pytest.raises(IniError, match=r"a directory or a device(?s:.*)Searched, in this order"):
        find_servername(environment=make_environment(application_dir=str(tmp_path)))


def test_conflicting_servernames_in_one_file_raise_ini_error(tmp_path: Path) -> None:
    (tmp_path / "palclient.ini").write_text("[a]\nSERVERNAME=27000@a\n[b]\nSERVERNAME=27000@b\n")
    with pytest.raises(IniError, match="different values"):
        find_servername(environment=make_environment(application_dir=str(tmp_path)))


def test_missing_servername_error_lists_searched_places() -> None:
    with pytest.raises(ConfigError) as caught:
        find_servername(environment=make_environment())
    assert not isinstance(caught.value, IniError)
    for part in (
        "PALCLIENT_SERVERNAME: not set",
        "PALCLIENT_INI: not set",
        "directory of the application: none",
        "Create palclient.ini",
    ):
        assert part in str(caught.value)


def test_config_is_outdated_after_ini_is_resized_touched_or_deleted(tmp_path: Path) -> None:
    path = write_ini(tmp_path, "lic1")

    def load_config() -> Config:
        return find_servername(ini=path, environment=make_environment())

    config = load_config()
    assert config.path == str(path)
    assert config.size_bytes == path.stat().st_size
    assert config.is_outdated() is False

    write_ini(tmp_path, "longer")
    assert config.is_outdated()

    config = load_config()
    os.utime(path, ns=(0, 0))
    assert config.is_outdated()

    path.unlink()
    assert config.is_outdated()


def test_config_includes_warning_for_duplicate_servername(tmp_path: Path) -> None:
    path = write_ini(tmp_path, "lic1")
    # Doubling the two-line file repeats SERVERNAME on line 4.
    path.write_bytes(path.read_bytes() * 2)
    config = find_servername(ini=path, environment=make_environment())
    assert [warning.line for warning in config.warnings] == [4]


def test_flexnet_settings_are_reported_but_not_used() -> None:
    """FLEXnet prefers ``*_LICENSE_FILE`` settings to the INI file. palclient only lists them."""
    environment = make_environment(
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
        (setting.name, setting.value, setting.place)
        for setting in find_outranking(environment=environment)
    ] == [
        ("LM_LICENSE_FILE", "27000@l", "environment"),
        ("RISK_LICENSE_FILE", "27000@r", "environment"),
        ("HKCU\\SOFTWARE\\FLEXlm License Manager\\LM_LICENSE_FILE", "27000@h", "registry"),
    ]
    with pytest.raises(ConfigError):
        find_servername(environment=environment)


def test_servers_argument_skips_directory_and_registry_lookups() -> None:

    def fail_if_called(*_: object) -> Any:
        raise AssertionError

    environment = Environment(
        environ={},
        application_directory=fail_if_called,
        config_directories=fail_if_called,
        registry=fail_if_called,
    )
    find_servername(servers="27000@lic1", environment=environment)


def test_ini_next_to_application_is_found_without_lazy_imports(tmp_path: Path) -> None:
    """To keep start-up fast, platformdirs and the error hints are imported only when needed."""
    program = tmp_path / "program.py"
    program.write_text(
        "import sys\n"
        "from palclient.config import find_servername\n"
        "print(find_servername().source)\n"
        "lazy_modules = {'platformdirs', 'palclient.formats.servername_hints'}\n"
        "print(sorted(lazy_modules & {*sys.modules}))\n"
    )
    path = write_ini(tmp_path, "lic1")
    environ = {
        name: value for name, value in os.environ.items() if not name.startswith("PALCLIENT_")
    }
    environ["PYTHONPATH"] = str(Path(__file__).parents[4])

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


def test_frozen_application_uses_directory_of_its_executable(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    environment = get_environment()
    monkeypatch.setattr(sys, "frozen", True, raising=False)
    monkeypatch.setattr(sys, "executable", str(tmp_path / "risk.exe"))
    assert environment.application_directory() == str(tmp_path.resolve())


def test_config_directories_start_with_user_and_contain_app_name() -> None:
    # Each entry is (description, path).
    directories = get_environment().config_directories("risk-application")
    assert directories[0][0] == "config directory of the user"
    assert directories[1:]
    assert all("risk-application" in directory for _, directory in directories)


@pytest.mark.parametrize(
    "mode, executable, containing_dir",
    [
        ("onefile", "unpacked/python", "programs"),
        ("standalone", "programs/python", "."),
        ("accelerated", "system/bin/python3", "programs"),
    ],
)
def test_application_directory_is_found_in_each_nuitka_mode(
    mode: str,
    executable: str,
    containing_dir: str,
    monkeypatch: pytest.MonkeyPatch,
    tmp_path: Path,
) -> None:
    """Nuitka 4.4 sets ``__main__.__compiled__`` instead of ``sys.frozen``.

    In each case the application is installed in ``programs``.
    """
    compiled = SimpleNamespace(
        standalone=mode != "accelerated",
        onefile=mode == "onefile",
        containing_dir=str(tmp_path / containing_dir),
    )
    main = sys.modules["__main__"]
    monkeypatch.setattr(main, "__compiled__", compiled, raising=False)
    monkeypatch.setattr(main, "__file__", str(tmp_path / "unpacked/program.py"), raising=False)
    monkeypatch.setattr(sys, "executable", str(tmp_path / executable))

    assert get_environment().application_directory() == str(tmp_path.resolve() / "programs")
    assert is_frozen() == (mode != "accelerated")


@pytest.mark.parametrize(
    "is_onefile, containing_dir, is_argv_absolute, expected",
    [
        (True, "unpacked", True, "named"),
        (True, "unpacked", False, "unpacked"),
        (True, "programs", True, "programs"),
        (False, "unpacked", True, "unpacked"),
    ],
    ids=["spawned worker", "relative argv", "parent", "accelerated"],
)
def test_only_worker_of_nuitka_onefile_uses_directory_in_argv(
    is_onefile, containing_dir, is_argv_absolute, expected, *, monkeypatch, tmp_path
):
    compiled = SimpleNamespace(
        standalone=is_onefile, onefile=is_onefile, containing_dir=str(tmp_path / containing_dir)
    )
    main = sys.modules["__main__"]
    monkeypatch.setattr(main, "__compiled__", compiled, raising=False)
    monkeypatch.setattr(main, "__file__", str(tmp_path / "unpacked/program.py"), raising=False)
    command = Path(tmp_path if is_argv_absolute else "", "named/program")
    monkeypatch.setattr(sys, "argv", [str(command)])

    assert get_environment().application_directory() == str(tmp_path.resolve() / expected)


def test_registry_is_empty_on_linux(monkeypatch) -> None:
    monkeypatch.setattr("palclient.platforms.registry.sys", SimpleNamespace(platform="linux"))
    assert get_environment().registry() == ()


@pytest.mark.parametrize("via_variable", [True, False])
@pytest.mark.parametrize(
    "text, error_type, message",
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
def test_invalid_servername_error_has_location_and_searched_places(
    tmp_path: Path, text: str, error_type: type[ConfigError], message: str, *, via_variable: bool
) -> None:
    path = tmp_path / "palclient.ini"
    path.write_text(text, encoding="ascii")
    environment = make_environment(
        environ={"PALCLIENT_INI": str(path)} if via_variable else {}, application_dir=str(tmp_path)
    )

    with pytest.raises(error_type) as caught:
        find_servername(environment=environment)

    place = (
        f"variable PALCLIENT_INI, file {path}"
        if via_variable
        else f"directory of the application: {path}"
    )
    assert caught.value.advice.endswith(f"    {place}: {message}")
    assert (
        "Searched, in this order:\n    variable PALCLIENT_SERVERNAME: not set\n"
        in caught.value.advice
    )
    assert caught.value.path == str(path)

    # The message starts with "line N,".
    assert caught.value.line == int(message.split()[1].rstrip(","))


def test_relative_config_directories_are_ignored(monkeypatch: pytest.MonkeyPatch) -> None:
    """The XDG specification ignores relative entries of XDG_CONFIG_DIRS.

    Older versions of platformdirs return them; an empty one would be the working directory.
    """
    site = str(Path("/etc/xdg/palclient").absolute())
    entries = os.pathsep.join(["", "relative", site])
    monkeypatch.setattr("platformdirs.PlatformDirs.site_config_dir", property(lambda _: entries))
    _user, *sites = [path for _, path in list_config_directories("palclient")]
    assert sites == [site]


def test_config_type_hints_can_be_resolved() -> None:
    """``Config.__module__`` is set to the package, so that must export the annotated types."""
    assert get_type_hints(Config)["servername"].__name__ == "ServerName"


def write_site_ini(tmp_path, servername):
    return write_ini_file(tmp_path / "site", f"[License]\nSERVERNAME={servername}\n".encode())


@pytest.mark.usefixtures("settings_environ")
def test_site_config_is_read_from_disk_on_each_call(tmp_path):
    save_servername("27000@old")
    user_config = find_servername()
    assert find_site_config(user_config) is None

    path = write_site_ini(tmp_path, "27000@new")
    site_config = find_site_config(user_config)
    assert str(site_config.servername) == "27000@new"
    assert site_config.path == str(path)


@pytest.mark.parametrize("servername", ["27000@old", "27000@OLD", "a;b", ""])
@pytest.mark.usefixtures("settings_environ")
def test_site_config_is_none_if_servername_is_same_or_invalid(tmp_path, servername):
    save_servername("27000@old")
    write_site_ini(tmp_path, servername)
    assert find_site_config(find_servername()) is None


@pytest.mark.usefixtures("settings_environ")
def test_site_config_is_none_unless_user_file_overrides_it(tmp_path):
    """The server comes from the application's file or an argument, not from the user's file."""
    write_site_ini(tmp_path, "27000@new")
    write_ini_file(tmp_path / "application", b"[License]\nSERVERNAME=27000@old\n", "palclient.ini")
    assert find_site_config(find_servername()) is None
    assert find_site_config(find_servername(servers="27000@old")) is None

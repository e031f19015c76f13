"""``palserver service`` on Windows."""

from __future__ import annotations

import argparse
import re
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from palclient.errors import ConfigError, PalError, explain
from palclient.platforms.files import make_private, open_private
from palserver.cli import run, service_settings
from palserver.config.settings import Settings
from palserver.install.program import InstalledService, get_palserver_command, split_windows_command
from palserver.state_dir.directory import SERVICE_STATE_DIR, create_state_dir, default_state_dir

assert sys.platform == "win32"

from palclient.platforms.windows import services  # noqa: E402 - mypy stops above on other systems

# The accounts without a password: their full names, and the SIDs to admit to the state folder.
ACCOUNTS = {
    "localsystem": ("LocalSystem", ()),
    "localservice": (r"NT AUTHORITY\LocalService", ("S-1-5-19",)),
    "networkservice": (r"NT AUTHORITY\NetworkService", ("S-1-5-20",)),
}
DESCRIPTION = "palserver license server"
FAILURE = "failure.txt"
"""In the state folder: why the service has ended. It may end before it has a log."""

_find_ours = re.compile(r'palserver(\.exe"?)? service --hosted', re.IGNORECASE).search

# Removed from the error message if the previous service has been restored.
_STILL_INSTALLED = " is installed, but"


def execute(arguments: argparse.Namespace) -> None:
    """Print, install, remove or be the service."""
    name = arguments.name
    if arguments.uninstall:
        with _explained(f"remove the service {name}"):
            if not _stop_ours(name):
                raise PalError(f"There is no service {name}.", advice="Name it with --name.")
            services.delete(name)
        print(f"Removed the service {name}. The state folder stays.")
        return
    if arguments.license is None and arguments.config is None:
        advice = "Add --config FILE, or --license FILE."
        raise ConfigError("The service needs a license file.", advice=advice)
    state_dir = SERVICE_STATE_DIR.with_name(name)
    if arguments.hosted:
        with _explained("run as a service"):
            services.host(name, lambda on_ready: _Hosted(arguments, state_dir, on_ready))
    elif arguments.install:
        _install(name, arguments, state_dir)
    else:
        settings = service_settings.build_settings(arguments, None, state_dir)
        flags = run.settings_to_flags(settings)
        shown = service_settings.redact_keys(flags, settings)
        print(_command(name, [shown[each] for each in flags]))


class _Hosted:
    """A server that notes why it has failed, also if the cause is in its settings file."""

    def __init__(
        self, arguments: argparse.Namespace, state_dir: Path, on_ready: Callable[[], None]
    ) -> None:
        from palserver.process import LicenseServer

        with _noting_failure(arguments.state_dir or state_dir):
            if "state_dir" not in run.read_explicit_settings(arguments):
                arguments.state_dir = state_dir
            self._settings = run.load_settings(arguments)
        self._server = LicenseServer(self._settings, on_ready, wait_for_address=True)
        self.stop = self._server.stop

    def run(self) -> None:
        with _noting_failure(self._settings.state_dir):
            self._server.run()


@contextmanager
def _noting_failure(folder: Path) -> Iterator[None]:
    try:
        (folder / FAILURE).unlink(missing_ok=True)
        yield
    except Exception as error:
        with suppress(OSError), open(folder / FAILURE, "wb", opener=open_private) as file:
            file.write(str(error).encode("utf-8", "replace"))
        raise


def _command(name: str, flags: Sequence[str]) -> str:
    words = [*get_palserver_command(), "service", "--hosted", f"--name={name}", *flags]
    command = subprocess.list2cmdline(words)
    if command.count("%") > 1:
        raise ConfigError(
            f"Windows would take the text between two % for a variable: {command}",
            advice="Use names without %.",
        )
    return command


def _install(name: str, arguments: argparse.Namespace, state_dir: Path) -> None:
    installed = _read_installed(name)
    old = service_settings.load_installed_settings(installed)
    settings = service_settings.build_settings(arguments, old, state_dir)
    had = installed.user.rpartition("\\")[2] if installed else ""
    is_kept = arguments.config and had.lower() in ACCOUNTS
    user = arguments.user or (had if is_kept else "LocalSystem")
    if user.lower() not in ACCOUNTS:
        raise ConfigError(
            f"--user must be LocalSystem, LocalService or NetworkService, got {user}.",
            advice="Set an account with a password in services.msc, after the installation.",
        )
    account, sids = ACCOUNTS[user.lower()]
    flags = run.settings_to_flags(settings)
    service_settings.redact_keys(flags, settings)  # for its warnings
    command, folder = _command(name, flags), settings.state_dir
    service_settings.warn_about_dropped_settings(old, settings)
    if had and had.lower() != user.lower():
        service_settings.warn(f"The service will run as {user}, not as {had}.")
    files = service_settings.validate_startup(old, settings)
    with _explained(f"install the service {name}"):
        create_state_dir(folder)
        earlier = services.read_command(name)
        _stop_ours(name)
        services.configure(name, command, account=account, description=DESCRIPTION)
        # A folder that has other uses keeps its permissions.
        if folder.parent == SERVICE_STATE_DIR.parent or not any(folder.iterdir()):
            for path in (folder, *folder.iterdir()):
                make_private(path, also=sids)
        (folder / FAILURE).unlink(missing_ok=True)
    try:
        _start(name, settings, account)
    except PalError as error:
        is_other = installed and (earlier, installed.user) != (command, account)
        if installed and earlier and is_other and _put_back(name, earlier, installed.user):
            advice = "The earlier service is back, and runs."
            raise PalError(error.message.replace(_STILL_INSTALLED, ""), advice=advice) from error
        raise
    print(f"The service {name} runs as {account}, and starts at each boot. State folder: {folder}")
    if default_state_dir() != folder:
        print("Give the other commands of palserver that folder with --state-dir.")
    print(*service_settings.describe_requirements(files), sep="\n")
    service_settings.print_config_warnings(files)


def _put_back(name: str, command: str, account: str) -> bool:
    """Start the earlier service again. Return whether it runs."""
    # The password of any other account has gone with the new configuration.
    if account.lower() not in {full.lower() for full, _ in ACCOUNTS.values()}:
        return False
    with suppress(OSError):
        services.stop(name)
        services.configure(name, command, account=account, description=DESCRIPTION)
        return services.start(name)
    return False


def _read_installed(name: str) -> InstalledService | None:
    with suppress(OSError):
        command = services.read_command(name) or ""
        if found := _find_ours(command):
            words = split_windows_command(command[found.end() :])
            flags = [each for each in words if not each.startswith("--name=")]
            return InstalledService(flags, services.read_account(name))
    return None


def _start(name: str, settings: Settings, account: str) -> None:
    cause = "see the Application log of the Event Viewer"
    try:
        if services.start(name):
            return
    except OSError as error:
        cause = explain(error)
    with suppress(OSError):
        cause = (settings.state_dir / FAILURE).read_text("utf-8")
    raise PalError(
        f"The service {name}{_STILL_INSTALLED} does not start: {cause}",
        advice=f"{account} must be able to read {sys.prefix} and each file that the flags name,"
        " and to write the state folder. Repeat --install when it is repaired, or use --uninstall.",
    )


def _stop_ours(name: str) -> bool:
    """Stop a service of palserver. Return whether there is one."""
    command = services.read_command(name)
    if command is None:
        return False
    if not _find_ours(command):
        raise ConfigError(f"{name} is not a service of palserver.", advice="Use another --name.")
    services.stop(name)
    return True


@contextmanager
def _explained(action: str) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        advice = "Run this as an administrator." if isinstance(error, PermissionError) else ""
        raise PalError(f"Cannot {action}: {explain(error)}.", advice=advice) from error

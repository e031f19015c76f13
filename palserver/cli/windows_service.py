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

# Passwordless accounts: the full name, and the SIDs that need access to the state directory.
BUILTIN_ACCOUNTS = {
    "localsystem": ("LocalSystem", ()),
    "localservice": (r"NT AUTHORITY\LocalService", ("S-1-5-19",)),
    "networkservice": (r"NT AUTHORITY\NetworkService", ("S-1-5-20",)),
}
DESCRIPTION = "palserver license server"
FAILURE_FILE = "failure.txt"
"""Records why the service exited, which can happen before its log is open."""

_match_palserver_command = re.compile(r'palserver(\.exe"?)? service --hosted', re.IGNORECASE).search

# Removed from the error message if the previous service has been restored.
_STILL_INSTALLED = " is installed, but"


def execute(arguments: argparse.Namespace) -> None:
    """Install or uninstall the Windows service, or by default print its command line.

    With ``--hosted``, the service manager has started this process, so run as the service.
    """
    name = arguments.name
    if arguments.uninstall:
        service_settings.warn_about_other_service(arguments, _read_installed(name))
        with _wrap_os_errors(f"remove the service {name}"):
            if not _stop_if_installed(name):
                raise PalError(f"There is no service {name}.", advice="Check --name.")
            services.delete(name)
        print(f"Removed the service {name}. The state directory was kept.")
        return
    if arguments.license is None and arguments.config is None:
        advice = "Add --config FILE, or --license FILE."
        raise ConfigError("The service needs a license file.", advice=advice)
    state_dir = SERVICE_STATE_DIR.with_name(name)
    if arguments.hosted:
        with _wrap_os_errors("run as a service"):
            services.host(name, lambda on_ready: _ServiceRunner(arguments, state_dir, on_ready))
    elif arguments.install:
        _install(name, arguments, state_dir)
    else:
        settings = service_settings.build_settings(arguments, None, state_dir)
        flags = run.settings_to_flags(settings)
        redacted = service_settings.redact_keys(flags, settings)
        print(_build_command_line(name, [redacted[flag] for flag in flags]))


class _ServiceRunner:
    """Runs the server as a Windows service, and records any failure in `FAILURE_FILE`."""

    def __init__(
        self, arguments: argparse.Namespace, default_dir: Path, on_ready: Callable[[], None]
    ) -> None:
        """Create the server, recording settings errors in a file since a service has no console."""
        from palserver.process import LicenseServer

        with _record_failure(arguments.state_dir or default_dir):
            if "state_dir" not in run.read_explicit_settings(arguments):
                arguments.state_dir = default_dir
            self._settings = run.load_settings(arguments)
        self._server = LicenseServer(self._settings, on_ready, wait_for_address=True)
        self.stop = self._server.stop

    def run(self) -> None:
        with _record_failure(self._settings.state_dir):
            self._server.run()


@contextmanager
def _record_failure(state_dir: Path) -> Iterator[None]:
    """Save any exception's message in the state directory, for the installer to display."""
    try:
        (state_dir / FAILURE_FILE).unlink(missing_ok=True)
        yield
    except Exception as error:
        with suppress(OSError), open(state_dir / FAILURE_FILE, "wb", opener=open_private) as file:
            file.write(str(error).encode("utf-8", "replace"))
        raise


def _build_command_line(name: str, flags: Sequence[str]) -> str:
    """Build the command line that the Windows service manager uses to start the server."""
    argv = [*get_palserver_command(), "service", "--hosted", f"--name={name}", *flags]
    command = subprocess.list2cmdline(argv)
    if command.count("%") > 1:
        raise ConfigError(
            f"Windows would expand the text between % signs as an environment variable: {command}",
            advice="Use names without %.",
        )
    return command


def _install(name: str, arguments: argparse.Namespace, default_dir: Path) -> None:
    """Install or update the service and start it, rolling back if it fails to start."""
    installed = _read_installed(name)
    old_settings = service_settings.load_installed_settings(installed)
    settings = service_settings.build_settings(arguments, old_settings, default_dir)
    old_user = installed.user.rpartition("\\")[2] if installed else ""
    user = _choose_account(arguments, old_user)
    account, sids = BUILTIN_ACCOUNTS[user.lower()]
    flags = run.settings_to_flags(settings)
    service_settings.redact_keys(flags, settings)  # Called only for its warnings.
    command = _build_command_line(name, flags)
    state_dir = settings.state_dir
    service_settings.warn_about_dropped_settings(old_settings, settings)
    if old_user and old_user.lower() != user.lower():
        service_settings.warn(f"The service will run as {user}, not as {old_user}.")
    files = service_settings.validate_startup(old_settings, settings)
    if not installed:
        service_settings.warn_about_occupied_port(files)
    with _wrap_os_errors(f"install the service {name}"):
        create_state_dir(state_dir)
        old_command = services.read_command(name)
        _stop_if_installed(name)
        services.configure(name, command, account=account, description=DESCRIPTION)
        # Leave the permissions alone if the directory may have other uses.
        if state_dir.parent == SERVICE_STATE_DIR.parent or not any(state_dir.iterdir()):
            for path in (state_dir, *state_dir.iterdir()):
                make_private(path, also=sids)
        (state_dir / FAILURE_FILE).unlink(missing_ok=True)
    try:
        _start_service(name, settings, account)
    except PalError as error:
        if installed and old_command:
            has_changed = (old_command, installed.user) != (command, account)
            if has_changed and _restore_service(name, old_command, installed.user):
                message = error.message.replace(_STILL_INSTALLED, "")
                advice = (
                    f"The previous service was restored and is running. {_describe_access(account)}"
                    " Fix the problem and rerun --install."
                )
                raise PalError(message, advice=advice) from error
        raise
    print(f"The service {name} runs as {account} and starts at boot. State directory: {state_dir}")
    if default_state_dir() != state_dir:
        print("Pass this directory to other palserver commands with --state-dir.")
    print(*service_settings.describe_requirements(files), sep="\n")
    service_settings.print_config_warnings(files)


def _choose_account(arguments: argparse.Namespace, old_user: str) -> str:
    """Choose the built-in account to run as. Reinstalling with ``--config`` keeps the old one."""
    keep_old_user = arguments.config and old_user.lower() in BUILTIN_ACCOUNTS
    user: str = arguments.user or (old_user if keep_old_user else "LocalSystem")
    if user.lower() not in BUILTIN_ACCOUNTS:
        raise ConfigError(
            f"--user must be LocalSystem, LocalService or NetworkService, got {user}.",
            advice="To use an account with a password, set it in services.msc after installing.",
        )
    return user


def _restore_service(name: str, command: str, account: str) -> bool:
    """Roll back to the previous service configuration, and return whether it started."""
    # Other accounts need a password, which was lost when the service was reconfigured.
    if account.lower() not in {full_name.lower() for full_name, _ in BUILTIN_ACCOUNTS.values()}:
        return False
    with suppress(OSError):
        services.stop(name)
        services.configure(name, command, account=account, description=DESCRIPTION)
        return services.start(name)
    return False


def _read_installed(name: str) -> InstalledService | None:
    with suppress(OSError):
        command = services.read_command(name) or ""
        if match := _match_palserver_command(command):
            args = split_windows_command(command[match.end() :])
            flags = [arg for arg in args if not arg.startswith("--name=")]
            return InstalledService(flags, services.read_account(name))
    return None


def _start_service(name: str, settings: Settings, account: str) -> None:
    """Start the service, or raise PalError with the most specific cause available."""
    cause = "see the Application log in Event Viewer"
    try:
        if services.start(name):
            return
    except OSError as error:
        cause = explain(error)
    with suppress(OSError):
        cause = (settings.state_dir / FAILURE_FILE).read_text("utf-8")
    raise PalError(
        f"The service {name}{_STILL_INSTALLED} does not start: {cause}",
        advice=f"{_describe_access(account)} Fix the problem and rerun --install, or use"
        " --uninstall.",
    )


def _describe_access(account: str) -> str:
    return (
        f"{account} must be able to read {sys.prefix} and all configured files, and to write to the"
        " state directory."
    )


def _stop_if_installed(name: str) -> bool:
    """Stop the service, and return whether it exists. Raises ConfigError if it is not palserver."""
    command = services.read_command(name)
    if command is None:
        return False
    if not _match_palserver_command(command):
        raise ConfigError(f"{name} is not a palserver service.", advice="Use another --name.")
    services.stop(name)
    return True


@contextmanager
def _wrap_os_errors(action: str) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        advice = "Run this as an administrator." if isinstance(error, PermissionError) else ""
        raise PalError(f"Cannot {action}: {explain(error)}.", advice=advice) from error

"""``palserver service`` on Windows."""

from __future__ import annotations

import argparse
import re
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace

from palclient.errors import ConfigError, PalError, explain
from palclient.platforms.files import open_private, restrict
from palserver import clock
from palserver.cli import run
from palserver.install.program import name_etcd, own_command
from palserver.site.machine import find_addresses, find_place
from palserver.site.settings import Settings
from palserver.state.state_folder import SERVICE_FOLDER, default_state_dir, make_own_folder

assert sys.platform == "win32"

from palclient.platforms.windows import services  # noqa: E402 - mypy stops above on other systems

# The accounts without a password: their full names, and the SIDs to admit to the state folder.
ACCOUNTS = {
    "localsystem": ("LocalSystem", ()),
    "localservice": (r"NT AUTHORITY\LocalService", ("S-1-5-19",)),
    "networkservice": (r"NT AUTHORITY\NetworkService", ("S-1-5-20",)),
}
FAILURE = "failure.txt"
"""In the state folder: why the service has ended. It may end before it has a log."""

_find_ours = re.compile(r'palserver(\.exe"?)? service --hosted', re.IGNORECASE).search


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
    if arguments.license is None:
        raise ConfigError("The service needs a license file.", advice="Add --license FILE.")
    state_dir = arguments.state_dir or SERVICE_FOLDER.with_name(name)
    settings = replace(run.settings_of(arguments), state_dir=state_dir)
    if arguments.hosted:
        with _explained("run as a service"):
            services.host(name, lambda on_ready: _Hosted(settings, on_ready))
    elif arguments.install:
        _install(name, settings, arguments.user or "LocalSystem")
    else:
        print(_command(name, settings))


class _Hosted:
    """A server that notes why it has failed."""

    def __init__(self, settings: Settings, on_ready: Callable[[], None]) -> None:
        from palserver.process import Server

        self._server = Server(settings, on_ready, waits_for_address=True)
        self._note = settings.state_dir / FAILURE
        self.stop = self._server.stop

    def run(self) -> None:
        try:
            self._note.unlink(missing_ok=True)
            self._server.run()
        except Exception as error:
            with suppress(OSError), open(self._note, "wb", opener=open_private) as file:
                file.write(str(error).encode("utf-8", "replace"))
            raise


def _command(name: str, settings: Settings) -> str:
    flags = run.flags_of(name_etcd(settings))
    words = [*own_command(), "service", "--hosted", f"--name={name}", *flags]
    command = subprocess.list2cmdline(words)
    if command.count("%") > 1:
        raise ConfigError(
            f"Windows would take the text between two % for a variable: {command}",
            advice="Use names without %.",
        )
    return command


def _install(name: str, settings: Settings, user: str) -> None:
    from palserver.process import read_site

    if user.lower() not in ACCOUNTS:
        raise ConfigError(
            f"--user must be LocalSystem, LocalService or NetworkService, got {user}.",
            advice="Set an account with a password in services.msc, after the installation.",
        )
    account, sids = ACCOUNTS[user.lower()]
    command, folder = _command(name, settings), settings.state_dir
    files = read_site(settings)
    # The service itself would wait for a host that is mistyped.
    find_addresses(find_place(files.server, settings.listen)[0])
    with _explained(f"install the service {name}"):
        make_own_folder(folder)
        _stop_ours(name)
        services.configure(name, command, account=account, description="palserver license server")
        # A folder that has other uses keeps its permissions.
        if folder.parent == SERVICE_FOLDER.parent or not any(folder.iterdir()):
            for path in (folder, *folder.iterdir()):
                restrict(path, also=sids)
        (folder / FAILURE).unlink(missing_ok=True)
    _start(name, settings, account)
    print(f"The service {name} runs as {account}, and starts at each boot. State folder: {folder}")
    if default_state_dir() != folder:
        print("Give the other commands of palserver that folder with --state-dir.")
    for alert in files.alerts_at(clock.wall_s()):
        print(f"Warning: {alert.text}", file=sys.stderr)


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
        f"The service {name} is installed, but does not start: {cause}",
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

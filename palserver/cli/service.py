"""``palserver service``."""

from __future__ import annotations

import argparse
import getpass
import re
import sys
from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path

from palclient.errors import ConfigError, PalError
from palserver import clock
from palserver.cli import run
from palserver.install import systemd
from palserver.install.account import create_missing, find_unreadable, hand_over
from palserver.install.program import name_etcd
from palserver.site.settings import Settings
from palserver.state.state_folder import SERVICE_FOLDER

SUMMARY = "print or install a service that does `palserver run` with these flags"


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the flags of ``run``, and those of the service."""
    action = parser.add_mutually_exclusive_group()
    action.add_argument("--install", action="store_true", help="start it now, and at each boot")
    action.add_argument("--uninstall", action="store_true", help="remove it; its state stays")
    # Windows starts the service with it.
    action.add_argument("--hosted", action="store_true", help=argparse.SUPPRESS)
    parser.add_argument(
        "--name", type=name, default="palserver", help="of the service (default palserver)"
    )
    parser.add_argument(
        "--user",
        type=account,
        help="run as this account, by default with the state in /var/lib/NAME (default: as you);"
        " --install creates it if it is missing."
        " On Windows: LocalService, NetworkService or LocalSystem (the default)",
    )
    run.add_arguments(parser, needs_license=False)


def name(text: str) -> str:
    """Read the name of a service."""
    return _word(text, ".-")


def account(text: str) -> str:
    """Read the name of an account, also one of a domain: ``svc@corp.example``."""
    return _word(text, ".@-")


def _word(text: str, signs: str) -> str:
    if not re.fullmatch(rf"\w[\w{signs}]{{0,63}}", text, re.ASCII):
        rule = f"a letter or digit, and then up to 63 letters, digits or {' '.join('_' + signs)}"
        raise argparse.ArgumentTypeError(f"must be {rule}, got {text!r}")
    return text


def execute(arguments: argparse.Namespace) -> None:
    """Print, install or remove the service."""
    if sys.platform == "win32":
        from palserver.cli import windows_service

        windows_service.execute(arguments)
    else:
        _execute_for_systemd(arguments)


def _own_account() -> str:
    try:
        return getpass.getuser()
    except (KeyError, OSError) as error:  # OSError since Python 3.13
        advice = "Name the account of the service: --user ACCOUNT"
        raise ConfigError("This user has no name.", advice=advice) from error


def _execute_for_systemd(arguments: argparse.Namespace) -> None:
    if arguments.uninstall:
        print(f"Removed {systemd.uninstall(arguments.name)}. The state folder stays.")
        return
    settings = run.settings_of(arguments)
    if arguments.license is None:
        print(f"Without --license the service reads {settings.license}.", file=sys.stderr)
    if arguments.user and not arguments.state_dir:
        settings = replace(settings, state_dir=SERVICE_FOLDER.with_name(arguments.name))
    user = arguments.user or _own_account()
    settings = name_etcd(settings)
    unit = systemd.unit(run.flags_of(settings), settings.state_dir, user)
    if arguments.install:
        _install(arguments.name, unit, settings, user)
    else:
        print(unit, end="")


def _install(name: str, unit: str, settings: Settings, user: str) -> None:
    from palserver.process import read_site

    files = read_site(settings)
    named = [*files.license_paths, *files.paths, *settings.paths(), files.key_path]
    paths = [Path(each) for each in named if each]
    folders = {Path(each).parent for each in files.license_paths}
    # Files in other folders, such as a certificate of the machine, may have other readers.
    own = [each for each in paths if each.parent in folders]
    try:
        installed = systemd.install(name, unit, lambda: _prepare_account(user, own))
    except PalError as error:
        closed = find_unreadable(user, [Path(sys.executable), *paths])
        if closed is None or isinstance(error, ConfigError):
            raise
        raise PalError(
            f"{error.message} The account {user} cannot read {closed}.",
            advice="Put the program below /opt and its files into /etc/palserver, or correct the"
            " permissions of that file and its folders. Then repeat this command.",
        ) from error
    print(f"Installed {installed}.")
    print(f"`systemctl status {name}` shows whether it serves.")
    warnings = [each.text for each in files.alerts_at(clock.wall_s())]
    if files.key_path and find_unreadable(user, [files.key_path]):
        warnings.append(
            f"The account {user} cannot read {files.key_path}, so applications that check"
            " signatures get no seat. Give it that file with chown, and repeat this command."
        )
    for warning in warnings:
        print(f"Warning: {warning}", file=sys.stderr)


def _prepare_account(user: str, paths: Iterable[Path]) -> None:
    if create_missing(user):
        print(f"Created the account {user}.")
    for path in hand_over(user, paths):
        print(f"{path} now belongs to {user}.")

"""``palserver service``."""

from __future__ import annotations

import argparse
import getpass
import re
import sys
from pathlib import Path
from typing import TYPE_CHECKING

from palclient.errors import ConfigError, PalError
from palserver.cli import run
from palserver.install import systemd
from palserver.install.account import (
    chown_private_files,
    ensure_account,
    find_closed_parent,
    find_unreadable,
    find_unwritable,
)
from palserver.install.program import InstalledService
from palserver.state_dir.directory import SERVICE_STATE_DIR

if TYPE_CHECKING:
    from palserver.config.files.loader import LoadedConfigFiles


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the service management flags, followed by all flags of ``palserver run``."""
    action = parser.add_mutually_exclusive_group()
    action.add_argument(
        "--install", action="store_true", help="install the service, and start it now and at boot"
    )
    action.add_argument(
        "--uninstall", action="store_true", help="remove the service but keep its state"
    )
    # Internal: the Windows service manager starts the process with this flag.
    action.add_argument("--hosted", action="store_true", help=argparse.SUPPRESS)
    parser.add_argument(
        "--name", type=name, default="palserver", help="service name (default palserver)"
    )
    parser.add_argument(
        "--user",
        type=account,
        help="account to run as (default: the current user). With this flag, the state directory "
        "defaults to /var/lib/NAME. --install creates a missing account, and with --config keeps "
        "an existing service's account. On Windows: LocalService, NetworkService or LocalSystem "
        "(the default)",
    )
    run.add_arguments(parser)


def name(text: str) -> str:
    """Validate a service name."""
    return _validate_identifier(text, ".-")


def account(text: str) -> str:
    """Validate an account name, which may include a domain: ``svc@corp.example``."""
    return _validate_identifier(text, ".@-")


def _validate_identifier(text: str, punctuation: str) -> str:
    if not re.fullmatch(rf"\w[\w{punctuation}]{{0,63}}", text, re.ASCII):
        symbols = " ".join("_" + punctuation)
        rule = f"a letter or digit followed by up to 63 letters, digits or any of {symbols}"
        raise argparse.ArgumentTypeError(f"must be {rule}, got {text!r}")
    return text


def execute(arguments: argparse.Namespace) -> None:
    """Print, install or remove the service."""
    if sys.platform == "win32":
        from palserver.cli import windows_service

        windows_service.execute(arguments)
    else:
        _execute_for_systemd(arguments)


def _get_current_user() -> str:
    try:
        return getpass.getuser()
    except (KeyError, OSError) as error:  # OSError since Python 3.13
        advice = "Specify the service account with --user ACCOUNT."
        raise ConfigError("Cannot determine the current user's name.", advice=advice) from error


def _execute_for_systemd(arguments: argparse.Namespace) -> None:
    """Print, install or uninstall the systemd unit."""
    from palserver.cli import service_settings

    name = arguments.name
    if arguments.uninstall:
        service_settings.warn_about_other_service(arguments, systemd.read_installed(name))
        print(f"Removed {systemd.uninstall(name)}. The state directory was kept.")
        return
    if arguments.license is None and arguments.config is None:
        arguments.license = [systemd.DEFAULT_LICENSE]
        print(f"Without --license, the service reads {systemd.DEFAULT_LICENSE}.", file=sys.stderr)
    installed = systemd.read_installed(name)
    old_settings = service_settings.load_installed_settings(installed)
    inherited_user = installed.user if installed and arguments.config else None
    user = arguments.user or inherited_user or _get_current_user()
    # A different account could not access the previous account's state directory.
    inherited_settings = old_settings if installed and installed.user == user else None
    default_dir = SERVICE_STATE_DIR.with_name(name) if arguments.user or inherited_user else None
    settings = service_settings.build_settings(arguments, inherited_settings, default_dir)
    flags = run.settings_to_flags(settings)
    state_dir = str(settings.state_dir)
    redacted = service_settings.redact_keys([*flags, state_dir, user], settings)
    unit = systemd.render_unit(flags, settings.state_dir, user)
    service_settings.warn_about_dropped_settings(old_settings, settings)
    if installed and installed.user != user:
        service_settings.warn(
            f"The service will run as {user}, not as {installed.user}. To keep the current"
            f" account, rerun this command with --user {installed.user}."
        )
    if not arguments.install:
        redacted_flags = [redacted[flag] for flag in flags]
        print(
            systemd.render_unit(redacted_flags, Path(redacted[state_dir]), redacted[user]), end=""
        )
        return
    files = service_settings.validate_startup(old_settings, settings)
    if not installed:
        service_settings.warn_about_occupied_port(files)
    path = systemd.install(name, unit, lambda: _prepare_account(name, user, files, installed))
    print(f"Installed {path}.")
    print(f"Run `systemctl status {name}` to check that it is running.")
    print(*service_settings.describe_requirements(files), sep="\n")
    service_settings.print_config_warnings(files)
    if files.key_path and find_unreadable(user, [files.key_path]):
        service_settings.warn(
            f"The account {user} cannot read {files.key_path}, so applications that verify"
            " signatures cannot get seats. Make this account the file's owner, then rerun this"
            " command."
        )


def _prepare_account(
    name: str, user: str, files: LoadedConfigFiles, installed: InstalledService | None
) -> None:
    """Create the service account and give it access to the server's files.

    Raises PalError if missing permissions would still prevent the service from starting.
    """
    required = _list_required_paths(files)
    key_files = [files.key_path] if files.key_path else []
    if ensure_account(user):
        print(f"Created the account {user}.")
    # Only take over files next to the license. Others may be shared with other services.
    license_dirs = {Path(path).parent for path in files.license_paths}
    dedicated = [path for path in (*required, *key_files) if path.parent in license_dirs]
    for path in chown_private_files(user, dedicated):
        print(f"{path} now belongs to {user}.")
    if systemd.has_privilege_overrides(name):
        return  # A systemd drop-in may grant extra access, so the check would be unreliable.
    # The signing key is optional, unless etcd authentication needs it, or the installed service
    # already signs responses with it and clients may rely on that.
    if files.etcd_keys or (installed and not find_unreadable(installed.user, key_files)):
        required += key_files
    _check_permissions(user, [Path(sys.executable), *required], files.settings.state_dir)


def _list_required_paths(files: LoadedConfigFiles) -> list[Path]:
    """Return the files that the server must be able to read in order to start."""
    paths = [*map(Path, (*files.license_paths, *files.implicit_paths)), *files.settings.paths()]
    if files.license.is_triad:
        return paths
    # A standalone server does not need etcd.
    return [path for path in paths if path != files.settings.etcd_program]


def _check_permissions(user: str, required: list[Path], state_dir: Path) -> None:
    """Raise PalError unless the service account can read its files and write its state."""
    if path := find_unreadable(user, required):
        closed = find_closed_parent(user, path)
        cause = f" It cannot enter {closed}." if closed else ""
        raise PalError(
            f"The account {user} cannot read {path}.{cause} No service was changed.",
            advice="Install palserver under /opt and its files in /etc/palserver, or fix the"
            " permissions of that file and its parent directories. Then rerun this command.",
        )
    is_created_by_systemd = state_dir.parent == SERVICE_STATE_DIR.parent
    if not is_created_by_systemd and (path := find_unwritable(user, state_dir)):
        raise PalError(
            f"The account {user} cannot write {path}. No service was changed.",
            advice=f"Create the state directory {state_dir}, and make {user} its owner.",
        )

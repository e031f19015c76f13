"""The settings of a new service, and what it would lose of the installed one. For all systems."""

from __future__ import annotations

import argparse
import os
import sys
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path

from palclient.errors import ConfigError, PalError
from palclient.secrecy import hide_secrets
from palserver import clock
from palserver.cli import run
from palserver.config.files.access_keys import read_access_keys
from palserver.config.files.license_sources import read_unvalidated_license
from palserver.config.files.loader import LoadedFiles, fill_derived_settings
from palserver.config.host import machine
from palserver.config.message_context import replace_flags_with_ini_keys, reword_errors
from palserver.config.settings import Settings, format_setting
from palserver.install.program import InstalledService, find_etcd
from palserver.install.systemd import SERVICE_PATH
from palserver.model.addresses import DEFAULT_PORTS
from palserver.state_dir.admin_channel import send_command


def warn(text: str) -> None:
    """Print a warning."""
    print(f"Warning: {hide_secrets(text)}", file=sys.stderr)


def print_config_warnings(files: LoadedFiles) -> None:
    """Print what the new service will warn of."""
    for remark in files.settings.override_warnings:
        warn(remark)
    for alert in files.alerts_at(clock.wall_s()):
        warn(replace_flags_with_ini_keys(alert.text, files.settings))


def redact_keys(words: Iterable[str], settings: Settings) -> dict[str, str]:
    """Return each word of a service's description as it may be shown, and warn of keys in them.

    Call it before the words are quoted: a key with an escaped ``$`` or ``%`` is not recognized.
    """
    with suppress(ConfigError):  # the unit may be for another machine
        read_access_keys(settings.access_keys)  # only a known key is hidden whatever its form
    files = {*map(str, settings.paths()), *(str(path) for _, path in settings.overridden)}
    shown = {word: _hide_key(word, is_file=word in files) for word in words}
    for word, hidden in shown.items():
        if hidden != word:
            warn(f"{hidden} looks like a key. Name the file that has the key, not the key itself.")
    return shown


def _hide_key(word: str, *, is_file: bool) -> str:
    if os.path.lexists(word):
        return hide_secrets(word, guesses=False)
    # A key that was given for a path has the working folder before it by now.
    with suppress(OSError):  # that folder may have been removed
        typed = word.removeprefix(str(Path.cwd()).rstrip(os.sep) + os.sep)
        if hide_secrets(typed.replace(os.sep, "/")) == "***":
            return word.removesuffix(typed) + "***"
    # A host, a prefix or a new state folder may have a random part, and the unit must still work.
    return hide_secrets(word, guesses=is_file)


def load_installed_settings(installed: InstalledService | None) -> Settings | None:
    """Return the settings with which the installed service would start."""
    if installed is None:
        return None
    try:
        return run.load_settings(run.build_parser().parse_args(installed.flags))
    except ConfigError as error:
        warn(f"The installed service cannot be compared with the new one. {error.message}")
        return None


def build_settings(
    arguments: argparse.Namespace, old: Settings | None, state_dir: Path | None
) -> Settings:
    """Return the settings of the service. ``state_dir`` is its default, unless that is the user's.

    A service has another home and PATH than its installer, so what depends on them becomes a flag.
    With ``--config``, the service keeps the state folder, and so the seats, of the ``old`` one.
    """
    named, added = run.read_explicit_settings(arguments), {}
    if "state_dir" not in named:
        kept = old.state_dir if old and arguments.config else state_dir
        added["state_dir"] = kept or run.load_settings(arguments).state_dir
    if not named.get("etcd") and (arguments.etcd_program or "etcd_program" not in named):
        with suppress(ConfigError):  # the unit may be for another machine
            program = find_etcd(arguments.etcd_program)
            if (
                arguments.etcd_program
                or named.get("with_etcd")
                or _is_needed(program, named.get("license", ()))
            ):
                added["etcd_program"] = program
    return run.load_settings(argparse.Namespace(**vars(arguments) | added))


def _is_needed(program: Path, licenses: Sequence[Path]) -> bool:
    """Whether the service must be told where etcd is: a triad, or one server that may grow."""
    with suppress(ConfigError):
        if licenses and read_unvalidated_license(licenses).is_triad:
            return True
    with suppress(ConfigError):
        return find_etcd(None, SERVICE_PATH) != program
    return True


def describe_requirements(files: LoadedFiles) -> Iterator[str]:
    """Say which ports to open for the new service, and for whom it waits."""
    settings = files.settings
    _, port = machine.get_listen_endpoint(files.server, settings.listen)
    ports = f"port {port}" if port else f"ports {DEFAULT_PORTS[0]} to {DEFAULT_PORTS[-1]}"
    others = [each.host for each in files.license.servers if each != files.server]
    if not others:
        yield f"Open TCP {ports} for the clients."
        return
    both = " and ".join(others)
    yield f"Open TCP {ports} for the clients, and for {both}."
    if settings.with_etcd:
        from palserver.triad.configuration import find_etcd_members

        own, _ = find_etcd_members(settings, files)
        yield f"Open TCP ports {own.port} and {own.port + 1} for {both} only."
    yield f"This server waits for {' or '.join(others)}: two of the three must run."


def warn_about_dropped_settings(old: Settings | None, new: Settings) -> None:
    """Name each setting of the installed service that the new one lacks."""
    if old is None:
        return
    gone, kept = [], new.as_dict()
    for name, value in old.as_dict().items():
        if name == "with_etcd" and new.with_etcd is None and not new.etcd:
            continue  # three SERVER lines mean it
        had = value if isinstance(value, tuple) else (value,)
        has = kept[name] if isinstance(kept[name], tuple) else (kept[name],)
        # Another value of a flag is meant, but another state folder lacks the seats.
        is_replaced = kept[name] is not None and name != "state_dir" and value is not True
        if is_replaced and not isinstance(value, tuple):
            continue
        for each in had:
            is_in_folder = name == "license" and each.parent in has
            if each is not None and each is not False and each not in has and not is_in_folder:
                flag = f"--{name.replace('_', '-')}"
                gone.append(flag if each is True else f"{flag} {format_setting(each)}")
    if gone:
        remedy = f"write it into {new.config}" if new.config else "add its flag"
        warn(
            f"These settings of the installed service go: {', '.join(gone)}."
            f" To keep one, {remedy}, and repeat this command."
        )


def validate_startup(old: Settings | None, new: Settings) -> LoadedFiles:
    """Return the files of the new service. Raises ConfigError if it could not read or listen."""
    from palserver.process import load_server_files

    with reword_errors(new):
        files = load_server_files(new)
        listen = fill_derived_settings(new, files).listen
        # The service of Windows would wait for a host that is mistyped.
        _, port = machine.get_listen_endpoint(files.server, listen)
        with suppress(PalError):
            if old:  # only a server that runs can tell which port it would leave
                port = send_command(old.state_dir, "served").get("port", port)
        machine.check_listen_after_restart(files.server, listen, port or 0)
    return files

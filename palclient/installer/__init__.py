"""The entry point through which an application's installer writes its INI file.

A package that owns the INI file undoes a redirect on the next upgrade or repair. Instead, the
installer runs `main`, which records its input in the file, and can so tell an old input from a
corrected one. The rules are in docs/reference/installer.md. Only `main` is public.

    inputs        reads and validates the arguments and the CA certificate
    source_file   reads the INI file beside the installer
    decision      decides which settings to write, without I/O
    target_file   reads and writes the application's INI file and the certificate's copy
    setup_log     reports the result
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import Path

from palclient.installer.inputs import parse_ini_path, read_input
from palclient.installer.setup_log import (
    describe_decision,
    describe_failure,
    print_failure,
    write_log,
)
from palclient.installer.target_file import update_target

__all__ = ["main"]


def main(arguments: Sequence[str]) -> int:
    """Write an installer's license settings to an INI file. Blocks while it reads and writes files.

    It raises no exception, opens no window and contacts no server. The result is logged to
    ``NAME-setup.log`` beside the target ``NAME.ini``.

    Args:
        arguments: ``TARGET.ini [SOURCE.ini] [SERVERNAME= TLS= CAFILE= PROXY=]``, with absolute
            paths. A blank argument or value is ignored.

    Returns:
        The exit code: 0 on success, or 1 if the installation must fail.
    """
    # An administrator's strict umask would hide the new files from the application's users.
    previous_umask = os.umask(0o022)
    try:
        return _install_and_log(arguments)
    finally:
        os.umask(previous_umask)


def _install_and_log(arguments: Sequence[str]) -> int:
    target = None
    exit_code = 0
    try:
        target_argument, *other_arguments = [*map(os.fspath, arguments)] or [""]
        target = parse_ini_path(target_argument, "The target")
        lines = _install(target, other_arguments)
    except Exception as error:  # noqa: BLE001 - a windowed executable would wait for a click
        exit_code = 1
        lines = describe_failure(error)
        print_failure(lines)
    if target is not None:
        write_log(target, lines)
    return exit_code


def _install(target: Path, arguments: list[str]) -> list[str]:
    """Apply the arguments to the target, and return the lines of the log."""
    installer_input = read_input(arguments)
    if not installer_input.settings:
        return [*installer_input.notes, "No settings were given, so the INI file was not touched."]
    decision, notes = update_target(target, installer_input)
    return [*installer_input.notes, *describe_decision(decision), *notes]

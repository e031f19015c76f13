"""What the search for settings reads from the system: variables, folders and the registry."""

from __future__ import annotations

import os
import sys

from palclient.folders import (
    find_application_directory,
    list_config_directories,
)
from palclient.values import Value

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Mapping


_FLEXLM_KEY = r"SOFTWARE\FLEXlm License Manager"


class Environment(Value):
    """What the search reads from the system; tests replace it. Functions are called when needed.

    Attributes:
        environ: The environment variables.
        application_directory: Returns the directory of the running program, or None.
        config_directories: Returns (description, directory) pairs for an application's name.
        registry: Returns the FLEXlm values of the Windows registry as (name, value).
    """

    environ: Mapping[str, str]
    application_directory: Callable[[], str | None]
    config_directories: Callable[[str], tuple[tuple[str, str], ...]]
    registry: Callable[[], tuple[tuple[str, str], ...]]


def get_environment() -> Environment:
    """Return the environment of this process."""
    return Environment(
        environ=os.environ,
        application_directory=find_application_directory,
        config_directories=list_config_directories,
        registry=_read_registry,
    )


def _read_registry() -> tuple[tuple[str, str], ...]:
    """Return the FLEXlm values of the user and of the machine, each with its full path."""
    found: list[tuple[str, str]] = []
    if sys.platform == "win32":
        import winreg

        for hive, name in ((winreg.HKEY_CURRENT_USER, "HKCU"), (winreg.HKEY_LOCAL_MACHINE, "HKLM")):
            try:
                with winreg.OpenKey(hive, _FLEXLM_KEY) as key:
                    count = winreg.QueryInfoKey(key)[1]
                    values = [winreg.EnumValue(key, index) for index in range(count)]
            except OSError:  # no FLEXnet program has written there
                continue
            found += [(f"{name}\\{_FLEXLM_KEY}\\{value}", str(data)) for value, data, _ in values]
    return tuple(found)

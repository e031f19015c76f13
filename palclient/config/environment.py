"""The inputs to the configuration search: environment variables, directories and the registry."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from palclient.platforms.directories import (
    find_application_directory,
    list_config_directories,
)


class Environment(NamedTuple):
    """The system inputs to the configuration search, replaceable in tests and evaluated lazily.

    Attributes:
        environ: The environment variables.
        application_directory: Returns the directory of the running application, or None.
        config_directories: Returns (description, directory) pairs for an application's name.
        registry: Returns the FLEXlm values of the Windows registry as (name, value).
    """

    environ: Mapping[str, str]
    application_directory: Callable[[], str | None]
    config_directories: Callable[[str], tuple[tuple[str, str], ...]]
    registry: Callable[[], tuple[tuple[str, str], ...]]


# The fields that a command's options replace while it runs. Other threads must see them too.
overrides: dict[str, Any] = {}


def get_environment() -> Environment:
    """Return the environment of this process."""
    return Environment(
        environ=os.environ,
        application_directory=find_application_directory,
        config_directories=list_config_directories,
        registry=_read_registry,
    )._replace(**overrides)


def _read_registry() -> tuple[tuple[str, str], ...]:
    """Return the user's and the machine's FLEXlm registry values as (full path, value) pairs.

    A ``*_LICENSE_FILE`` environment variable stored in the registry is only included if this
    process does not already have the same value.
    """
    from palclient.formats.registry_names import SUFFIX, is_environment_key, list_registry_keys
    from palclient.platforms.registry import get_registry

    registry = get_registry()
    if registry is None:
        return ()
    settings: list[tuple[str, str]] = []
    for key in list_registry_keys():
        try:
            values = registry.read(key)
        except OSError:
            continue
        for name, data in values.items():
            if is_environment_key(key):
                is_license_variable = name.upper().endswith(SUFFIX)
                if not is_license_variable or os.environ.get(name) == data:
                    continue
            settings.append((f"{key}\\{name}", str(data)))
    return tuple(settings)

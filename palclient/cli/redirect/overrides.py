"""Warn about environment variables and registry values that override a redirect."""

from __future__ import annotations

import os
from collections.abc import Iterable, Sequence
from contextlib import suppress

from palclient.cli.output import print_message
from palclient.config.flexnet_settings import Outranking, find_outranking
from palclient.errors import ConfigError
from palclient.formats.ini import read_ini
from palclient.formats.registry_names import (
    SHARED_VARIABLE,
    SUFFIX,
    is_environment_key,
    is_value_path,
)
from palclient.formats.search_path import contains_only_servers, find_server_entries
from palclient.platforms import registry
from palclient.redirect.discovery import is_unc
from palclient.redirect.results import FileOutcome, Status
from palclient.text.excerpt import escape_unprintable

_SERVERNAME_VARIABLE = "PALCLIENT_SERVERNAME"
_INI_VARIABLE = "PALCLIENT_INI"
_ENVIRONMENT_NOTE = (
    "Running applications and this console keep their old environment variables. Other users get"
    " the new values at their next logon, and services after a reboot."
)


def find_remaining_overrides(
    outcomes: Iterable[FileOutcome], registry_variables: Sequence[str]
) -> list[Outranking]:
    """Return the local settings that override the redirected values and point to other servers."""
    flexnet_settings = _list_flexnet_settings(registry_variables)
    variable = _find_palclient_variable()  # PALCLIENT_SERVERNAME or PALCLIENT_INI, if set
    if not flexnet_settings and variable is None:
        return []
    new_servers: set[str] = set()
    has_local_file = False
    for outcome in outcomes:
        has_new_value = outcome.status in {Status.CHANGED, Status.RIGHT}
        if not has_new_value or is_unc(outcome.path):
            continue
        if is_value_path(outcome.path):  # a registry value, which may list several servers
            new_servers.update(map(_normalize, find_server_entries(outcome.new).values()))
        else:
            new_servers.add(_normalize(outcome.new))
            has_local_file = True
        # PALCLIENT_INI is harmless if it names a redirected file, even one not yet written.
        if variable == _INI_VARIABLE and _is_same_file(outcome.path, os.environ[_INI_VARIABLE]):
            variable = None
    overrides = []
    if variable and has_local_file and _normalize(_read_servername(variable)) not in new_servers:
        overrides.append(Outranking(name=variable, value=os.environ[variable], place="environment"))
    if new_servers:
        overrides += [
            setting
            for setting in flexnet_settings
            if not contains_only_servers(setting.value, new_servers)
        ]
    return overrides


def _list_flexnet_settings(registry_variables: Sequence[str]) -> list[Outranking]:
    """Return the non-empty ``*_LICENSE_FILE`` settings that could override this redirect.

    ``registry_variables`` are the variables that ``--registry`` updates, if any.
    """
    # The environment variables and registry values that FLEXnet prefers to any INI file.
    higher_priority_settings = find_outranking()
    settings = []
    for setting in higher_priority_settings:
        name = _get_variable_name(setting)
        if not setting.value.strip() or not name.endswith(SUFFIX):
            continue
        # With --registry, the vendor is known, so only LM_LICENSE_FILE can still interfere.
        is_lm_license_file = name == SHARED_VARIABLE
        if not registry_variables or (is_lm_license_file and name not in registry_variables):
            settings.append(setting)
    return settings


def _find_palclient_variable() -> str | None:
    """Return the environment variable that overrides palclient's INI search, if one is set."""
    for name in (_SERVERNAME_VARIABLE, _INI_VARIABLE):
        if os.environ.get(name, "").strip():
            return name
    return None


def warn_about_overrides(settings: Iterable[Outranking]) -> None:
    """Print a warning for each setting that overrides the INI files, with advice on fixing it."""
    for setting in settings:
        advice = "Change it where it is set."
        if setting.name in {_SERVERNAME_VARIABLE, _INI_VARIABLE}:
            effect = "palclient uses it instead of searching for an INI file"
        else:
            effect = "FLEXnet applications give it precedence over any INI file"
            if registry.get_registry() is not None:
                # The variable is named VENDOR_LICENSE_FILE.
                vendor = _get_variable_name(setting).removesuffix(SUFFIX)
                # All vendors share LM_LICENSE_FILE, so changing it requires a filter.
                filter_option = " --from OLD" if vendor == "LM" else ""
                advice = f"If it points to the old servers, add --registry {vendor}{filter_option}."
        source = setting.place  # the environment or a registry key
        description = f"{setting.name} is {setting.value} ({source})"
        message = f"warning: {description} on this machine; {effect}. {advice}"
        print_message(escape_unprintable(message, limit=2000))


def announce_environment(changed: Iterable[FileOutcome]) -> tuple[str, ...]:
    """Notify Windows if persistent environment variables changed, and return a note to print."""
    windows_registry = registry.get_registry()
    if windows_registry is None:
        return ()
    value_paths = (outcome.path for outcome in changed if is_value_path(outcome.path))
    keys = (path.rpartition("\\")[0] for path in value_paths)
    if not any(map(is_environment_key, keys)):
        return ()
    windows_registry.announce_environment()
    return (_ENVIRONMENT_NOTE,)


def _get_variable_name(setting: Outranking) -> str:
    return setting.name.rpartition("\\")[2].upper()


def _read_servername(variable: str) -> str:
    if variable == _INI_VARIABLE:
        with suppress(ConfigError):
            return read_ini(os.environ[_INI_VARIABLE]).servername_entry().value
    return os.environ[variable]


def _normalize(servername: str) -> str:
    from palclient.formats.servername import parse_servername

    with suppress(ConfigError):
        servername = str(parse_servername(servername))
    return servername.lower()


def _is_same_file(first: str, second: str) -> bool:
    paths = (os.path.abspath(path) for path in (first, second))  # noqa: PTH100 - collapses ..
    return len(set(map(os.path.normcase, paths))) == 1

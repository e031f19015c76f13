"""Build the options with which a ``palclient`` command sees what a client sees."""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import Any

from palclient.client.connection.fingerprints import make_absolute
from palclient.config import APP, INI_NAMES, Config, ServerOverride, validate_search_arguments
from palclient.config.environment import Environment
from palclient.config.model import APPLICATION_DIRECTORY, EMPTY_SERVERNAME
from palclient.connection_settings import (
    CA_FILE,
    INI_FILE,
    PATH_VARIABLES,
    PROXY,
    PUBLIC_VARIABLES,
    SERVERS,
    TLS,
)
from palclient.messages.commands import quote_argument
from palclient.messages.secrecy import register_safe_path


def format_command_options(
    config: Config, search: Mapping[str, Any], tls: object, environment: Environment
) -> str:
    """Return ``Config.command_options`` for a client's search and ``tls`` arguments. Blocks.

    The command repeats the search, because naming the file that was found would lose inherited
    settings. It also repeats the variables, since the application's launcher may have set them.
    """
    options: list[tuple[str, object]] = []
    variables = {name: environment.environ.get(name, "").strip() for name in PUBLIC_VARIABLES}
    if search["servers"] is not None:
        options.append(("--servers", config.servername))
        variables[SERVERS.variable] = variables[INI_FILE.variable] = ""
    else:
        app, names = validate_search_arguments(search["app"], search["ini_names"])
        options.append(("--ini", make_absolute(search["ini"])))
        options.append(("--app", None if app == APP else app))
        options += [("--ini-name", name) for name in names if names != INI_NAMES]
        # A file with an empty SERVERNAME still supplies other settings.
        places = [step.place for step in config.trail if step.found == EMPTY_SERVERNAME]
        if any(place.startswith(APPLICATION_DIRECTORY) for place in (config.source, *places)):
            options.append(("--program-dir", environment.application_directory()))

    # --servers reads no INI file, but servers that the user has entered keep its settings.
    is_entered = isinstance(search["servers"], ServerOverride)
    if tls is None and is_entered and config.tls.wanted:
        tls = config.tls.argument
    if tls is not None:
        variables[TLS.variable] = "yes" if tls else "no"
        variables[CA_FILE.variable] = str(tls) if isinstance(tls, str | os.PathLike) else ""
    has_file_proxy = is_entered and config.proxy.source
    if has_file_proxy or variables[PROXY.variable] or search["proxy"] is not None:
        variables[PROXY.variable] = str(config.proxy.choice)  # This hides the password.
    variables |= {name: make_absolute(variables[name]) for name in PATH_VARIABLES}
    register_safe_path(variables[CA_FILE.variable])  # Otherwise, it may be redacted as a key.
    options += [("--env", f"{name}={value}") for name, value in variables.items() if value]
    return "".join(f" {flag} {quote_argument(str(value))}" for flag, value in options if value)

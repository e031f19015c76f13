"""Save a SERVERNAME in the INI file of the user."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable
from pathlib import Path

from palclient.atomic_write import create_file, replace_file
from palclient.config import (
    INI_VARIABLE,
    SERVERNAME_VARIABLE,
    SITE_SETTINGS_KEY,
    check_search,
    find_first_document,
    find_site_document,
    saved_files,
)
from palclient.environment import Environment, get_environment
from palclient.errors import ConfigError, explain
from palclient.folders import USER_DIRECTORY
from palclient.formats.ini import read_ini
from palclient.formats.servername import parse_servername
from palclient.models import ServerName
from palclient.redirect.edit import EditRequest, plan_edit, plan_new_file
from palclient.redirect.results import FileChange, Status, spliced
from palclient.values import quoted

SECTION = "License"


def save_servername(
    value: str | ServerName, *, app: str | None = None, ini_names: Iterable[str] | None = None
) -> Path:
    """Make ``value`` the SERVERNAME of this user. Blocks while it reads and writes files.

    The user's INI file is created, or changed in one step and in no other byte. If it thereby hides
    a file of the site, the other settings of that file stay in force.

    Args:
        value: ``port@host``, or three of them separated by commas.
        app: The application whose configuration directory is used; default ``palclient``.
        ini_names: The file names that the application searches for. A new file gets the last.

    Returns:
        The path of the file.

    Raises:
        ServerNameError: The value is invalid.
        ConfigError: A variable or a file beside the application outranks the user's file, or that
            cannot be written. Nothing is changed.
    """
    if not isinstance(value, str | ServerName):
        raise ConfigError(f'SERVERNAME must be a text such as "27000@lic1", got {quoted(value)}.')
    servername = parse_servername(str(value))
    app, names = check_search(app, ini_names)
    path = find_user_file(app, names)
    try:
        hides_site = find_site_document(app, names, get_environment()) is not None
        _write(path, servername, hides_site=hides_site)
    except OSError as error:
        raise _explain_failure(path, explain(error)) from error
    saved_files.append(str(path))
    return path


def find_user_file(app: str, names: tuple[str, ...]) -> Path:
    """Return the user's INI file, which need not exist. Raises ConfigError if it is outranked."""
    environment = get_environment()
    folder = dict(environment.config_directories(app)).get(USER_DIRECTORY)
    if folder is None:
        raise ConfigError(
            "SERVERNAME cannot be saved, because this user has no home directory.",
            advice="Set HOME or XDG_CONFIG_HOME to an absolute path.",
            reason="not-saved",
        )
    paths = [Path(folder, name) for name in names]
    own = {os.path.realpath(path): path for path in paths}
    source, outranking = _find_outranking(names, environment)
    if outranking and os.path.realpath(outranking) in own:
        return own[os.path.realpath(outranking)]
    if source:
        raise ConfigError(
            f"SERVERNAME is not saved: {source} outranks the file of the user.",
            advice="Change the value there, or remove it.",
            path=outranking,
            reason="outranked",
        )
    if (document := find_first_document([folder], names)) and document.path:
        return Path(document.path)
    return next(filter(os.path.lexists, paths), paths[-1])


def _find_outranking(names: tuple[str, ...], environment: Environment) -> tuple[str, str | None]:
    """Return the source that comes before the user's directory, and its file; empty if none."""
    if environment.environ.get(SERVERNAME_VARIABLE, "").strip():
        return f"the variable {SERVERNAME_VARIABLE}", None
    if (named := environment.environ.get(INI_VARIABLE, "")).strip():
        return f"the file {named}, which the variable {INI_VARIABLE} names,", named
    folder = environment.application_directory()
    if folder is not None and (document := find_first_document([folder], names)):
        return f"the file {document.path} beside the application", document.path
    return "", None


def _write(path: Path, servername: ServerName, *, hides_site: bool) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    is_new = not os.path.lexists(path)
    before = read_ini(b"" if is_new else path)
    request = EditRequest(to=servername, add=SECTION, with_diff=False)
    change = (plan_new_file if is_new else plan_edit)(str(path), request)
    if not isinstance(change, FileChange):
        if change.status is Status.RIGHT:
            return
        raise _explain_failure(path, change.reason)
    content = spliced(before.raw, change.splices)
    if hides_site and before.find() is None:
        content = _refer_to_site(content)
    if is_new:
        create_file(change.target, content)
    else:
        replace_file(change.target, content)


def _refer_to_site(content: bytes) -> bytes:
    """Add the line that keeps the site's settings in force, below SERVERNAME.

    Copies of them would miss the administrator's next change, such as a new access key.
    """
    document = read_ini(content)
    entry = document.servername_entry()
    line_end = re.search(r"\r\n|\r|\n", document.text)
    assert line_end is not None  # SERVERNAME follows the name of its section
    at = entry.span[1] + len(document.encode(entry.quote))
    return content[:at] + document.encode(f"{line_end[0]}{SITE_SETTINGS_KEY}=yes") + content[at:]


def _explain_failure(path: Path, why: str) -> ConfigError:
    return ConfigError(
        f"SERVERNAME is not saved in {path}: {why.rstrip('.')}.",
        advice="Repair or remove that file, and check the permissions of its folder.",
        path=str(path),
        reason="not-saved",
    )

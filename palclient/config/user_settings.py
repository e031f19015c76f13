"""Save SERVERNAME in the user's INI file."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable
from functools import partial
from itertools import count
from pathlib import Path
from typing import cast

from palclient.config.environment import Environment, get_environment
from palclient.config.key_scope import keeps_user_key, shares_key_with
from palclient.config.model import Config, ServerOverride
from palclient.config.search import (
    find_servername,
    find_site_config,
    list_documents,
    list_site_documents,
    saved_files,
    validate_search_arguments,
)
from palclient.config.settings_files import get_value, inherits_site_settings, list_user_overrides
from palclient.config.skipped_files import explain_unusable, read_if_zero_filled
from palclient.config.tls import read_tls_settings, user_file_tls
from palclient.connection_settings import ACCESS_KEY, CA_FILE, INI_FILE, INI_OPTIONS, SERVERS, TLS
from palclient.errors import ConfigError, explain
from palclient.formats.access_key import INI_KEY
from palclient.formats.ini import OVERRIDDEN_SETTINGS_KEY, SITE_SETTINGS_KEY, IniDocument, read_ini
from palclient.formats.ini_edit import protect_quotes, set_value
from palclient.formats.ini_servername_lint import has_empty_servername
from palclient.formats.servername import parse_servername
from palclient.models import ServerName
from palclient.platforms.atomic_write import TARGET_REMOVED_TEXT, create_file, replace_file
from palclient.platforms.directories import USER_DIRECTORY
from palclient.platforms.files import make_private
from palclient.redirect.edit import plan_edit
from palclient.redirect.request import ServerNameEditOptions
from palclient.redirect.results import FileChange, Status, apply_splices
from palclient.values import quoted

SECTION = "License"
_LINE_END = r"\r\n|\r|\n"


def save_servername(
    value: str | ServerName, *, app: str | None = None, ini_names: Iterable[str] | None = None
) -> Path:
    """Save ``value`` as this user's SERVERNAME. Blocks while it reads and writes files.

    The user's INI file is created or updated atomically, leaving all other bytes unchanged. If it
    overrides a site file, that file's other settings still apply, but its access key only goes to
    the servers that it names. A file that a crash has filled with NUL bytes is replaced; a copy is
    kept, with ``.damaged`` added to its name.

    Args:
        value: ``port@host``, or three of them separated by commas.
        app: The application whose configuration directory is used; default ``palclient``.
        ini_names: The file names that the application searches for. A new file uses the last name.

    Returns:
        The path of the file.

    Raises:
        ServerNameError: The value is invalid.
        ConfigError: An environment variable or a file next to the application overrides the user's
            file, or the user's file cannot be written. Nothing is changed.
    """
    if not isinstance(value, str | ServerName):
        raise ConfigError(f'SERVERNAME must be a string such as "27000@lic1", got {quoted(value)}.')
    override = ServerOverride(servername=parse_servername(str(value)))
    return save_override(override, *validate_search_arguments(app, ini_names))


def save_override(override: ServerOverride, app: str, names: tuple[str, ...]) -> Path:
    """Like `save_servername`, but also save the TLS setting and the access key."""
    path = find_user_file(app, names)
    environment = get_environment()
    site_documents = list_site_documents(app, names, environment)
    earlier_documents = _list_earlier_documents(path, names, environment)
    try:
        _write_user_file(path, override, site_documents, earlier_documents)
    except OSError as error:
        raise _make_save_error(path, explain(error)) from error
    saved_files.append(str(path))
    return path


def defer_to_site(override: ServerOverride, app: str, names: tuple[str, ...]) -> bool:
    """Comment out the user's SERVERNAME if the site's INI file already matches ``override``.

    This disables the user's whole file, so it is done only if the site's file has the same TLS,
    proxy and access key settings. Returns whether the site's file now applies. Raises ConfigError.
    """
    find_config = partial(find_servername, app=app, ini_names=names)
    user_config = find_config()
    site_config = find_site_config(user_config)
    if site_config is None or user_config.path is None:
        return False
    if site_config.servername != override.servername:
        return False
    # find_servername accepts a ServerOverride, although its type annotation does not say so.
    requested_config = find_config(servers=cast("ServerName", override))
    site_settings = _get_connection_settings(find_config(ini=site_config.path))
    if site_settings != _get_connection_settings(requested_config):
        return False
    _comment_out_servername(user_config.path)
    # Search again, because another of the user's INI files could still override the site's.
    return find_config().path == site_config.path


def _comment_out_servername(path: str) -> None:
    """Prefix each SERVERNAME line in an INI file with ";", leaving all other bytes unchanged."""
    document = read_ini(path)
    line_starts = [0, *(match.end() for match in re.finditer(_LINE_END, document.text))]
    content = document.raw
    # Work backwards, so that earlier offsets remain valid.
    for entry in reversed(document.entries()):
        _, offset = document.locate(line_starts[entry.line - 1])
        content = content[:offset] + document.encode(";") + content[offset:]
    try:
        replace_file(path, content)
    except OSError as error:
        raise _make_save_error(Path(path), explain(error)) from error
    saved_files.append(path)


def _get_connection_settings(config: Config) -> tuple[object, ...]:
    return config.tls.argument, config.proxy.choice, config.access_key and config.access_key.header


def find_user_file(app: str, names: tuple[str, ...]) -> Path:
    """Return the path of the user's INI file, which need not exist yet.

    Raises ConfigError if another source takes precedence, so that saving would have no effect.
    """
    environment = get_environment()
    directory = dict(environment.config_directories(app)).get(USER_DIRECTORY)
    if directory is None:
        raise ConfigError(
            "SERVERNAME cannot be saved, because this user has no home directory.",
            advice="Set HOME or XDG_CONFIG_HOME to an absolute path.",
            reason="not-saved",
        )
    paths = [Path(directory, name) for name in names]
    by_real_path = {os.path.realpath(path): path for path in paths}
    overriding_source, overriding_path = _find_overriding_source(names, environment)
    # The overriding file may itself be one of the user's files.
    if overriding_path and os.path.realpath(overriding_path) in by_real_path:
        return by_real_path[os.path.realpath(overriding_path)]
    if overriding_source:
        raise ConfigError(
            f"Cannot save SERVERNAME, because {overriding_source} overrides the user's INI file.",
            advice="Change the value there, or remove it.",
            path=overriding_path,
            reason="outranked",
        )
    return _choose_existing_or_default(directory, names, paths)


def _choose_existing_or_default(directory: str, names: tuple[str, ...], paths: list[Path]) -> Path:
    """Prefer a file that sets SERVERNAME, then any existing file, then the last of the paths."""
    documents = _list_user_documents(directory, names)
    if documents and documents[-1].path:
        return Path(documents[-1].path)
    return next(filter(os.path.lexists, paths), paths[-1])


def _list_user_documents(directory: str, names: tuple[str, ...]) -> list[IniDocument]:
    usable_names = [name for name in names if not explain_unusable(str(Path(directory, name)))]
    return list_documents(directory, usable_names)


def _list_earlier_documents(
    path: Path, names: tuple[str, ...], environment: Environment
) -> list[IniDocument]:
    """Return the files with an empty SERVERNAME that the search passes on its way to ``path``."""
    if environment.environ.get(INI_FILE.variable, "").strip():
        return []
    documents = list_documents(environment.application_directory(), names)
    documents += _list_user_documents(str(path.parent), names)
    return [document for document in documents if document.path != str(path)]


def _find_overriding_source(
    names: tuple[str, ...], environment: Environment
) -> tuple[str, str | None]:
    """Find a SERVERNAME source that takes precedence over the user's INI file.

    Returns its description and file path, or ``("", None)`` if there is none.
    """
    if environment.environ.get(SERVERS.variable, "").strip():
        return f"the environment variable {SERVERS.variable}", None
    if (ini_path := environment.environ.get(INI_FILE.variable, "")).strip():
        return f"the file {ini_path} (set by {INI_FILE.variable})", ini_path
    for document in list_documents(environment.application_directory(), names):
        if not has_empty_servername(document):
            return f"the file {document.path} next to the application", document.path
    return "", None


def _write_user_file(
    path: Path,
    override: ServerOverride,
    site_documents: list[IniDocument],
    earlier_documents: list[IniDocument],
) -> None:
    """Save SERVERNAME and its related settings, recreating the INI file if it is damaged."""
    path.parent.mkdir(parents=True, exist_ok=True)
    is_new = not os.path.lexists(path)
    damaged_content = None if is_new else read_if_zero_filled(str(path))
    if is_new or damaged_content:
        document = read_ini(b"")
        content = f"[{SECTION}]{os.linesep}SERVERNAME={override.servername}{os.linesep}".encode()
    else:
        document = read_ini(path)
        content = _edit_servername(path, document, override.servername)
    # If the file enabled TLS before it was damaged, its replacement must enable TLS too.
    previous_tls = user_file_tls.get(str(path)) if damaged_content else None
    if previous_tls:
        override = override._replace(tls=True)
    settings = _collect_extra_settings(override, document, site_documents, earlier_documents)
    if previous_tls and previous_tls.ca_file and previous_tls.ca_source == str(path):
        # Latin-1 maps each byte to one character, so the path's bytes are written unchanged.
        settings[CA_FILE.key] = os.fsencode(previous_tls.ca_file).decode("latin-1")
    for name, value in settings.items():
        # TLS is valid in any section; other settings must be in the same section as SERVERNAME.
        content = set_value(content, name, value, in_any_section=name == TLS.key)
    if content == document.raw:
        return
    if damaged_content:
        back_up_damaged_file(path, damaged_content)
    _store_content(path, content, is_new=is_new, has_secret=override.access_key is not None)


def _store_content(path: Path, content: bytes, *, is_new: bool, has_secret: bool) -> None:
    """Write a file atomically. If it will contain a secret, restrict it to its owner first."""
    if is_new and not has_secret:
        create_file(str(path), content)
        return
    if is_new:
        create_file(str(path), b"")
    if has_secret:
        # replace_file preserves these permissions, so the secret is never readable by others.
        make_private(path)
    replace_file(str(path), content)


def _edit_servername(path: Path, document: IniDocument, servername: ServerName) -> bytes:
    """Return the content of an INI file with SERVERNAME set to the new value."""
    change = plan_edit(
        str(path), ServerNameEditOptions(to=servername, add=SECTION, with_diff=False)
    )
    if isinstance(change, FileChange):
        return apply_splices(document.raw, change.splices)
    if change.status is not Status.RIGHT:
        raise _make_save_error(path, change.reason)
    return document.raw


def back_up_damaged_file(path: Path, content: bytes) -> None:
    """Save a damaged file's content next to it, without overwriting an earlier backup."""
    names = (f"{path}.damaged{number or ''}" for number in count())
    name = next(candidate for candidate in names if not os.path.lexists(candidate))
    create_file(name, b"")
    # It may contain part of an access key.
    make_private(Path(name))
    replace_file(name, content)


def _collect_extra_settings(
    override: ServerOverride,
    document: IniDocument,
    site_documents: list[IniDocument],
    earlier_documents: list[IniDocument],
) -> dict[str, str]:
    """Return the INI settings to save along with SERVERNAME, such as TLS and the access key."""
    settings = {TLS.key: "yes"} if override.tls else {}
    if override.access_key is not None:
        key = override.access_key.header[1].removeprefix("Bearer ")
        settings[INI_KEY] = protect_quotes(key)
    # Record which of the other files' settings the user's file overrides.
    others = (*earlier_documents, *site_documents)
    previous_keys = set(list_user_overrides(document))
    own_keys = previous_keys | {
        name for name in settings if any(other.find(name) for other in others)
    }
    has_no_server = document.find() is None or has_empty_servername(document)
    hides_site = bool(site_documents) and has_no_server and not inherits_site_settings(document)
    if hides_site:
        own_keys.update(_list_own_settings(document))
    if site_documents and (hides_site or inherits_site_settings(document)):
        site = site_documents[-1]
        has_key = bool(get_value(document, ACCESS_KEY))
        keeps_key = has_key and keeps_user_key(document, site, override.servername)
        if not shares_key_with(site, override.servername):
            own_keys.add(INI_KEY)  # Even if the site has no key yet.
            if has_key and not keeps_key:
                settings.setdefault(INI_KEY, "")
        elif override.access_key is None and not keeps_key:
            own_keys.discard(INI_KEY)
    if own_keys != previous_keys:
        settings[OVERRIDDEN_SETTINGS_KEY] = ",".join(sorted(own_keys))
    if hides_site:
        # Inherit the site's settings rather than copying them, so that later changes, such as a new
        # CA file, still apply.
        settings[SITE_SETTINGS_KEY] = "yes"
    return settings


def _list_own_settings(document: IniDocument) -> list[str]:
    """Return the settings next to an empty SERVERNAME, which also apply to the saved server."""
    if document.find() is None:
        return []
    keys = [
        option.key for option in INI_OPTIONS if option is not TLS and get_value(document, option)
    ]
    if read_tls_settings({}, document).wanted:
        keys.append(TLS.key)
    return keys


def _make_save_error(path: Path, reason: str) -> ConfigError:
    advice = "Repair or remove that file, and check the permissions of its directory."
    return ConfigError(
        f"Cannot save SERVERNAME in {path}: {reason.rstrip('.')}.",
        advice="" if reason.startswith(TARGET_REMOVED_TEXT) else advice,
        path=str(path),
        reason="not-saved",
    )

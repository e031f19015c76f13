"""Keep an administrator's access key from servers that their INI file does not name.

The same rules decide which key a server gets when the user enters it, and how it is saved.
"""

from __future__ import annotations

from pathlib import Path

from palclient.config.settings_files import (
    SettingsFiles,
    get_value,
    inherits_site_settings,
    list_user_overrides,
)
from palclient.connection_settings import ACCESS_KEY
from palclient.errors import ConfigError, ServerNameError
from palclient.formats.ini import IniDocument
from palclient.formats.ini_servername_lint import has_empty_servername
from palclient.formats.servername import parse_servername
from palclient.models import DEFAULT_PORTS, Endpoint, ServerName


def choose_key_file(files: SettingsFiles, servername: ServerName) -> IniDocument | None:
    """Return the file that supplies the access key for the configured servers."""
    if ACCESS_KEY.key not in list_user_overrides(files.main):
        return files.choose(ACCESS_KEY)
    return _choose_for_user(files, files.main, files.site, servername)


def choose_entered_key_file(
    files: SettingsFiles, servername: ServerName, user_directory: str | None
) -> IniDocument | None:
    """Return the file that supplies the access key for servers that the user has entered."""
    main = files.main
    is_in_user_directory = (
        main is not None
        and user_directory is not None
        and Path(main.path or "").parent == Path(user_directory)
    )
    if is_in_user_directory or inherits_site_settings(main):
        return _choose_for_user(files, main, files.site, servername)
    return _choose_for_user(files, None, main, servername)


def _choose_for_user(
    files: SettingsFiles, user: IniDocument | None, site: IniDocument | None, servername: ServerName
) -> IniDocument | None:
    if user is not None and not keeps_user_key(user, site, servername):
        user = None
    if ACCESS_KEY.key in list_user_overrides(user) and get_value(user, ACCESS_KEY):
        return user
    for document in files.empty:
        if files.prefers_empty and get_value(document, ACCESS_KEY):
            return document
    if site is not None and site.find(ACCESS_KEY.key) and shares_key_with(site, servername):
        return site
    return user


def shares_key_with(document: IniDocument, servername: ServerName) -> bool:
    """Return whether a file's key is meant for these servers: it names them all, or is blank."""
    if has_empty_servername(document):
        return True
    try:
        named = document.servername()
    except ServerNameError as error:
        if not error.suggestion:
            return False
        named = parse_servername(error.suggestion)  # The dialog offers this correction.
    except ConfigError:
        return False
    return all(
        any(_includes(entry, endpoint) for entry in named.endpoints)
        for endpoint in servername.endpoints
    )


def _includes(entry: Endpoint, endpoint: Endpoint) -> bool:
    is_default_port = entry.port is None and endpoint.port in DEFAULT_PORTS
    has_same_port = entry.port == endpoint.port or is_default_port
    return has_same_port and entry.host.lower() == endpoint.host.lower()


def keeps_user_key(user: IniDocument, site: IniDocument | None, servername: ServerName) -> bool:
    """Return whether the key in the user's file still applies if they choose these servers.

    It does not if they return to the site's servers, or if it is a copy of the site's key.
    """
    site_key = get_value(site, ACCESS_KEY)
    if site is None or not site_key or has_empty_servername(site):
        return True
    if shares_key_with(user, servername):
        return True
    return not shares_key_with(site, servername) and get_value(user, ACCESS_KEY) != site_key

"""The clients behind ``palclient.checkout`` and its siblings, one for each configuration."""

from __future__ import annotations

import os
import warnings
from collections.abc import Callable, Collection, Iterator
from functools import partial
from typing import Any, TypeVar

from palclient.client.arguments import check_keys, check_license_file
from palclient.client.client_base import BaseClient
from palclient.client.current_key import CurrentKey
from palclient.client.session import Session
from palclient.config import (
    VARIABLES,
    Config,
    TypedServers,
    check_search,
    find_servername,
    saved_files,
)
from palclient.errors import ConfigError
from palclient.formats.access_key import ACCESS_KEY_VARIABLE, AccessKey, parse_access_key
from palclient.models import ServerName
from palclient.runtime.process_exit import Mutex

Kind = TypeVar("Kind", bound="BaseClient[Any]")


_default_mutex = Mutex()
# The clients by class, canonical SERVERNAME, what they trust, proxy, access key and license.
_default_clients: dict[object, Any] = {}
# The configurations by arguments and environment, each with the working directory of its search.
_default_configs: dict[object, tuple[str, Config]] = {}


def get_default(kind: Callable[..., Kind], **arguments: Any) -> Kind:
    """Return the client of `find_default`."""
    return find_default(kind, **arguments)[0]


def find_default(
    kind: Callable[..., Kind],
    *,
    servers: str | ServerName | TypedServers | None = None,
    ini: str | os.PathLike[str] | None = None,
    app: str | None = None,
    ini_names: Collection[str] | None = None,
    publisher_keys: Collection[str] = (),
    access_key: str | AccessKey | None = None,
    license_file: str | os.PathLike[str] | None = None,
    trial_file: str | os.PathLike[str] | None = None,
) -> tuple[Kind, object]:
    """Return the client of this class that the process shares for this configuration.

    With it comes a name for the configuration, which a new access key in the file does not change.
    The INI file is read again when its time or size, or the working directory, has changed, and
    after ``save_servername``. Raises ConfigError.
    """
    app, ini_names = check_search(app, ini_names)
    # ``ini``, and the variables that name files, may be relative to it.
    folder = _get_working_directory()
    access_key = parse_access_key(access_key)
    variables = tuple(map(os.environ.get, VARIABLES))
    key = (str(servers), str(ini), app, ini_names, access_key, variables, len(saved_files))
    if isinstance(publisher_keys, str) and not publisher_keys:
        # As from a variable that is not set. Released versions accept it, so it is no error.
        what = "publisher_keys is an empty text, so no signature is checked. Pass a list of keys."
        warnings.warn(what, RuntimeWarning, stacklevel=2)
    elif isinstance(publisher_keys, str | Iterator) or not hasattr(publisher_keys, "__iter__"):
        publisher_keys = [each.hex() for each in check_keys(publisher_keys)]
    keys = tuple(publisher_keys)
    license_file = check_license_file(license_file, keys)
    trial_file = check_license_file(trial_file, keys, "trial_file")
    files = (license_file, trial_file)
    search: dict[str, Any] = {"servers": servers, "ini": ini, "app": app, "ini_names": ini_names}
    new_client = partial(
        kind, publisher_keys=keys, license_file=license_file, trial_file=trial_file
    )
    with _default_mutex.lock:
        read_in, config = _default_configs.get(key, ("", None))
        known = config
        if config is None or read_in != folder or config.is_outdated():
            try:
                config = find_servername(**search, access_key=access_key)
            except ConfigError as error:
                if not any(files):
                    raise
                # This client raises the error again when it needs a server.
                unset = (kind, key, str(error), keys, files)
                return _share(unset, partial(new_client, **search, access_key=access_key)), unset
            _default_configs[key] = folder, config
        tls, proxy = config.tls.argument, config.proxy.choice
        if isinstance(tls, str):
            tls = os.path.join(folder, tls)  # noqa: PTH118
        servername, found_key = config.servername, config.access_key

        def new_default() -> Kind:
            client = new_client(servername, tls=tls, proxy=proxy, access_key=found_key)
            if config.path is not None and access_key is None:
                followed = CurrentKey(config, partial(find_servername, **search))
                client._maker.followed_key = followed  # noqa: SLF001 - the same package
            return client

        # A key that was given must not change with the file of another caller.
        given = (access_key, os.environ.get(ACCESS_KEY_VARIABLE))
        name = (kind, str(servername), tls, keys, proxy, given, files)
        shared = _share((name, found_key), new_default)
        again = {**search, "access_key": access_key}
        client = _share(
            (name, found_key, key, ini and folder), partial(_new_view, shared, again, folder)
        )
    # Not under the lock: it runs the application's log handlers.
    if config is not known:
        config.report_ignored()
    return client, name


def list_default_sessions() -> list[Session]:
    """Return the sessions of these clients, which the application itself cannot reach."""
    clients = tuple(_default_clients.values())
    return [session for each in clients for session in each._shared.list_sessions()]  # noqa: SLF001


def _new_view(shared: Kind, search: dict[str, Any], folder: str) -> Kind:
    """Return the client for one caller's arguments, with the session of the shared client.

    The shared client knows only the result of a search, which ``refresh()`` must repeat.
    """
    if isinstance(search["servers"], TypedServers) and not search["servers"].is_alone:
        search["servers"] = None  # the dialog saves them once they have served
    if isinstance(search["ini"], str | os.PathLike):
        search["ini"] = os.path.join(folder, search["ini"])  # noqa: PTH118
    return shared._with_search(search)  # noqa: SLF001 - the same package


def _share(name: object, new_client: Callable[[], Kind]) -> Kind:
    client: Kind | None = _default_clients.get(name)
    if client is None or client.is_closed:
        client = _default_clients[name] = new_client()
    return client


def _get_working_directory() -> str:
    try:
        return os.getcwd()  # noqa: PTH109
    except OSError:  # it was deleted
        return ""

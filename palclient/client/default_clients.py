"""The clients behind ``palclient.checkout`` and its siblings, one for each configuration."""

from __future__ import annotations

import os
from collections.abc import Callable, Collection
from typing import TYPE_CHECKING, Any, TypeVar

from palclient.client.client_base import BaseClient
from palclient.models import ServerName
from palclient.runtime.process_exit import Mutex

if TYPE_CHECKING:
    from palclient.config import Config


Kind = TypeVar("Kind", bound="BaseClient[Any]")


_default_mutex = Mutex()
# The clients by class, canonical SERVERNAME, and what they trust.
_default_clients: dict[object, Any] = {}
# The configurations by arguments and environment, each used until its file changes.
_default_configs: dict[object, Config] = {}


def get_default(
    kind: Callable[..., Kind],
    *,
    servers: str | ServerName | None = None,
    ini: str | os.PathLike[str] | None = None,
    publisher_keys: Collection[str] = (),
) -> Kind:
    """Return the client of this class that the process shares for this configuration.

    The INI file is read again when its time or size has changed. Raises ConfigError.
    """
    from palclient.config import VARIABLES, find_servername

    key = (str(servers), str(ini), *map(os.environ.get, VARIABLES))
    with _default_mutex.lock:
        config = _default_configs.get(key)
        if config is None or config.is_outdated():
            config = _default_configs[key] = find_servername(servers=servers, ini=ini)
        tls, keys = config.tls.argument, tuple(publisher_keys)
        name = (kind, str(config.servername), tls, keys)
        client: Kind | None = _default_clients.get(name)
        if client is None or client.is_closed:
            client = kind(config.servername, tls=tls, publisher_keys=keys)
            _default_clients[name] = client
        return client

"""What the license dialog does on other threads. All of it may block, except the constructor."""

from __future__ import annotations

import inspect
import os
import sys
from collections import deque
from collections.abc import Iterable, Mapping
from contextlib import suppress
from datetime import datetime
from pathlib import Path
from typing import Any

from palclient import __version__
from palclient._api import checkout
from palclient.client.arguments import (
    Defaults,
    check_arguments,
    check_keys,
    check_license_file,
    check_listener,
    describe_process,
)
from palclient.client.client import default_client
from palclient.client.lease import Lease
from palclient.config import TypedServers, check_search, find_servername
from palclient.core.retry import RetryPolicy
from palclient.errors import CheckoutDenied, ConfigError, PalError
from palclient.events import Event, Waiting
from palclient.formats.access_key import ACCESS_KEY_VARIABLE, hide_access_key, parse_access_key
from palclient.models import SeatHolder, ServerName
from palclient.text.excerpt import printable
from palclient.values import Value

# The arguments of ``checkout`` that choose its client, and those that make its request.
_OF_CLIENT = ("servers", "ini", "app", "ini_names", "publisher_keys", "access_key", "license_file")
_OF_REQUEST = ("feature", "version", "count", "timeout", "wait", "reacquire", "offline", "ttl")


class Surroundings(Value):
    """What the dialog tells of this computer.

    ``servers`` is the SERVERNAME in force and ``source`` its place; both are empty if there is
    none. ``can_save``: a server that the user types will also count at the next start.
    """

    servers: str = ""
    source: str = ""
    can_save: bool = True
    computer_id: str = ""


class Work:
    """The arguments of one ``acquire``, and the calls that are made with them.

    Raises TypeError and ConfigError for mistakes of the programmer, which no user could repair.
    """

    def __init__(self, feature: str, arguments: Mapping[str, Any]) -> None:
        given = {"offline": "prefer", "wait": None, **arguments}
        bound = inspect.signature(checkout).bind(feature, **given)
        bound.apply_defaults()
        self._arguments = every = bound.arguments
        self._holder = describe_process()
        defaults = Defaults(timeout_s=0.0, retry=RetryPolicy(), holder=None, reacquire="auto")
        checked = check_arguments(
            defaults, self._holder, **{key: every[key] for key in _OF_REQUEST}
        )
        self._keys = check_keys(every["publisher_keys"])
        parse_access_key(every["access_key"])
        check_listener(every["on_event"])
        self._app, self._names = check_search(every["app"], every["ini_names"])
        # Each attempt reads them again, which an iterator would not allow.
        every.update(publisher_keys=[key.hex() for key in self._keys], ini_names=self._names)
        if not isinstance(every["servers"], str | ServerName | None):
            raise ConfigError(f"servers must be a str, not {type(every['servers']).__name__}.")
        self.feature = feature
        self.wait_s = checked.limits.wait_s
        self.license_file = check_license_file(every["license_file"], self._keys)
        # The latest place in the queue, from the thread of the events.
        self.places: deque[Waiting] = deque(maxlen=1)
        # Why the typed server, which works, was not saved.
        self.save_error: ConfigError | None = None

    def check_out(self, typed: ServerName | None, wait_s: float) -> Lease:
        """Check out, from ``typed`` if it is given; save that once it has proved to be right."""
        own = {"wait": wait_s, "on_event": self._hear}
        try:
            lease = checkout(**(self._choose_servers(typed) | own))
        except CheckoutDenied as error:
            # A server that does not know the feature is probably that of another product.
            if error.reason != "feature-unknown":
                self._save(typed)
            raise
        if not lease.is_borrowed and not lease.is_local:
            self._save(typed)
        return lease

    def list_holders(self, typed: ServerName | None) -> tuple[SeatHolder, ...]:
        """Return who has seats of the feature, the earliest first. Raises PalError."""
        every = self._choose_servers(typed)
        client = default_client(**{key: every[key] for key in _OF_CLIENT})
        pools = [pool for pool in client.usage() if pool.feature == self.feature]
        holders = [each for pool in pools for each in (*pool.holders, *pool.lingering)]
        return tuple(sorted(holders, key=lambda each: each.since))

    def install_license(self, chosen: str) -> None:
        """Check a file, and copy it to ``license_file``. Raises PalError."""
        from palclient.client.install import install_for

        assert self.license_file is not None
        version = self._arguments["version"]
        install_for(Path(chosen), self.license_file, self._keys, self.feature, version)

    def look_around(self) -> Surroundings:
        """Read the configuration and the ID of this computer."""
        from palclient.licenses.computer import computer_id
        from palclient.user_settings import find_user_file

        servers, source, can_save = "", "", False
        with suppress(ConfigError):
            places = {key: self._arguments[key] for key in ("servers", "ini", "app", "ini_names")}
            config = find_servername(**places)
            servers, source = str(config.servername), config.source
        with suppress(ConfigError):
            can_save = self._is_searched and bool(find_user_file(self._app, self._names))
        return Surroundings(
            servers=servers,
            source=source,
            can_save=can_save,
            computer_id=computer_id(),
        )

    def describe(
        self, errors: Iterable[PalError | None], typed: ServerName | None, seen: Surroundings
    ) -> str:
        """Return the details for support, in English and without the access key. Does not block."""
        holder = self._holder
        facts = {
            "Time": datetime.now().astimezone().isoformat(" ", "seconds"),
            "Program": f"{holder.app}, with palclient {__version__} on {sys.platform}",
            "User": f"{holder.user} on {holder.host}",
            "Computer ID": seen.computer_id,
            "Feature": f"{self.feature}, version {self._arguments['version']}",
            "Servers": f"{typed} (typed)" if typed else seen.servers,
            "Set by": "" if typed else seen.source,
        }
        lines = [f"{name}: {value}" for name, value in facts.items() if value]
        problems = [f"{type(error).__name__}: {error}" for error in errors if error is not None]
        lines += problems or ["No answer has come yet."]
        return printable(self.hide_keys("\n".join(lines)), keep="\n")

    def hide_keys(self, text: str) -> str:
        """Remove access keys: one that was pasted into SERVERNAME is quoted by the error."""
        for key in (self._arguments["access_key"], os.environ.get(ACCESS_KEY_VARIABLE)):
            if isinstance(key, str) and key.strip():
                text = text.replace(key.strip(), "***")
        return hide_access_key(text)

    @property
    def _is_searched(self) -> bool:
        return self._arguments["servers"] is None and self._arguments["ini"] is None

    def _choose_servers(self, typed: ServerName | None) -> dict[str, Any]:
        if typed is None:
            return dict(self._arguments)
        has_file = self._arguments["servers"] is None
        return self._arguments | {"servers": TypedServers(servername=typed) if has_file else typed}

    def _save(self, typed: ServerName | None) -> None:
        if typed is None or not self._is_searched:
            return
        from palclient.user_settings import save_servername

        self.save_error = None
        try:
            save_servername(typed, app=self._app, ini_names=self._names)
        except ConfigError as error:
            # Of a source that outranks the file, the form has told the user.
            self.save_error = None if error.reason == "outranked" else error

    def _hear(self, event: Event) -> None:
        if isinstance(event, Waiting):
            self.places.append(event)
        if (listener := self._arguments["on_event"]) is not None:
            listener(event)

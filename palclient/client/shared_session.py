"""The sessions that a client shares with the clients that ``with_options`` returns."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from copy import copy
from typing import Any

from palclient.client.arguments import make_closed_error
from palclient.client.family import Family
from palclient.client.session import Session, open_session
from palclient.client.settings import Settings
from palclient.config import Config, TypedServers
from palclient.errors import ConfigError
from palclient.runtime import process_exit


class SharedSession:
    """Reads the configuration on first use, and again in a forked child.

    Attributes:
        search: The arguments of ``find_servername``.
        found: The latest result of that search, if the client's owner does the search itself.
        typed: The servers that the user has typed, if ``found`` has those.
    """

    def __init__(
        self, search: Mapping[str, Any], new_family: Callable[[], Family[Session]]
    ) -> None:
        self.search = search
        self.found: Config | None = None
        self.typed: TypedServers | None = None
        self.is_closed = False
        self._new_family = new_family
        self._mutex = process_exit.Mutex()
        self._family: Family[Session] | None = None
        self._applied: Config | None = None
        self._waiting: list[Callable[[Session], None]] = []

    def open(self, *, needs_servers: bool = True) -> Session:
        """Return the session for new checkouts. Raises ConfigError and ClientClosed.

        A caller that needs no servers gets a session even if there is no configuration.
        """
        with self._mutex.lock:
            if self.is_closed:
                raise make_closed_error()
            session = self._get_current()
            if session is None or session.config_error or self._applied is not self.found:
                family = self._new_family() if session is None else session.family
                session = family.current = self._configure(family, needs_servers=needs_servers)
                self._family = family
                self._announce(session)
            return session

    def _get_current(self) -> Session | None:
        session = None if self._family is None else self._family.current
        return None if session is None or session.is_foreign else session

    def _configure(self, family: Family[Session], *, needs_servers: bool) -> Session:
        settings, found = Settings(self.search, family), self.found
        try:
            route = settings.read_first(found, self.typed)
        except ConfigError as error:
            if needs_servers:
                raise
            unset = next((each for each in family.sessions if each.config_error), None)
            unset = unset or Session(family, family.new_unset_route(), settings)
            unset.config_error = copy(error)
            return unset
        self._applied = found
        return open_session(family, route, settings)

    def list_sessions(self) -> list[Session]:
        """Return the sessions that are open in this process; opens none."""
        session = self._get_current()
        return [] if session is None else list(session.family.sessions)

    def when_open(self, call: Callable[[Session], None]) -> None:
        """Pass the session to ``call``: now, or on the thread that opens it. Does not block."""
        # Appended first: a concurrent ``open`` finds the call, or its session is seen here.
        self._waiting.append(call)
        if (session := self._get_current()) is not None:
            self._announce(session)

    def _announce(self, session: Session) -> None:
        with suppress(IndexError):
            while self._waiting:
                self._waiting.pop()(session)

    def close(self) -> Session | None:
        """Open no more sessions. Returns the session that closes them all, or None."""
        with self._mutex.lock:
            self.is_closed = True
            family, self._family = self._family, None
            return None if family is None else family.current

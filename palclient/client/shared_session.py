"""Read the settings and open a session at a client's first use, and again after a fork."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any

from palclient import logs
from palclient.client.arguments import describe_process, make_closed_error
from palclient.client.family import Family
from palclient.client.route import Connector
from palclient.client.session import Session, open_session
from palclient.client.settings import Settings
from palclient.config import Config, TypedServers
from palclient.errors import ConfigError
from palclient.models import Holder
from palclient.runtime import process_exit


class FamilySlot:
    """A mutable reference to the `Family` that one or more clients share.

    A forked child cannot use its parent's sessions, so it stores a new family here.
    """

    def __init__(self, new_family: Callable[[], Family[Session]]) -> None:
        self.new_family = new_family
        self.mutex = process_exit.Mutex()
        self.family: Family[Session] | None = None
        self.is_closed = False


class SharedSession:
    """Opens a client's session on first use. Clients made by ``with_options`` share this object.

    Attributes:
        found: For a client that ``palclient.checkout`` has created, the configuration that was read
            for it beforehand. None for other clients.
        typed: The servers that the user has typed into the dialog, if ``found`` was made from them.
        settings: The client's `Settings`; set by `open`.
        holder: The user, host and process to name in checkouts; set by `open`.
    """

    settings: Settings
    holder: Holder
    _family: Family[Session]

    def __init__(self, search: Mapping[str, Any], connector: Connector, slot: FamilySlot) -> None:
        self.slot = slot
        self.found: Config | None = None
        self.typed: TypedServers | None = None
        self._search = search
        self._connector = connector
        self._session: Session | None = None
        self._applied: Config | None = None
        self._waiting: list[Callable[[Session], None]] = []

    def open(self, *, needs_servers: bool = True) -> Session:
        """Return the session on which the client begins new operations; open it on first use.

        Raises ClientClosed if the client is closed. If the configuration is missing or invalid,
        this raises ConfigError, unless ``needs_servers`` is False. It then returns a session that
        has no servers, for leases on a local license or trial.
        """
        with self.slot.mutex.lock:
            if self.slot.is_closed:
                raise make_closed_error()
            session = self._session
            if session is None or session.is_foreign:
                self._begin_in_this_process()
            elif self._is_in_force(session):
                return session
            session = self._session = self._configure(needs_servers=needs_servers)
            self._announce(session)
            return session

    def _is_in_force(self, session: Session) -> bool:
        is_current = session.route is self.settings.current and self._applied is self.found
        return is_current and not session.is_retired

    def _begin_in_this_process(self) -> None:
        family = self.slot.family
        if family is None or family.pid != os.getpid():
            family = self.slot.family = self.slot.new_family()
        self._family = family
        logs.show_if_asked()
        self.settings = Settings(self._search, self._connector, family)
        self.settings.is_default = self.found is not None
        self.holder = describe_process()

    def _configure(self, *, needs_servers: bool) -> Session:
        settings, found = self.settings, self.found
        if settings.current is None or self._applied is not found:
            try:
                settings.current = settings.read_first(found, self.typed)
            except ConfigError:
                if needs_servers:
                    raise
                return open_session(self._family, self._family.unset_route)
            self._applied = found
        return open_session(self._family, settings.current)

    def list_sessions(self) -> list[Session]:
        """Return the client's sessions that are open in this process, without opening a new one."""
        family = self.slot.family
        return [each for each in (family.sessions if family else ()) if not each.is_foreign]

    def when_open(self, call: Callable[[Session], None]) -> None:
        """Call the function ``call`` with the client's session, as soon as the client has one."""
        # Appended first: a concurrent ``open`` finds the call, or its session is seen here.
        self._waiting.append(call)
        if sessions := self.list_sessions():
            self._announce(sessions[-1])

    def _announce(self, session: Session) -> None:
        with suppress(IndexError):
            while self._waiting:
                self._waiting.pop()(session)

    def close(self) -> Session | None:
        """Mark the client as closed, and return one of its open sessions, or None if it has none.

        The caller must close the returned session. Doing so closes all the client's sessions.
        """
        with self.slot.mutex.lock:
            sessions = self.list_sessions()
            self.slot.is_closed, self.slot.family = True, None
        return self._session if self._session in sessions else next(iter(sessions), None)

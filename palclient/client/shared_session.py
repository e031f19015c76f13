"""The session that a client shares with the clients that ``with_options`` returns."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from copy import copy

from palclient.client.arguments import make_closed_error
from palclient.client.session import Session
from palclient.errors import ConfigError
from palclient.runtime import process_exit


class SharedSession:
    """Calls ``new_session`` on first use, and again in a forked child.

    ``configure`` is given a session without a configuration, and returns one with it.
    """

    __slots__ = ("_configure", "_mutex", "_new_session", "_session", "_waiting", "is_closed")

    def __init__(
        self,
        new_session: Callable[[], Session],
        configure: Callable[[Session], Session] | None = None,
    ) -> None:
        self._configure = configure
        self._new_session = new_session
        self._mutex = process_exit.Mutex()
        self._session: Session | None = None
        self._waiting: list[Callable[[Session], None]] = []
        self.is_closed = False

    def open(self, unconfigured: Callable[[], Session] | None = None) -> Session:
        """Return the session. Raises ConfigError and ClientClosed.

        A caller that needs no server passes what creates a session without a configuration.
        """
        with self._mutex.lock:
            if self.is_closed:
                raise make_closed_error()
            if self._session is not None and not self._session.is_foreign:
                if self._session.config_error and self._configure is not None:
                    self._session = self._try_again(self._session, self._configure)
            else:
                try:
                    self._session = self._new_session()
                except ConfigError as error:
                    if unconfigured is None:
                        raise
                    self._session = unconfigured()
                    self._session.config_error = copy(error)
                self._announce(self._session)
            if self._session.config_error and unconfigured is None:
                raise copy(self._session.config_error)
            return self._session

    @staticmethod
    def _try_again(session: Session, configure: Callable[[Session], Session]) -> Session:
        """Return a session with a configuration, if the user has made one by now."""
        try:
            return configure(session)
        except ConfigError as error:
            session.config_error = copy(error)
            return session

    def list_sessions(self) -> list[Session]:
        """Return the sessions that are open in this process; opens none."""
        session = self._session
        return [] if session is None or session.is_foreign else list(session.family)

    def when_open(self, call: Callable[[Session], None]) -> None:
        """Pass the session to ``call``: now, or on the thread that opens it. Does not block."""
        # Appended first: a concurrent ``open`` finds the call, or its session is seen here.
        self._waiting.append(call)
        session = self._session
        if session is not None and not session.is_foreign:
            self._announce(session)

    def _announce(self, session: Session) -> None:
        with suppress(IndexError):
            while self._waiting:
                self._waiting.pop()(session)

    def close(self) -> Session | None:
        """Open no more sessions. Returns the session to close, or None."""
        with self._mutex.lock:
            self.is_closed = True
            session, self._session = self._session, None
            return session

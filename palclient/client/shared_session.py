"""The session that a client shares with the clients that ``with_options`` returns."""

from __future__ import annotations

from collections.abc import Callable

from palclient.client.arguments import make_closed_error
from palclient.client.session import Session
from palclient.runtime import process_exit


class SharedSession:
    """Calls ``new_session`` on first use, and again in a forked child."""

    __slots__ = ("_mutex", "_new_session", "_session", "is_closed")

    def __init__(self, new_session: Callable[[], Session]) -> None:
        self._new_session = new_session
        self._mutex = process_exit.Mutex()
        self._session: Session | None = None
        self.is_closed = False

    def open(self) -> Session:
        """Return the session. Raises ConfigError and ClientClosed."""
        with self._mutex.lock:
            if self.is_closed:
                raise make_closed_error()
            if self._session is None or self._session.is_foreign:
                self._session = self._new_session()
            return self._session

    def close(self) -> Session | None:
        """Open no more sessions. Returns the session to close, or None."""
        with self._mutex.lock:
            self.is_closed = True
            session, self._session = self._session, None
            return session

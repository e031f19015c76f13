"""Load the configuration and open a session on a client's first use, and again after a fork."""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple

from palclient.client.arguments import DEFAULT_TIMEOUT_S, get_process_holder, make_closed_error
from palclient.client.connection.config_loader import LOAD_BLOCK_S, ConfigLoader
from palclient.client.connection.route import LicenseServerRoute
from palclient.client.sessions.pool import SessionPool
from palclient.client.sessions.session import ClusterSession
from palclient.core.flow import Flow
from palclient.errors import ConfigError
from palclient.messages import logs
from palclient.models import Holder
from palclient.runtime import process_exit
from palclient.runtime.blocking_runner import run


class PoolRef:
    """A mutable reference to the `SessionPool` that one or more clients share.

    A forked child cannot use its parent's sessions, so it stores a new pool here.
    """

    def __init__(self, create_pool: Callable[[], SessionPool]) -> None:
        self.create_pool = create_pool
        self.mutex = process_exit.ForkSafeLock()
        self.pool: SessionPool | None = None
        self.is_closed = False


class OpenedSession(NamedTuple):
    """The session and configuration for a call, and what remains of the call's timeout."""

    session: ClusterSession
    config_loader: ConfigLoader
    timeout_s: float


class PendingSession(NamedTuple):
    """A flow that waits for the configuration to load, and the transport to run it with."""

    flow: Flow[OpenedSession]
    transport: LicenseServerRoute


class SessionProvider:
    """Opens a client's session on first use. Shared by clients created with ``with_options``.

    Attributes:
        config_loader: The client's `ConfigLoader`. A fork or an emptied SERVERNAME replaces it.
        holder: The user, host and process to report in checkouts. Set on first use.
    """

    holder: Holder

    def __init__(self, config_loader: ConfigLoader, pool_ref: PoolRef) -> None:
        self.pool_ref = pool_ref
        self.config_loader = config_loader
        self._pool: SessionPool | None = None
        self._session: ClusterSession | None = None
        self._open_callbacks: list[Callable[[ClusterSession], None]] = []

    def open(self, *, needs_servers: bool = True) -> ClusterSession:
        """Return the session for new operations, blocking if necessary. See `begin_open`."""
        return self.open_within(DEFAULT_TIMEOUT_S, needs_servers=needs_servers).session

    def open_within(self, timeout_s: float, *, needs_servers: bool = True) -> OpenedSession:
        """Like `begin_open`, but block until the configuration is loaded."""
        result = self.begin_open(timeout_s, LOAD_BLOCK_S, needs_servers=needs_servers)
        return result if isinstance(result, OpenedSession) else run(*result)

    def begin_open(
        self, timeout_s: float, block_s: float = 0.0, *, needs_servers: bool = True
    ) -> OpenedSession | PendingSession:
        """Return an open session, or a pending one if the configuration is still loading.

        Args:
            timeout_s: The call's timeout, which includes loading the configuration.
            block_s: How long to block on the configuration before returning a pending session.
            needs_servers: If False, an unusable configuration yields a session without servers,
                which is enough for a node-locked license or trial.

        Raises:
            ClientClosed: The client is closed.
            ConfigError: The configuration is missing or invalid, or reading it timed out.
        """
        session = self._session
        loader = self.config_loader
        # Fast path: reuse the cached session while it is usable and its configuration is current.
        if (
            session is not None
            and session.route is loader.active_route
            and not (self.pool_ref.is_closed or session.is_retired or session.is_inherited)
            and (not loader.is_default or loader.is_unchanged(block_s))
        ):
            return OpenedSession(session, loader, timeout_s)
        pool = self._get_pool()
        loader = self.config_loader  # `_get_pool` replaces it on first use, and after a fork.
        if loader.active_route is None or loader.is_default:
            load_flow = loader.load(timeout_s, block_s, lambda: self.pool_ref.is_closed)
            if load_flow is not None:  # The load has not finished yet.
                open_flow = self._open_after_load(load_flow, needs_servers=needs_servers)
                return PendingSession(open_flow, pool.routes.unset_route)
        return self._open_session(timeout_s, needs_servers=needs_servers)

    def _get_pool(self) -> SessionPool:
        """Return the pool, creating it on first use or after a fork. Raises ClientClosed."""
        with self.pool_ref.mutex.lock:
            if self.pool_ref.is_closed:
                raise make_closed_error()
            pool = self.pool_ref.pool
            if pool is None or pool.pid != os.getpid():
                pool = self.pool_ref.create_pool()
                self.pool_ref.pool = pool
            if pool is not self._pool:
                # The pool is new to this client, so initialize the per-process state.
                logs.configure_from_environment()
                self.config_loader = self.config_loader.copy_for_process(pool.routes)
                self.holder = get_process_holder()
                self._pool = pool
            return pool

    def _open_after_load(
        self, load_flow: Flow[float], *, needs_servers: bool
    ) -> Flow[OpenedSession]:
        remaining_s = yield from load_flow
        return self._open_session(remaining_s, needs_servers=needs_servers)

    def _open_session(self, timeout_s: float, *, needs_servers: bool) -> OpenedSession:
        """Apply the loaded configuration, and open the session for the servers that it lists."""
        pool = self._get_pool()
        loader = self.config_loader
        route = loader.active_route  # Read only once, because another thread may be setting it.
        if route is None or loader.is_default:
            if replacement := loader.copy_if_emptied():
                loader = replacement
                self.config_loader = replacement
            try:
                route = loader.apply()
                loader.active_route = route
            except ConfigError as error:
                # A node-locked license or trial still works in a session without servers.
                loader = loader.without_servers(error)
                route = None
                if needs_servers:
                    raise
        with self.pool_ref.mutex.lock:
            # Check under the lock, so that `close` cannot miss the new session.
            if self.pool_ref.is_closed:
                raise make_closed_error()
            # ``unset_route`` is a placeholder for a client with no servers configured.
            session = pool.open_session(route or pool.routes.unset_route)
            self._session = session
            self._run_open_callbacks(session)
        return OpenedSession(session, loader, timeout_s)

    def list_sessions(self) -> list[ClusterSession]:
        """Return the client's open sessions in this process, without opening a new one."""
        pool = self.pool_ref.pool
        if pool is None:
            return []
        return [session for session in pool.sessions if not session.is_inherited]

    def call_when_open(self, callback: Callable[[ClusterSession], None]) -> None:
        """Call ``callback`` with the client's session as soon as there is one."""
        # Append first: either a concurrent `open` finds the callback, or we find its session.
        self._open_callbacks.append(callback)
        if sessions := self.list_sessions():
            self._run_open_callbacks(sessions[-1])

    def _run_open_callbacks(self, session: ClusterSession) -> None:
        with suppress(IndexError):  # Another thread may pop the last callback.
            while self._open_callbacks:
                self._open_callbacks.pop()(session)

    def close(self) -> ClusterSession | None:
        """Mark the client as closed, and return one of its open sessions, if it has any.

        The caller must close that session, which closes all the others too.
        """
        with self.pool_ref.mutex.lock:
            sessions = self.list_sessions()
            self.pool_ref.is_closed = True
            self.pool_ref.pool = None
        # Prefer the session that this client used last.
        if self._session in sessions:
            return self._session
        return sessions[0] if sessions else None

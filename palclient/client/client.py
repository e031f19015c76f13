"""``Client`` and ``Lease``, the blocking interface.

The decisions are in ``core``; this module runs its flows on the thread of the caller.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Collection, Iterator
from functools import partial
from typing import TYPE_CHECKING, Any, Self, TypeVar

from palclient.client.arguments import (
    check_arguments,
    check_borrow_time,
    check_listener,
    check_timeout,
)
from palclient.client.client_base import STATUS_S, BaseClient
from palclient.client.session import CHECKIN_S, Session
from palclient.core.lease_states import Phase
from palclient.core.lease_table import UNCONFIRMED, LeaseRecord
from palclient.errors import LeaseForked, LeaseLost
from palclient.events import Listener
from palclient.models import Endpoint, FeatureUsage, Grant, LeaseState, ServerName, TriadStatus
from palclient.runtime.process_exit import Mutex
from palclient.runtime.thread_loop import LONG_SLICE_S
from palclient.runtime.threads import run
from palclient.transport import AnyTransport, Transport, monotonic

if TYPE_CHECKING:
    from datetime import datetime

    from palclient.config import Config
    from palclient.models import BorrowedSeat
    from palclient.transport.httpx_adapter import BlockingClient, BlockingTransport
    from palclient.transport.tls import Trust


Kind = TypeVar("Kind", bound="BaseClient[Any]")


class Client(BaseClient["BlockingTransport | BlockingClient"]):
    """A client of one triad or one server, which checks out leases and renews them.

    Thread-safe. The constructor does no I/O; it raises ConfigError for invalid arguments. The
    configuration is read on first use.

    Args:
        servers: SERVERNAME as a text or a value. Without it and ``ini``, the default places are
            searched (I4).
        ini: The path of an INI file that sets SERVERNAME.
        app: The application whose configuration directories are searched.
        ini_names: The file names to search for.
        timeout: The default for ``checkout`` and ``usage``, in seconds.
        retry: The intervals and limits of repeated requests.
        holder: How the usage report of the server shows this process.
        reacquire: ``"auto"`` reacquires a lost seat, ``"never"`` does not.
        on_event: Called with every event of the client, in order, on a separate thread.
        transport: An ``httpx.BaseTransport``, such as an ``httpx.MockTransport`` in tests, or an
            ``httpx.Client``, to send the requests instead of palclient's own transport. Those of
            httpx2 are accepted as well.
        orphans: What the workers of a process pool do with their seats when their parent has been
            killed: ``"return"`` them, or ``"keep"`` them, for a worker that makes itself a daemon.
        tls: True requires TLS with a certificate that the system trusts; or the path of a file with
            trusted certificates, or an ``ssl.SSLContext``. Without it the configuration decides.
    """

    def _transport_for(
        self, injected: BlockingTransport | BlockingClient | None
    ) -> Callable[[Trust | None], AnyTransport]:
        if injected is None:
            return lambda trust: Transport(trust=trust)
        from palclient.transport.httpx_adapter import HttpxTransport, check_transport

        return partial(HttpxTransport, check_transport(injected))

    def checkout(
        self,
        feature: str,
        *,
        version: str = "0",
        count: int = 1,
        timeout: float | None = None,
        wait: float | None = 0.0,
        reacquire: str | None = None,
        on_event: Listener | None = None,
        offline: str = "auto",
        ttl: float | None = None,
    ) -> Lease:
        """Check out ``count`` seats and renew them until the lease is returned.

        See ``palclient.checkout`` for arguments and exceptions.
        """
        session, defaults = self._shared.open(), self._defaults
        arguments = check_arguments(
            defaults,
            session.holder,
            feature=feature,
            version=version,
            count=count,
            timeout=timeout,
            wait=wait,
            reacquire=reacquire,
            offline=offline,
            ttl=ttl,
        )
        listener = check_listener(on_event) or defaults.listener
        return run(
            session.checkout_flow(arguments, defaults.retry, listener, partial(Lease, session)),
            session.transport,
            session.runs,
        )

    def status(self, *, timeout: float = STATUS_S) -> TriadStatus:
        """Return the state of every node.

        Blocks for at most ``timeout`` seconds. A node that does not answer is ``unreachable``.
        """
        timeout_s = check_timeout(timeout)
        session = self._shared.open()
        return run(session.status_flow(timeout_s), session.transport, session.runs)

    def usage(self, *, timeout: float | None = None) -> tuple[FeatureUsage, ...]:
        """Return the usage report of the master.

        Blocks for at most ``timeout`` seconds; raises TriadUnavailable if no master answers in
        time.
        """
        timeout_s = self._defaults.limit_s(timeout)
        session = self._shared.open()
        flow = session.usage_flow(self._defaults.retry, timeout_s)
        return run(flow, session.transport, session.runs)

    def borrow(
        self,
        feature: str,
        *,
        for_s: float,
        version: str = "0",
        count: int = 1,
        timeout: float | None = None,
    ) -> BorrowedSeat:
        """Borrow seats for ``for_s`` seconds, to be used on this computer without a server.

        The servers may grant a shorter time. Blocks as ``checkout`` does, and raises the same;
        ConfigError if the seats cannot be written to a file.
        """
        session, defaults = self._shared.open(), self._defaults
        arguments = check_arguments(
            defaults, session.holder, feature=feature, version=version, count=count, timeout=timeout
        )
        flow = session.borrow_flow(arguments, defaults.retry, check_borrow_time(for_s))
        return run(flow, session.transport, session.runs)

    def borrowed(self) -> tuple[BorrowedSeat, ...]:
        """Return the seats that this user has borrowed on this computer.

        Sends no request, and needs no SERVERNAME. Those that have ended are returned once more, and
        then forgotten.
        """
        return self._borrowed_seats()

    def return_borrowed(
        self, feature: str, *, timeout: float | None = None
    ) -> tuple[BorrowedSeat, ...]:
        """Return the borrowed seats of a feature before they end.

        Blocks for at most ``timeout`` seconds. Raises ConfigError if there is none or a program
        uses it, TriadUnavailable if no master answers: then the seats stay borrowed.
        """
        timeout_s = self._defaults.limit_s(timeout)
        session = self._shared.open()
        flow = session.return_borrowed_flow(feature, self._defaults.retry, timeout_s)
        return run(flow, session.transport, session.runs)

    def close(self, *, timeout: float = CHECKIN_S) -> None:
        """Return all seats and stop.

        Blocks for ``timeout`` seconds at most; remaining returns continue on a thread, for 2 s in
        total. Calls in progress on other threads raise ClientClosed within 50 ms, as does every
        later call.
        """
        timeout_s = check_timeout(timeout)
        session, until = self._shared.close(), monotonic() + timeout_s
        if session is not None:
            run(session.close_flow(timeout_s, is_followed=True), session.transport)
            session.close_later()
            session.renewal_thread.join(until - monotonic())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        self.close()


class BaseLease:
    """Checked-out seats. No method of this class sends a request or blocks."""

    __slots__ = ("__weakref__", "_record", "_session")

    def __init__(self, session: Session, record: LeaseRecord) -> None:
        self._session = session
        self._record = record

    @property
    def id(self) -> str:
        """The id of the checkout, a UUID that no failover changes."""
        return self._record.grant.id

    @property
    def grant(self) -> Grant:
        """The latest grant of the master; ``grant.seq`` is the fencing token."""
        return self._record.grant

    @property
    def feature(self) -> str:
        """The name of the feature."""
        return self._record.grant.feature

    @property
    def version(self) -> str:
        """The version that was granted."""
        return self._record.grant.version

    @property
    def count(self) -> int:
        """The number of seats."""
        return self._record.grant.count

    @property
    def valid(self) -> bool:
        """Whether the seats are held now; never True after the time that a master confirmed."""
        return not self._session.is_foreign and self._record.is_valid(monotonic())

    @property
    def state(self) -> LeaseState:
        """HELD, SUSPECT (valid but unconfirmed), LOST, RETURNED, or FOREIGN in a forked child."""
        return LeaseState.FOREIGN if self._session.is_foreign else self._record.state(monotonic())

    @property
    def master(self) -> Endpoint | None:
        """The last known master, as written in SERVERNAME, or None."""
        topology = self._session.knowledge.topology
        return None if topology.master is None else topology.nodes[topology.master].endpoint

    @property
    def term(self) -> int:
        """The highest term that this client has seen; every change of master increases it."""
        return self._session.knowledge.topology.term

    @property
    def is_borrowed(self) -> bool:
        """Whether the seats are borrowed, so that no server needs to be reachable."""
        return bool(self._record.grant.borrowed_until)

    @property
    def borrowed_until(self) -> datetime | None:
        """When borrowed seats end; None for others."""
        from datetime import datetime

        until = self._record.grant.borrowed_until
        return datetime.fromisoformat(until) if until else None

    def expires_in(self) -> float:
        """Return the seconds until the lease expires without a renewal; 0 if it is not valid."""
        now = monotonic()
        return self._record.valid_until - now if self.valid else 0.0

    def ensure_held(self) -> None:
        """Raise LeaseLost, or LeaseForked, unless the seats are held. Sends no request."""
        if self.valid:
            return
        feature, ago_s = self.feature, monotonic() - self._record.confirmed_at
        if self._session.is_foreign:
            raise LeaseForked(
                f"{feature}: this lease belongs to the parent process.",
                reason="forked",
                last_confirmed_s_ago=ago_s,
                advice="A forked process owns none of its parent's seats: check out in the child.",
            )
        is_returned = self._record.phase is Phase.RETURNED
        reason = self._record.lost_reason or ("it was returned" if is_returned else UNCONFIRMED)
        message = f"{feature}: the seat is not held: {reason} (last confirmed {ago_s:.1f} s ago)."
        raise LeaseLost(message, reason=reason, last_confirmed_s_ago=ago_s)

    def __repr__(self) -> str:
        name = type(self).__name__
        return f"<{name} {self.feature} x{self.count} {self.state.value} {self.id}>"

    def __reduce__(self) -> str:
        raise TypeError(
            "A lease belongs to one process and cannot be pickled: check out in the other process."
        )

    # Defaults, since the globals of a module may be gone when the interpreter ends.
    def __del__(
        self,
        returned: Phase = Phase.RETURNED,
        is_finalizing: Callable[[], bool] = sys.is_finalizing,
    ) -> None:
        """Return the seats of a lease that was garbage-collected, and warn. Takes no lock."""
        # KeyboardInterrupt in __init__ may leave the attribute unset.
        record = getattr(self, "_record", None)
        if record is None or record.phase is returned or is_finalizing():
            return
        if not self._session.is_foreign:
            self._drop()

    def _drop(self) -> None:
        self._session.drop(self.id)
        import warnings

        warnings.warn(
            f"{self!r} was dropped without checkin(); it is returned now",
            ResourceWarning,
            stacklevel=3,
            source=self,
        )


def stream_usage(client: Client, *, timeout_s: float) -> Iterator[FeatureUsage]:
    """Return the usage report as it arrives, for reports of any size.

    A large pool comes in several parts. Each page may take ``timeout_s`` seconds.
    """
    # Not a method: it is for the command line, and AsyncClient has no such use.
    policy = client._defaults.retry  # noqa: SLF001
    after: int | None = 0
    while after is not None:
        session = client._shared.open()  # noqa: SLF001
        flow = session.usage_page_flow(policy, timeout_s, after)
        page = run(flow, session.transport, session.runs).reply
        yield from page.features
        after = page.next_after


class Lease(BaseLease):
    """Checked-out seats. A context manager that returns them; created by ``checkout``."""

    __slots__ = ()

    def wait_lost(self, timeout: float | None = None) -> bool:
        """Block until the seats are no longer held, and return whether that is so.

        Blocks for at most ``timeout`` seconds; None means no limit.
        """
        until = monotonic() + (float("inf") if timeout is None else check_timeout(timeout))
        with self._session.changing:
            while self.valid and (now := monotonic()) < until:
                left_s = min(until, self._record.valid_until) - now
                self._session.changed.wait(min(max(0.001, left_s), LONG_SLICE_S))
        return not self.valid

    def checkin(self, *, wait: bool = True) -> None:
        """Return the seats. Calling this twice is harmless.

        Blocks for 2 s at most. The renewal thread retries a return that is still unconfirmed. With
        ``wait=False`` that thread sends the return, and this call does not block.
        """
        session = self._session
        if session.is_foreign:
            return
        if not wait:
            session.return_later(self.id)
        else:
            run(session.return_flow(self.id), session.transport)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        self.checkin()


# --- default clients ------------------------------------------------------------------------------

_default_mutex = Mutex()
# The clients by class, canonical SERVERNAME, and what they trust.
_default_clients: dict[object, Any] = {}
# The configurations by arguments and environment, each used until its file changes.
_default_configs: dict[object, Config] = {}


def default_client(
    *,
    servers: str | ServerName | None = None,
    ini: str | os.PathLike[str] | None = None,
    publisher_keys: Collection[str] = (),
) -> Client:
    """Return the client that the process shares for this configuration.

    The INI file is read again when its time or size has changed. Raises ConfigError.
    """
    return get_default(Client, servers=servers, ini=ini, publisher_keys=publisher_keys)


def get_default(
    kind: Callable[..., Kind],
    *,
    servers: str | ServerName | None,
    ini: str | os.PathLike[str] | None,
    publisher_keys: Collection[str],
) -> Kind:
    """Return the default client of this class; see ``default_client``."""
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

"""The common part of ``Client`` and ``AsyncClient``, which sends no requests."""

from __future__ import annotations

import os
import ssl
from collections.abc import Callable, Collection, Iterator, Mapping
from copy import copy
from functools import partial
from pathlib import Path
from typing import Any, Generic, Self, TypeVar

from palclient.client.arguments import (
    DEFAULT_TIMEOUT_S,
    Defaults,
    check_arguments,
    check_keys,
    check_license_file,
    check_listener,
    check_reacquire,
    check_timeout,
    make_closed_error,
)
from palclient.client.choosing import Checkout, SourceFinder
from palclient.client.current_key import CurrentKey
from palclient.client.origin import Sources
from palclient.client.session import Session
from palclient.client.shared_session import SharedSession
from palclient.config import Config, TlsSettings, find_servername
from palclient.core.flow import Flow
from palclient.core.lease_record import LeaseRecord
from palclient.core.retry import RetryPolicy
from palclient.core.signatures import Verifier
from palclient.errors import ConfigError
from palclient.events import Listener
from palclient.formats.access_key import AccessKey, parse_access_key
from palclient.formats.proxy import Proxy
from palclient.formats.proxy_settings import parse_choice
from palclient.formats.servername import parse_servername
from palclient.models import BorrowedSeat, Counters, Holder, ServerName
from palclient.platforms import REFUSAL_S
from palclient.runtime.event_dispatch import AnyDispatcher, EventDispatcher
from palclient.runtime.process_exit import Mutex
from palclient.transport import AnyTransport, Transport
from palclient.transport.keyed import KeyedTransport
from palclient.transport.tls import Trust
from palclient.values import replace

STATUS_S = max(2.0, REFUSAL_S)

# In the place of a configuration that is missing or wrong. No request is sent with it.
_UNSET = Config(servername=parse_servername("1@unset.invalid"), source="", trail=())

Injected = TypeVar("Injected")
NewLease = TypeVar("NewLease")


class SessionMaker:
    """The arguments of a client that its sessions need. It does not keep the client alive."""

    def __init__(
        self,
        *,
        search: Mapping[str, Any],
        tls: bool | str | os.PathLike[str] | ssl.SSLContext | None,
        adapt: Callable[[Trust | None], AnyTransport] | None,
        publisher_keys: tuple[bytes, ...],
        retry: RetryPolicy,
        listener: Listener | None,
        new_dispatcher: Callable[[], AnyDispatcher],
        keeps_orphans: bool,
    ) -> None:
        self.search, self.tls, self._adapt = search, tls, adapt
        self._retry, self._listener, self._new_dispatcher = retry, listener, new_dispatcher
        self._keeps_orphans = keeps_orphans
        self.publisher_keys = publisher_keys
        # Set before the first use, to take the access key from a file that others have read.
        self.followed_key: CurrentKey | None = None
        self._mutex = Mutex()

    def new_session(self) -> Session:
        """Read the configuration, and return a session for it. Raises ConfigError."""
        return self._make_session(find_servername(**self.search), self.search, None)

    def find_session(self, search: Mapping[str, Any], beside: Session) -> Session:
        """Read the configuration; return the session for it in the family of ``beside``.

        Raises ConfigError and ClientClosed.
        """
        config = find_servername(**search)
        with self._mutex.lock:
            if beside.is_closed:
                raise make_closed_error()
            route = self._describe_route(config)
            known = next((each for each in beside.family if each.route == route), None)
            return known or self._make_session(config, search, beside)

    def for_search(self, search: Mapping[str, Any]) -> SessionMaker:
        """Return a maker that takes servers, TLS and access key from the result of this search."""
        other = copy(self)
        other.search, other.tls, other.followed_key = search, None, None
        return other

    def _describe_route(self, config: Config) -> object:
        tls = config.tls.argument if self.tls is None else self.tls
        trusted = Path(tls).absolute() if isinstance(tls, str | os.PathLike) else tls
        return config.servername, trusted, config.proxy.choice, config.access_key

    def _make_session(
        self, config: Config, search: Mapping[str, Any], beside: Session | None
    ) -> Session:
        adapt = self._adapt
        trust = _make_trust(self.tls, config.tls)
        if adapt is not None:
            config = replace(config, ignored=(*config.ignored, *_list_unused(self.tls, config)))
        config.report_ignored()
        sender = _make_transport(trust, config.proxy.choice) if adapt is None else adapt(trust)
        if config.access_key is not None or config.path is not None or self.followed_key:
            key = self.followed_key or CurrentKey(config, partial(find_servername, **search))
            sender = KeyedTransport(sender, key.read)
        session = Session(
            config,
            self._retry,
            self._listener,
            _wrap_signed(sender, _make_verifier(self.publisher_keys)),
            self._new_dispatcher,
            keeps_orphans=self._keeps_orphans,
            beside=beside,
        )
        session.route = self._describe_route(config)
        return session

    def new_local_session(self) -> Session:
        """Return a session for local licenses, which needs no configuration."""
        return Session(_UNSET, self._retry, self._listener, Transport(), self._new_dispatcher)


class BaseClient(Generic[Injected]):
    """The constructor, options and counters of a client.

    ``Injected`` is the type of the transports that can replace that of palclient.
    """

    def __init__(
        self,
        servers: str | ServerName | None = None,
        *,
        ini: str | os.PathLike[str] | None = None,
        app: str | None = None,
        ini_names: tuple[str, ...] | None = None,
        timeout: float = DEFAULT_TIMEOUT_S,
        retry: RetryPolicy = RetryPolicy(),  # noqa: B008  # a frozen value
        holder: Holder | None = None,
        reacquire: str = "auto",
        on_event: Listener | None = None,
        transport: Injected | None = None,
        orphans: str = "return",
        tls: bool | str | os.PathLike[str] | ssl.SSLContext | None = None,
        publisher_keys: Collection[str] = (),
        proxy: str | Proxy | None = None,
        access_key: str | AccessKey | None = None,
        license_file: str | os.PathLike[str] | None = None,
        trial_file: str | os.PathLike[str] | None = None,
    ) -> None:
        self._defaults = Defaults(
            timeout_s=check_timeout(timeout),
            retry=retry,
            holder=holder,
            reacquire=check_reacquire(reacquire),
        )
        listener = check_listener(on_event)
        adapt = None if transport is None else self._adapter_for(transport)
        proxy = None if proxy is None else parse_choice(proxy)
        if adapt is not None and proxy not in (None, "none"):
            raise ConfigError(
                "proxy cannot be combined with transport, which makes its own connections.",
                advice="Give the proxy to the transport: httpx.HTTPTransport(proxy=...).",
            )
        if orphans not in ("return", "keep"):
            raise ConfigError(f'orphans must be "return" or "keep", got {orphans!r}.')

        keys = check_keys(publisher_keys)
        license_file = check_license_file(license_file, keys)
        trial_file = check_license_file(trial_file, keys, "trial_file")
        access_key = parse_access_key(access_key)

        search: dict[str, Any] = {
            "servers": servers,
            "ini": ini,
            "app": app,
            "ini_names": ini_names,
            "proxy": proxy,
            "access_key": access_key,
        }
        self._maker = maker = SessionMaker(
            search=search,
            tls=tls,
            adapt=adapt,
            publisher_keys=keys,
            retry=retry,
            listener=listener,
            new_dispatcher=self._new_dispatcher,
            keeps_orphans=orphans == "keep",
        )
        self._shared = SharedSession(maker.new_session, partial(maker.find_session, search))
        self._sources = Sources(
            license_file=license_file,
            trial_file=trial_file,
            keys=keys,
            search=search,
            find_session=maker.find_session,
        )

    _new_dispatcher: Callable[[], AnyDispatcher] = EventDispatcher

    def _adapter_for(self, injected: Injected) -> Callable[[Trust | None], AnyTransport]:
        """Return a function that adapts the injected transport; None: without TLS.

        Raises ConfigError for an injected transport of a wrong type.
        """
        raise NotImplementedError

    @property
    def config(self) -> Config:
        """The SERVERNAME in force and its source, read on first use; raises ConfigError."""
        return self._shared.open().config

    @property
    def counters(self) -> Counters:
        """The current counts, including those of clients created by ``with_options``."""
        return self._open_locally().counters

    def _open_locally(self) -> Session:
        """Return the session; with a license file, also if there is no configuration."""
        has_file = self._sources.has_files
        return self._shared.open(self._maker.new_local_session if has_file else None)

    def with_options(
        self,
        *,
        timeout: float | None = None,
        retry: RetryPolicy | None = None,
        holder: Holder | None = None,
        reacquire: str | None = None,
        on_event: Listener | None = None,
    ) -> Self:
        """Return a client with other defaults that shares the session of this one.

        Arguments that are None keep their defaults. ``on_event`` is called with the events of the
        leases that the new client checks out. Closing either client closes both. Raises
        ConfigError.
        """
        other = object.__new__(type(self))
        other._shared, other._maker = self._shared, self._maker
        other._sources = self._sources
        other._defaults = self._defaults.changed(
            timeout=timeout, retry=retry, holder=holder, reacquire=reacquire, on_event=on_event
        )
        return other

    def _with_search(self, search: Mapping[str, Any]) -> Self:
        """Return a client with this session, whose leases read the configuration by ``search``."""
        other, maker = self.with_options(), self._maker.for_search(search)
        other._sources = replace(self._sources, search=search, find_session=maker.find_session)  # noqa: SLF001
        return other

    @property
    def is_closed(self) -> bool:
        """Whether the client is closed."""
        return self._shared.is_closed

    def _begin_checkout(
        self,
        kind: Callable[[Session, LeaseRecord], NewLease],
        listener: Listener | None,
        **arguments: Any,
    ) -> tuple[Session, Flow[NewLease]]:
        """Return the flow of a checkout, and the session on whose transport it runs."""
        session, defaults = self._open_locally(), self._defaults
        checked = check_arguments(defaults, session.holder, **arguments)
        origin = SourceFinder(
            self._sources, session, defaults.retry, checked.offline, checked.limits.timeout_s
        )
        return session, Checkout(origin, checked, kind).flow(listener)

    def _borrowed_seats(self) -> tuple[BorrowedSeat, ...]:
        """Return the seats that this user has borrowed; no configuration is read."""
        from palclient.client.loans.use import list_borrowed_seats

        if self.is_closed:
            raise make_closed_error()
        return list_borrowed_seats(_make_verifier(self._maker.publisher_keys))

    def __reduce__(self) -> str:
        raise TypeError(
            "A client belongs to one process and cannot be pickled: make one in the other process,"
            " with the same SERVERNAME."
        )


def _make_trust(
    given: bool | str | os.PathLike[str] | ssl.SSLContext | None,  # noqa: FBT001 - as in the API
    settings: TlsSettings,
) -> Trust | None:
    """Return which certificates to trust: as the argument ``tls`` says, else the configuration."""
    if given is None:
        given = settings.argument
    if given is False:
        return None

    return Trust(given)


def _make_transport(trust: Trust | None, proxy: Proxy | str) -> Transport:
    """Return palclient's own transport. Raises ConfigError if the system's proxy is unusable."""
    if proxy == "none":
        return Transport(trust=trust)
    from palclient.transport.proxies import Proxies, find_system_proxies

    scheme = "http" if trust is None else "https"
    proxies = Proxies(proxy) if isinstance(proxy, Proxy) else find_system_proxies(scheme)
    return Transport(trust=trust, proxies=proxies)


def _list_unused(tls: object, config: Config) -> Iterator[str]:
    """Name the settings that an injected transport does not follow."""
    trusted = config.tls.argument if tls is None else tls
    if not isinstance(trusted, bool):
        what = f"CA file {trusted}" if isinstance(trusted, str | os.PathLike) else "context in tls="
        yield (
            f"The {what} is ignored: transport= decides which certificates to trust. Give it to the"
            " transport (verify=), and pass tls=True."
        )
    if config.proxy.choice != "none":
        yield (
            f"The proxy from {config.proxy.source} is ignored: transport= makes its own"
            ' connections. Give it to the transport, and pass proxy="none".'
        )


def _make_verifier(publisher_keys: tuple[bytes, ...]) -> Verifier | None:
    """Return what checks signed answers; None if unsigned ones count."""
    if not publisher_keys:
        return None
    from palclient.licenses.file.signing import require_cryptography
    from palclient.transport.signed import new_verifier

    require_cryptography()
    return new_verifier(publisher_keys)


def _wrap_signed(transport: AnyTransport, verifier: Verifier | None) -> AnyTransport:
    """Return a transport that accepts signed answers only, if there is a verifier."""
    if verifier is None:
        return transport
    from palclient.transport.signed import SignedTransport

    return SignedTransport(transport, verifier)

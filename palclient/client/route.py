"""One way to license servers: their names, with TLS or without, a proxy, and an access key."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any

from palclient.config import Config
from palclient.core.flow import Call
from palclient.core.signatures import Verifier
from palclient.core.topology import Knowledge
from palclient.formats.proxy import Proxy
from palclient.formats.servername import parse_servername
from palclient.platforms.locks import Nudged
from palclient.transport import AnyExchange, AnyTransport
from palclient.values import replace

if TYPE_CHECKING:  # a program without a server loads no transport
    from palclient.transport.tls import Trust

# In the place of a configuration that is missing or wrong. No request is sent with it.
UNSET = Config(servername=parse_servername("1@unset.invalid"), source="", trail=())


class Route:
    """The transport to the servers of one configuration, and what is known of these servers.

    It is an ``AnyTransport`` itself, which adds the access key. So a key goes only to the servers
    that were configured together with it. The route of `UNSET` has no transport.
    """

    def __init__(
        self,
        config: Config,
        knowledge: Knowledge,
        transport: AnyTransport | None,
        *,
        has_tls: bool = False,
    ) -> None:
        self.config = config
        self.knowledge = knowledge
        self.has_tls = has_tls
        self.verifier: Verifier | None = getattr(transport, "verifier", None)
        # Of an asynchronous transport that an application injected; None otherwise.
        self.aclose = getattr(transport, "aclose", None)
        self._transport = transport

    def take_key(self, found: Config) -> None:
        """Use the access key of a later configuration for the same route, unless it is unusable."""
        if not (found.key_warning and self.config.access_key):
            keys = {"access_key": found.access_key, "key_warning": found.key_warning}
            self.config = replace(self.config, **keys)

    @property
    def last_sent(self) -> object:
        """See ``AnyTransport``."""
        return None if self._transport is None else self._transport.last_sent

    def exchange(self, call: Call, wakeup: Nudged) -> AnyExchange:
        """Create a call; with the key if it is a checkout, a loan or a usage report."""
        assert self._transport is not None
        request, key = call.request, self.config.access_key
        if key is not None and (request.method == "PUT" or request.target.startswith("/v1/usage")):
            call = replace(call, request=replace(request, headers=(*request.headers, key.header)))
        return self._transport.exchange(call, wakeup)

    def drop_connections(self) -> None:
        """See ``AnyTransport``."""
        if self._transport is not None:
            self._transport.drop_connections()

    def forget(self) -> None:
        """See ``AnyTransport``."""
        if self._transport is not None:
            self._transport.forget()

    def close(self) -> None:
        """See ``AnyTransport``."""
        if self._transport is not None:
            self._transport.close()


class Connector:
    """Makes the transports of one client, as its arguments ``tls`` and ``transport`` say."""

    def __init__(
        self,
        tls: object,
        adapt: Callable[[Trust | None], AnyTransport] | None,
        publisher_keys: tuple[bytes, ...],
    ) -> None:
        self._tls = self._given_tls = tls
        self._adapt = adapt
        self._publisher_keys = publisher_keys

    def choose_trusted(self, config: Config) -> object:
        """Return which certificates to trust, as the argument ``tls``; False for plain HTTP."""
        if self._tls is None:
            return _make_absolute(config.tls.argument)
        # Kept, so that a later change of the working directory does not select another file.
        self._tls = _make_absolute(self._tls)
        return self._tls

    def connect(self, config: Config) -> AnyTransport:
        """Return a transport for a configuration. May read certificates; raises ConfigError."""
        # Not when a request first fails: the cause may be that no file descriptor is left.
        import tenacity  # noqa: F401

        from palclient.transport.tls import Trust

        trusted = self.choose_trusted(config)
        trust = None if trusted is False else Trust(trusted)
        adapt = self._adapt
        sender = _make_transport(trust, config.proxy.choice) if adapt is None else adapt(trust)
        if (verifier := make_verifier(self._publisher_keys)) is None:
            return sender
        from palclient.transport.signed import SignedTransport

        return SignedTransport(sender, verifier)

    def list_unused(self, config: Config) -> Iterator[str]:
        """Name the settings that an injected transport does not follow."""
        if self._adapt is None:
            return
        trusted = config.tls.argument if self._given_tls is None else self._given_tls
        if not isinstance(trusted, bool):
            is_path = isinstance(trusted, str | os.PathLike)
            what = f"CA file {trusted}" if is_path else "context in tls="
            yield (
                f"The {what} is ignored: transport= decides which certificates to trust. Give it to"
                " the transport (verify=), and pass tls=True."
            )
        if config.proxy.choice != "none":
            yield (
                f"The proxy from {config.proxy.source} is ignored: transport= makes its own"
                ' connections. Give it to the transport, and pass proxy="none".'
            )


def _make_absolute(trusted: Any) -> object:
    is_path = trusted and isinstance(trusted, str | os.PathLike)
    return str(Path(os.fsdecode(trusted)).absolute()) if is_path else trusted


def _make_transport(trust: Trust | None, proxy: Proxy | str) -> AnyTransport:
    """Return palclient's own transport. Raises ConfigError if the system's proxy is unusable."""
    from palclient.transport.exchange import Transport

    if proxy == "none":
        return Transport(trust=trust)
    from palclient.transport.proxies import Proxies, find_system_proxies

    scheme = "http" if trust is None else "https"
    proxies = Proxies(proxy) if isinstance(proxy, Proxy) else find_system_proxies(scheme)
    return Transport(trust=trust, proxies=proxies)


def make_verifier(publisher_keys: tuple[bytes, ...]) -> Verifier | None:
    """Return what checks signed answers; None if unsigned ones count."""
    if not publisher_keys:
        return None
    from palclient.licenses.file.signing import require_cryptography
    from palclient.transport.signed import new_verifier

    require_cryptography()
    return new_verifier(publisher_keys)

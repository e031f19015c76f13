"""The context in which a request is sent to the master, and its two possible results."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple, Protocol

from palclient.core.failover.retry import RandomSource, RetryPolicy
from palclient.core.failover.topology import TopologyTracker
from palclient.core.flow import FailureKind, RequestSender
from palclient.core.wire.protocol import Reply
from palclient.models import ROLES, Probe


class RouteSettings(Protocol):
    """The settings that identify a route. Equal settings lead to the same servers."""

    @property
    def uses_tls(self) -> bool:
        """Whether connections to the servers are encrypted."""


class Route(RequestSender, Protocol):
    """The way to the servers of one configuration, and what is known about them."""

    tracker: TopologyTracker

    @property
    def key(self) -> RouteSettings:
        """The route's settings, except its access key."""

    @property
    def verifier(self) -> object:
        """What verifies the signatures of responses; None if they are not verified."""

    def drop_connections(self) -> None:
        """Stop reusing the connections that are currently open."""


class RequestRoutingContext(NamedTuple):
    """What a flow needs to send requests: the route, the known master and the retry policy.

    Attributes:
        ttl_s: The TTL of the client's leases, or None if not yet known.
        route: The servers to send the requests to, with their transport and access key.
        get_route: Returns the client's current route to the same servers. It differs from ``route``
            after a configuration change, such as enabling TLS.
        on_no_response: Called repeatedly while no master responds; must not block. It returns True
            if the configuration now lists other servers, which stops the search.
        has_valid_lease: Returns whether a lease from these servers is valid at the given time.
        on_relayed_renewal: Called after a standby has relayed a renewal; must not block.
    """

    tracker: TopologyTracker
    policy: RetryPolicy
    random: RandomSource
    ttl_s: float | None = None
    route: Route | None = None
    get_route: Callable[[], Route] | None = None
    on_no_response: Callable[[], bool] | None = None
    has_valid_lease: Callable[[float], bool] = lambda _now: False
    on_relayed_renewal: Callable[[], None] = lambda: None

    def with_current_route(self) -> RequestRoutingContext:
        """Return a context with the client's current route, or ``self`` if it is unchanged."""
        if self.get_route is None:
            return self
        route = self.get_route()
        return self if route is self.route else self._replace(route=route, tracker=route.tracker)


class MasterUnavailableResult(NamedTuple):
    """The result of a request that no master responded to in time.

    Attributes:
        probes: The failed attempts.
        responding_nodes: How many nodes sent any response.
        master_reported: Whether a response showed that a master exists.
        may_have_acted: Whether a node may have executed the request despite the failure.
        is_feature_missing: Whether most nodes' signed licenses do not include the requested
            feature, and no other node responded.
        server_count: The number of servers in SERVERNAME.
        may_be_rolled_back: Whether a stale master responded and no node is in the current term.
        is_rollback_pending: Whether a majority was seen to follow that master.
    """

    probes: tuple[Probe, ...]
    responding_nodes: int
    master_reported: bool
    may_have_acted: bool
    took_s: float
    now: float
    is_feature_missing: bool = False
    server_count: int = len(ROLES)
    may_be_rolled_back: bool = False
    is_rollback_pending: bool = False

    @property
    def is_only_unsigned(self) -> bool:
        """Whether there were responses, but none with a valid signature and license."""
        return not self.responding_nodes and any(
            probe.outcome == FailureKind.NOT_SIGNED.value for probe in self.probes
        )


class MasterResponse(NamedTuple):
    """The current master's response to a request, which may be a refusal.

    Attributes:
        node: The master's index in SERVERNAME.
        sent_at: When the request was sent.
        now: When the response arrived.
        ids: The checkout IDs sent in a renewal or check-in. A long list may have been truncated.
        may_have_acted: Whether another copy of the request got no response and may still be
            executed.
    """

    reply: Reply
    node: int
    sent_at: float
    now: float
    ids: tuple[str, ...] = ()
    may_have_acted: bool = False

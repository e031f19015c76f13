"""The values that all parts of palclient share, without behavior of their own."""

from __future__ import annotations

from datetime import datetime
from enum import Enum

from palclient.values import Value, field


class Role(Enum):
    """The role of a node in its triad, by the order of the SERVER lines in the license file."""

    PRIMARY = "primary"
    SECONDARY = "secondary"
    TERTIARY = "tertiary"


ROLES = (Role.PRIMARY, Role.SECONDARY, Role.TERTIARY)
# N2, T13: where a server listens that has no port in SERVERNAME or in its SERVER line.
DEFAULT_PORTS = range(27000, 27010)
# How the reason begins for which the lease of an idle user is lost.
IDLE_REASON = "it was idle"


class Endpoint(Value):
    """One entry of SERVERNAME.

    ``host`` is a DNS name, an IPv4 address, or an IPv6 address without brackets, in the case in
    which it was written. ``port`` is 1 to 65535, or None for one of 27000 to 27009.
    """

    host: str
    port: int | None = None

    def __str__(self) -> str:
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{self.port if self.port is not None else ''}@{host}"


class ServerName(Value):
    """A parsed SERVERNAME: one server, or the primary, secondary and tertiary of a triad.

    ``source`` is the file and line of the text, or None. ``str()`` returns the canonical text.
    """

    endpoints: tuple[Endpoint, ...]
    source: str | None = field(default=None, compare=False)

    @property
    def is_triad(self) -> bool:
        """Whether there are three servers, not one."""
        return len(self.endpoints) == 3

    @property
    def primary(self) -> Endpoint:
        """The first entry, or the only one."""
        return self.endpoints[0]

    @property
    def secondary(self) -> Endpoint | None:
        """The second entry, None for a single server."""
        return self.endpoints[1] if self.is_triad else None

    @property
    def tertiary(self) -> Endpoint | None:
        """The third entry, None for a single server."""
        return self.endpoints[2] if self.is_triad else None

    def __str__(self) -> str:
        return ",".join(str(endpoint) for endpoint in self.endpoints)


class Holder(Value):
    """The holder of a seat, as the usage report shows it."""

    user: str
    host: str
    display: str = ""
    pid: int = 0
    app: str = ""


class Grant(Value):
    """Seats that a master granted.

    ``seq`` is the fencing token: it never falls within one ``cluster`` and changes only when the
    seats are granted again. In seconds: the grant ends after ``ttl_s`` without renewal, the server
    asks for a renewal every ``renew_s``, and the request was parked for ``waited_s`` before it was
    served. ``granted_at`` is RFC 3339, in UTC, as is ``borrowed_until``, which is empty unless the
    seats are borrowed. ``license_expires`` (``2030-12-31``; empty for none) and ``vendor_string``
    are those of their license line. ``idle_s`` is how long the user may be idle; 0 for no limit.
    ``borrow_limit_s`` is the longest loan for this holder; None if the server does not say.
    ``is_local``: the seats are from a license file on this computer, not from a server.
    ``is_trial``: that license is a trial.
    """

    id: str
    feature: str
    version: str
    count: int
    seq: int
    ttl_s: float
    renew_s: float
    granted_at: str
    nonce: str
    node: str
    role: Role | None
    cluster: str
    term: int
    waited_s: float = 0.0
    borrowed_until: str = ""
    license_expires: str = ""
    vendor_string: str = ""
    idle_s: float = 0.0
    is_local: bool = False
    is_trial: bool = False
    borrow_limit_s: float | None = None


class BorrowedSeat(Value):
    """Seats that this user has borrowed on this computer.

    ``until`` is when they end. ``problem`` says why they cannot be used; empty if they can.
    ``path`` is the file that keeps them.
    """

    feature: str
    version: str
    count: int
    until: datetime
    path: str
    problem: str = ""


class LeaseState(Enum):
    """The state of a lease, as far as its client can know."""

    HELD = "held"
    SUSPECT = "suspect"  #: a renewal that was due is not confirmed yet; still valid
    LOST = "lost"
    RETURNED = "returned"
    FOREIGN = "foreign"  #: the lease of the parent process, seen from a forked child


class Probe(Value):
    """One request to one node and how it ended: an entry of ``TriadUnavailable.probes``.

    ``asked`` names the request. ``began_s`` counts from the start of the call, ``took_s`` from that
    of the request. ``outcome`` is a term of the protocol page (``refused``, ``timed out``,
    ``no-quorum`` ...), ``detail`` the text of the server or of the system. ``answered`` is True if
    the node itself replied. In a long call one entry stands for ``times`` requests to one address
    that ended alike: ``began_s`` is that of the first, ``took_s`` and ``detail`` are the longest's.
    """

    endpoint: Endpoint
    asked: str
    began_s: float
    took_s: float
    outcome: str
    detail: str
    answered: bool
    times: int = 1


class NodeStatus(Value):
    """What a node reports of itself (``GET /v1/status``), or why it does not.

    ``state`` is ``starting``, ``no_quorum``, ``electing``, ``standby``, ``master``, or
    ``unreachable``: then ``outcome`` is why, a term of the protocol page, ``detail`` says more,
    ``connected`` whether anything accepted a connection, and the rest is empty. The answer took
    ``took_s``. ``server_time`` is the clock of the node, RFC 3339 in UTC. Intervals are in seconds.
    ``configuration`` has a digest for each part that the three servers must have in common, such as
    ``("licenses", "5f0c...")``. ``hears`` are the other nodes that recently answered this one; None
    if it does not say. ``warnings`` has the kind and the text of what needs its administrator,
    and ``advice`` what that person should improve some day.
    """

    endpoint: Endpoint
    state: str
    detail: str = ""
    role: Role | None = None
    cluster: str = ""
    term: int = 0
    quorum: bool = False
    master: Role | None = None
    triad: tuple[str, ...] = ()
    primary_is_master: bool = False
    heartbeat_interval_s: float = 0.0
    failover_s: float = 0.0
    software: str = ""
    outcome: str = ""
    connected: bool = True
    took_s: float = 0.0
    server_time: str = ""
    configuration: tuple[tuple[str, str], ...] = ()
    hears: tuple[Role | None, ...] | None = None
    warnings: tuple[tuple[str, str], ...] = ()
    advice: tuple[str, ...] = ()

    @property
    def reachable(self) -> bool:
        """Whether the node answered; that does not mean that it serves."""
        return self.state != "unreachable"

    @property
    def is_serving(self) -> bool:
        """Whether the node reports that it is master and has a quorum."""
        return self.state == "master" and self.quorum


class TriadStatus(Value):
    """The state of all nodes, in the order of SERVERNAME, and which of them is master."""

    nodes: tuple[NodeStatus, ...]
    master: NodeStatus | None


class SeatHolder(Value):
    """One checkout in the usage report.

    ``id`` is an opaque name, or the number that ``lmstat`` reports. It is never the checkout id.
    ``since`` is RFC 3339, in UTC; without an offset, from a report of ``lmstat``, it is the local
    time there. A returned seat that lingers stays taken for another ``linger_s`` seconds, of
    ``linger_total_s`` in all (0 if the server does not report it). So does a borrowed seat, which
    also has ``borrowed_until`` if the server reports it.
    """

    id: str
    holder: Holder
    count: int
    since: str
    version: str = ""
    linger_s: float = 0.0
    linger_total_s: float = 0.0
    borrowed_until: str = ""


class Reservation(Value):
    """Free seats that are kept for somebody; ``type`` is USER, HOST, GROUP or the like."""

    type: str
    name: str
    count: int


class FeatureUsage(Value):
    """One pool: ``total``, ``in_use`` and ``reserved`` count seats, ``queued`` counts requests.

    ``in_use`` includes the seats that are ``lingering``, but not those that are only reserved.
    ``queue`` and ``reservations`` are empty if the server sends only their numbers. ``expires`` is
    a date or ``permanent``; ``note`` says why a feature has no seats to count. ``orders``
    names, for people, the license lines that share ``total``, if the server combines rival orders.
    ``version`` is the highest; ``lower_versions`` are those of the other lines, the highest first.
    """

    feature: str
    total: int
    in_use: int
    reserved: int
    queued: int
    holders: tuple[SeatHolder, ...]
    lingering: tuple[SeatHolder, ...] = ()
    queue: tuple[SeatHolder, ...] = ()
    reservations: tuple[Reservation, ...] = ()
    version: str = ""
    vendor: str = ""
    expires: str = ""
    note: str = ""
    orders: str = ""
    lower_versions: tuple[str, ...] = ()


class Counters(Value):
    """Counts of what a client has done.

    ``checkouts`` counts granted leases, ``renewals`` the confirmed renewals of each lease,
    ``failovers`` changes of master, ``spent_s`` the seconds that callers waited for checkouts and
    returns, ``events_dropped`` events that listeners were too slow for.
    """

    checkouts: int = 0
    renewals: int = 0
    failovers: int = 0
    spent_s: float = 0.0
    events_dropped: int = 0

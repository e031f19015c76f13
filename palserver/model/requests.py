"""The requests of clients, as ``wire.codec`` has decoded and checked them."""

from __future__ import annotations

from collections.abc import Mapping

from palserver.model.fast_dataclass import fast_dataclass

ADDRESS_KEY = "_address"
"""The member under which the server adds the client's IP address to a holder."""


@fast_dataclass
class Checkout:
    """A request for seats: ``PUT /v1/checkouts/{id}``, or ``PUT /v1/borrows/{id}`` for a loan.

    Attributes:
        holder: The user, the host and the other members that the client sent.
        queue: Whether it waits in the queue of a full pool.
        ttl_s: The ttl that the client asks for; None leaves that to the server.
        reclaim: What the client knows of a lease that it has lost. No rule uses it.
        for_s: How long the seats are to be borrowed, in seconds; 0 for a lease.
        address: The client's IP address, which the server adds.
        may_share: If false, it takes seats of its own in spite of DUP_GROUP.
        replaces: The id of a checkout whose seats this one takes over. A loan can replace a lease
            or a loan, and a lease can replace a loan.
    """

    id: str
    feature: str
    version: str
    count: int
    holder: Mapping[str, object]
    queue: bool = False
    ttl_s: float | None = None
    nonce: str = ""
    reclaim: Mapping[str, object] | None = None
    for_s: float = 0.0
    address: str = ""
    may_share: bool = True
    replaces: str = ""

    @property
    def client(self) -> Mapping[str, object]:
        """The holder with its address, as the rules of an options file see it."""
        return {**self.holder, ADDRESS_KEY: self.address} if self.address else self.holder


@fast_dataclass
class Renew:
    """A request to keep leases for another ttl: ``POST /v1/renewals``."""

    ids: tuple[str, ...]


@fast_dataclass
class Return:
    """A request to end checkouts: ``POST /v1/returns``.

    Attributes:
        single: It came as ``DELETE /v1/checkouts/{id}``, whose reply has another form.
        idle: The ids that the client returns because of TIMEOUT.
    """

    ids: tuple[str, ...]
    single: bool = False
    idle: frozenset[str] = frozenset()


@fast_dataclass
class Status:
    """A request for the state of a server: ``GET /v1/status``. Each server always answers it."""


@fast_dataclass
class Usage:
    """A request for the usage report: ``GET /v1/usage``.

    Attributes:
        after: Where the page begins; None if the client does not paginate.
        shows_ids: False for clients, since whoever knows the id of a checkout can return it.
    """

    after: int | None = None
    shows_ids: bool = True


Request = Checkout | Renew | Return | Status | Usage


@fast_dataclass
class ClientCall:
    """A client's request, and how long it may wait for a master.

    Attributes:
        token: The server's name for it while it waits for its answer.
        park_s: ``Prefer: wait``: it may wait this many seconds until there is a master in a term
            above ``after_term``. 0: answer at once.
        after_term: ``After-Term``.
    """

    token: int = 0
    request: Request
    park_s: float = 0.0
    after_term: int = 0

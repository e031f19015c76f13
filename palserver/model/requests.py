"""The requests of a client, decoded."""

from __future__ import annotations

from collections.abc import Mapping

from palserver.model.fast_dataclass import fast_dataclass

ADDRESS_MEMBER = "_address"


@fast_dataclass
class Checkout:
    """``PUT /v1/checkouts/{id}``, or (``for_s``) ``PUT /v1/borrows/{id}``.

    ``holder`` has the members that the client sent. Seats are borrowed for ``for_s`` seconds; 0: a
    lease. ``address`` is the client's IP address, which the server adds. Without ``may_share`` it
    takes seats of its own in spite of DUP_GROUP. ``replaces`` is the id of a checkout whose seats
    this one takes over: a loan those of a lease or a loan, a lease those of a loan.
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
        return {**self.holder, ADDRESS_MEMBER: self.address} if self.address else self.holder


@fast_dataclass
class Renew:
    """``POST /v1/renewals``."""

    ids: tuple[str, ...]


@fast_dataclass
class Return:
    """``POST /v1/returns``, or (``single``) ``DELETE /v1/checkouts/{id}``, whose reply differs.

    ``idle`` has the ids that the client returns because of TIMEOUT.
    """

    ids: tuple[str, ...]
    single: bool = False
    idle: frozenset[str] = frozenset()


@fast_dataclass
class Status:
    """``GET /v1/status``. Every node answers it, in every state."""


@fast_dataclass
class Usage:
    """``GET /v1/usage``. ``after`` says which page; None if the client does not paginate.

    Clients see no ids: whoever knows one can return the seat.
    """

    after: int | None = None
    shows_ids: bool = True


Request = Checkout | Renew | Return | Status | Usage


@fast_dataclass
class ClientCall:
    """A client's request.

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

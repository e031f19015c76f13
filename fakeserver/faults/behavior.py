"""What a fault can change about its node.

A fault is a value, and its ``behavior()`` returns what it changes. ``injector`` combines the
behaviors of all active faults and applies them.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import Field, dataclass
from datetime import datetime
from enum import Enum
from typing import Any, ClassVar, Protocol

from fakeserver.faults.failpoints import FailpointMatcher
from fakeserver.model.events import Answer
from palserver.model.requests import Checkout, Request
from palserver.model.roles import Role
from palserver.wire.codec import Refused


class PortState(Enum):
    """What happens to new connections."""

    OPEN = "accepted"
    CLOSED = "refused; existing connections are reset"
    UNANSWERED = "never completed; Linux only"


class Ending(Enum):
    """What happens to a connection after a reply."""

    KEEP = "stays open"
    CLOSE = "is closed"
    RESET = "is reset"


@dataclass(frozen=True, slots=True, kw_only=True)
class Delay:
    """``minimum_s`` seconds plus a random time up to ``jitter_s`` seconds."""

    minimum_s: float
    jitter_s: float = 0.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Delivery:
    """How one reply is sent.

    Attributes:
        data: the bytes to send, at first those of the reply.
        delay: time before the first byte; None for no delay.
        interval_s: seconds between single bytes; 0 sends all at once.
        ending: what happens to the connection afterwards.
    """

    data: bytes
    delay: Delay | None = None
    interval_s: float = 0.0
    ending: Ending = Ending.KEEP


@dataclass(frozen=True, slots=True, kw_only=True)
class Signing:
    """How a node signs its replies. The defaults are correct signatures.

    Attributes:
        is_enabled: False omits the signature.
        key: a private key to use instead of the node's own, as 64 hexadecimal digits.
        subject: what to sign instead of the digest of the request.
        license_expiry: the expiry date of a license to use instead of the node's own.
    """

    is_enabled: bool = True
    key: str = ""
    subject: bytes = b""
    license_expiry: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Tls:
    """How a node encrypts new connections. The defaults are a valid certificate.

    Attributes:
        is_enabled: False serves plain HTTP.
        host: the host that the certificate is for; empty for the node's own.
        not_after: when the certificate expires; None for the distant future.
        is_trusted: whether the triad's own authority issues it.
    """

    is_enabled: bool = True
    host: str = ""
    not_after: datetime | None = None
    is_trusted: bool = True


@dataclass(frozen=True, slots=True, kw_only=True)
class Behavior:
    """What one fault changes. The defaults change nothing.

    Attributes:
        port: what happens to new connections.
        is_silent: requests of clients are read, but not executed or answered.
        answer: returns an answer to a client instead of the node's, given the request and the
            true status of the node, or None to let the node answer.
        deliver: changes how a reply is sent to a client.
        loses_reply: whether the reply to this request is lost, after the node has executed it.
        loses_peer_reply: whether the reply to a peer's message is lost, after the node has acted.
        second_seat: whether a second seat is taken after this answer to a checkout.
        is_isolated: all messages between this node and its peers are lost.
        lost_to: the peer that does not get this node's messages.
        lost_from: the peer whose messages do not arrive.
        peer_delay: delay of messages and replies to peers.
        clock_rate: rate of the node's clock; 1.0 is correct.
        is_disk_full: all writes fail.
        expired: the feature whose license has expired.
        filled: the feature whose free seats are taken, and the id of the checkout that takes them.
        failpoint: the name of the place at which the process kills itself, and what finds it.
        signing: how replies are signed, in a triad with ``signed=True``.
        tls: how new connections are encrypted, in a triad with ``tls=True``.
        ends_with_process: the fault ends with the process; a restarted node does not get it again.
    """

    port: PortState = PortState.OPEN
    is_silent: bool = False
    answer: Callable[[Request, Mapping[str, object]], Answer | Refused | None] | None = None
    deliver: Callable[[Delivery], Delivery] | None = None
    loses_reply: Callable[[Request], bool] | None = None
    loses_peer_reply: Callable[[], bool] | None = None
    second_seat: Callable[[Checkout, Answer], bool] | None = None
    is_isolated: bool = False
    lost_to: Role | None = None
    lost_from: Role | None = None
    peer_delay: Delay | None = None
    clock_rate: float = 1.0
    is_disk_full: bool = False
    expired: str = ""
    filled: tuple[str, str] | None = None
    failpoint: tuple[str, FailpointMatcher] | None = None
    signing: Signing | None = None
    tls: Tls | None = None
    ends_with_process: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class PeerFilter:
    """What happens to messages between a node and its peers.

    Attributes:
        lost_to: the peers that do not get this node's messages.
        lost_from: the peers whose messages do not arrive.
        delay: the delay of messages and replies; None for no delay.
    """

    lost_to: frozenset[Role] = frozenset()
    lost_from: frozenset[Role] = frozenset()
    delay: Delay | None = None


def build_peer_filter(behaviors: Sequence[Behavior]) -> PeerFilter:
    """Combine the effects of a node's faults on its links."""
    isolated_from = frozenset(Role if any(each.is_isolated for each in behaviors) else ())
    return PeerFilter(
        lost_to=isolated_from | {each.lost_to for each in behaviors if each.lost_to},
        lost_from=isolated_from | {each.lost_from for each in behaviors if each.lost_from},
        delay=next((each.peer_delay for each in behaviors if each.peer_delay), None),
    )


class Fault(Protocol):
    """A fault: a frozen dataclass with its settings and its name."""

    __dataclass_fields__: ClassVar[dict[str, Field[Any]]]

    @property
    def name(self) -> str:
        """The name by which the fault was played."""

    def behavior(self) -> Behavior:
        """Return what the fault changes. The node calls this once each time it gets the fault."""

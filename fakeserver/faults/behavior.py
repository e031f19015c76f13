"""The effects that a fault can have on its node.

A fault is an immutable value whose ``behavior()`` describes its effects. ``injector`` combines and
applies the behaviors of all active faults.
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
    """What happens to a connection after a response."""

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
    """How to send one response.

    Attributes:
        data: the bytes to send, initially the unmodified response.
        delay: the delay before the first byte, if any.
        interval_s: seconds between bytes; 0 sends them all together.
        ending: what happens to the connection afterward.
    """

    data: bytes
    delay: Delay | None = None
    interval_s: float = 0.0
    ending: Ending = Ending.KEEP


@dataclass(frozen=True, slots=True, kw_only=True)
class Signing:
    """How a node signs its responses. The defaults produce valid signatures.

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
    """How a node encrypts new connections. The defaults produce a valid certificate.

    Attributes:
        is_enabled: False serves plain HTTP.
        host: the host that the certificate is for; empty for the node's own.
        not_after: when the certificate expires; None for the distant future.
        is_trusted: whether the triad's CA issues it.
    """

    is_enabled: bool = True
    host: str = ""
    not_after: datetime | None = None
    is_trusted: bool = True


@dataclass(frozen=True, slots=True, kw_only=True)
class Behavior:
    """The effects of one fault. The defaults have no effect.

    Attributes:
        port: what happens to new connections.
        is_silent: client requests are read, but not processed, and get no response.
        answer: given a client's request and the node's actual status, returns a substitute
            response, or None to let the node handle the request.
        deliver: changes how a response is sent to a client.
        loses_reply: returns whether to drop the response after processing a client's request.
        loses_peer_reply: returns whether to drop the response after processing a peer's message.
        second_seat: given a checkout and its response, returns whether to count it twice.
        is_isolated: all messages to and from peers are dropped.
        lost_to: messages to this peer are dropped.
        lost_from: messages from this peer are dropped.
        peer_delay: the delay for messages and responses to peers.
        clock_rate: the speed of the node's clock; 1.0 is normal.
        is_disk_full: all writes fail.
        expired: a feature to treat as expired.
        filled: a feature whose free seats are all taken, and the checkout ID to use for them.
        failpoint: the name and matcher of a failpoint at which the node crashes.
        signing: how responses are signed, in a triad with ``signed=True``.
        tls: how new connections are encrypted, in a triad with ``tls=True``.
        ends_with_process: the fault is cleared when the node restarts.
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
    """Which messages between a node and its peers are dropped or delayed.

    Attributes:
        lost_to: messages to these peers are dropped.
        lost_from: messages from these peers are dropped.
        delay: the delay for messages and responses, if any.
    """

    lost_to: frozenset[Role] = frozenset()
    lost_from: frozenset[Role] = frozenset()
    delay: Delay | None = None


def build_peer_filter(behaviors: Sequence[Behavior]) -> PeerFilter:
    """Combine the effects of a node's faults on its links."""
    isolated_from = frozenset(Role if any(fault.is_isolated for fault in behaviors) else ())
    return PeerFilter(
        lost_to=isolated_from | {fault.lost_to for fault in behaviors if fault.lost_to},
        lost_from=isolated_from | {fault.lost_from for fault in behaviors if fault.lost_from},
        delay=next((fault.peer_delay for fault in behaviors if fault.peer_delay), None),
    )


class Fault(Protocol):
    """A fault: a frozen dataclass with its settings and its name."""

    __dataclass_fields__: ClassVar[dict[str, Field[Any]]]

    @property
    def name(self) -> str:
        """The name or alias under which the fault was injected."""

    def behavior(self) -> Behavior:
        """Return the fault's effects. The node calls this once per injection."""

"""The input of a node (events) and its output (effects).

``Node.handle(event, now)`` returns effects. The driver executes them in order, each to its end
before the next: a record is on disk before the answer that relies on it leaves. ``now`` is a
monotonic clock reading in seconds; ``Node.wake_at`` is when the node needs its next ``Tick``.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from fakeserver.model.lineage import Lineage
from fakeserver.model.peer_messages import Message
from palclient.licenses.options.reader import OptionsFile
from palserver.model.fast_dataclass import fast_dataclass
from palserver.model.requests import (  # noqa: F401 - faults of users import them from here
    Checkout,
    ClientCall,
    Renew,
    Request,
    Return,
    Status,
    Usage,
)
from palserver.model.roles import Role
from palserver.model.seats import Record, RecordVersion

# --- events ---------------------------------------------------------------------------------------


@fast_dataclass
class ClientCalls:
    """Requests that arrived together. Their records travel to the other nodes in one message."""

    calls: tuple[ClientCall, ...]


@fast_dataclass
class ClientGone:
    """The client closed the connection of an unanswered request: never serve it."""

    token: int


@fast_dataclass
class PeerCall:
    """A request of another node. The same ``handle`` returns exactly one `PeerAnswer`."""

    token: int
    message: Message


@fast_dataclass
class PeerReply:
    """A peer's reply to a `PeerSend`. It may come late, twice or never."""

    message: Message


@fast_dataclass
class Tick:
    """The time ``wake_at`` has come."""


@fast_dataclass
class Stop:
    """Stop gracefully: a master hands over first (E6). The node then returns `Halt`."""


@fast_dataclass
class Expired:
    """Treat the licenses of exactly these features as expired: grant nothing, keep what is held."""

    features: frozenset[str]


@fast_dataclass
class ReloadOptions:
    """Apply the options file as it was read again (G7)."""

    options: OptionsFile


@fast_dataclass
class ClockSet:
    """The wall clock was set, or has drifted. ``wall_epoch_s`` is that of `NodeConfig`."""

    wall_epoch_s: float


Event = (
    ClientCall
    | ClientCalls
    | ClientGone
    | PeerCall
    | PeerReply
    | Tick
    | Stop
    | Expired
    | ReloadOptions
    | ClockSet
)

# --- effects --------------------------------------------------------------------------------------


@fast_dataclass
class Answer:
    """The reply to a `ClientCall`. From status 400 on the body is a problem with a ``type``."""

    token: int
    status: int
    body: Mapping[str, object]


@fast_dataclass
class PeerSend:
    """Send a request to another node. A reply comes back as a `PeerReply`, a failure not at all."""

    to: Role
    message: Message


@fast_dataclass
class PeerAnswer:
    """The reply to a `PeerCall`."""

    token: int
    message: Message


@fast_dataclass
class SaveBallot:
    """Replace the small file with cluster, term, vote and incarnation; always flush it (E7).

    Attributes:
        may_lack_records: Records that this node acknowledged may be missing from its table. True
            over restarts, until a master has brought the node up to date (E2).
    """

    cluster: str
    term: int
    voted_for: Role | None
    incarnation: int
    may_lack_records: bool = False


@fast_dataclass
class OpenLog:
    """Continue the log of the seat table after a start. ``is_new`` drops what it contains."""

    is_new: bool = False


@fast_dataclass
class AppendRecords:
    """Append to the log of the seat table, in one write (E7). ``lineage`` is the table's now."""

    records: tuple[Record, ...]
    lineage: Lineage


@fast_dataclass
class AppendPiece:
    """Append a piece of another node's table to the log. It has no effect before `AdoptPieces`.

    Attributes:
        since: With the first piece, up to where this node's own records remain; else None.
    """

    records: tuple[Record, ...]
    since: RecordVersion | None


@fast_dataclass
class AdoptPieces:
    """Continue with the table of the pieces, and drop what it replaces."""

    lineage: Lineage


@fast_dataclass
class CompactLog:
    """Replace the log of the seat table by these records and what is appended from now on.

    The driver does this in steps between other events.
    """

    records: tuple[Record, ...]
    lineage: Lineage


@fast_dataclass
class DebugLine:
    """Write a line to the debug log. Only a master does (T6)."""

    text: str


@fast_dataclass
class ReportLine:
    """Write a line to the report log. Only a master does (T6)."""

    members: Mapping[str, object]


@fast_dataclass
class JournalLine:
    """Write an entry to the journal, which tests read."""

    name: str
    facts: Mapping[str, object] = field(default_factory=dict)


@fast_dataclass
class Halt:
    """End the process. ``reason`` is empty after an orderly stop."""

    reason: str = ""


Effect = (
    Answer
    | PeerSend
    | PeerAnswer
    | SaveBallot
    | OpenLog
    | AppendRecords
    | AppendPiece
    | AdoptPieces
    | CompactLog
    | DebugLine
    | ReportLine
    | JournalLine
    | Halt
)

# --- the start ------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True, kw_only=True)
class DiskImage:
    """What a node finds on its disk at the start.

    Attributes:
        ballot: None on a fresh disk.
        may_lack_records: Written records may be lost: the log's tail is torn, or the machine
            rebooted without ``fsync``. E2's long wait applies.
        is_reset: The log on the disk does not count any more.
        logged: How many records the log has, including those that later ones replace.
    """

    ballot: SaveBallot | None = None
    records: tuple[Record, ...] = ()
    lineage: Lineage = ()
    may_lack_records: bool = False
    is_reset: bool = False
    logged: int = field(default=0, compare=False)

"""Messages between nodes, as values and as JSON.

Five kinds, each a request and a reply, travel by ``POST /v1/peer/{kind}``. Every message names its
sender and carries the sender's cluster and term, so a late or duplicate one can be recognized.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, ClassVar, Literal, get_args, get_type_hints

from fakeserver.model.lineage import Lineage
from palserver.model import json_fields
from palserver.model.fast_dataclass import fast_dataclass
from palserver.model.record_codec import records_from_json, records_to_json
from palserver.model.roles import Role
from palserver.model.seats import Record, RecordVersion

Kind = Literal["heartbeat", "vote", "append", "table", "transfer"]


@fast_dataclass
class Heartbeat:
    """Sent by every node to both others, every interval.

    Attributes:
        sent_at: The sender's clock in seconds. The reply repeats it: a master's lease counts from
            it (E5).
        leading: The sender is master of ``term``, or is elected and in its recovery barrier.
        master: The serving master that the sender knows of, if any, in ``master_term``.
        hears: The nodes that recently answered the sender.
        configuration: The sender's digests, see `digests`.
    """

    kind: ClassVar[Kind] = "heartbeat"
    sender: Role
    cluster: str
    term: int
    sent_at: float
    leading: bool
    master: Role | None
    master_term: int
    hears: tuple[Role, ...]
    configuration: str = ""


@fast_dataclass
class HeartbeatResponse:
    """``accepted``: the sender follows this master, and its table has no gap up to ``op`` (E2)."""

    kind: ClassVar[Kind] = "heartbeat"
    sender: Role
    cluster: str
    term: int
    sent_at: float
    accepted: bool
    op: int


@fast_dataclass
class VoteRequest:
    """Request a vote for the sender as master of ``asked_term`` (E1).

    Attributes:
        has_history: A master may have written to the sender's table.
    """

    kind: ClassVar[Kind] = "vote"
    sender: Role
    cluster: str
    term: int
    asked_term: int
    has_history: bool


@fast_dataclass
class VoteResponse:
    """Grant or refuse a vote.

    Attributes:
        early: Granted before the voter's wait was over, as a fresh node may. It counts only if both
            other nodes vote too (E2).
        retry_s: With a refusal, after how many seconds the answer may change; 0: not by waiting.
        lineage: With a vote, that of the voter's table. The candidate fetches what it lacks later.
    """

    kind: ClassVar[Kind] = "vote"
    sender: Role
    cluster: str
    term: int
    asked_term: int
    granted: bool
    early: bool
    retry_s: float
    has_history: bool
    lineage: Lineage


@fast_dataclass
class AppendRequest:
    """Replicate what the operations after ``base_op`` wrote, up to ``op``.

    Attributes:
        base_op: 0 means the table with which the term began.
        lineage: The lineage of the master's table, for a node not known to follow; else empty.
    """

    kind: ClassVar[Kind] = "append"
    sender: Role
    cluster: str
    term: int
    sent_at: float
    base_op: int
    op: int
    records: tuple[Record, ...]
    lineage: Lineage


@fast_dataclass
class AppendResponse:
    """``accepted``: the records are on disk, and the table has no gap up to ``op``.

    Otherwise the terms differ, or the sender lacks earlier operations.
    """

    kind: ClassVar[Kind] = "append"
    sender: Role
    cluster: str
    term: int
    sent_at: float
    accepted: bool
    op: int


@fast_dataclass
class TableChunkRequest:
    """Request the next piece of the receiver's table (E2).

    Attributes:
        number: Identifies this transfer. A later one of the same sender has a higher number.
        since: Up to where both tables are the same; FRESH to get all records.
        start: How many records the sender has already. All of them: the transfer is complete.
        has: The last operation of the sender's table.
        newer: With the first request, the sender's own records after ``since``. The reply includes
            what the receiver has about the same seats, however old.
    """

    kind: ClassVar[Kind] = "table"
    sender: Role
    cluster: str
    term: int
    number: int
    since: RecordVersion
    start: int
    has: RecordVersion
    newer: tuple[Record, ...]


@fast_dataclass
class TableChunkResponse:
    """A piece of the sender's table, as it was at the first request of this transfer.

    Attributes:
        accepted: False if the transfer must begin again.
        total: The records of the whole transfer.
        lineage: The lineage of the table.
    """

    kind: ClassVar[Kind] = "table"
    sender: Role
    cluster: str
    term: int
    accepted: bool
    number: int
    start: int
    total: int
    records: tuple[Record, ...]
    lineage: Lineage


@fast_dataclass
class HandoverRequest:
    """Hand over the mastership (E6).

    The sender has stopped serving and votes for the receiver in ``term``. The receiver has the same
    table, of this ``lineage``, or refuses.
    """

    kind: ClassVar[Kind] = "transfer"
    sender: Role
    cluster: str
    term: int
    lineage: Lineage


@fast_dataclass
class HandoverResponse:
    """``accepted``: the sender leads ``term``."""

    kind: ClassVar[Kind] = "transfer"
    sender: Role
    cluster: str
    term: int
    accepted: bool


PeerRequest = Heartbeat | VoteRequest | AppendRequest | TableChunkRequest | HandoverRequest
PeerResponse = (
    HeartbeatResponse | VoteResponse | AppendResponse | TableChunkResponse | HandoverResponse
)
Message = PeerRequest | PeerResponse


# --- JSON -----------------------------------------------------------------------------------------


def encode(message: Message) -> dict[str, object]:
    """Return the message as JSON members; ``reply`` is true for a reply."""
    members: dict[str, object] = {"reply": isinstance(message, PeerResponse)}
    for name in _MEMBERS[type(message)]:
        value = getattr(message, name)
        write = _WRITERS.get(type(value))
        members[name] = value if write is None else write(value)
    return members


def _write_entries(entries: tuple[Any, ...]) -> list[object]:
    if entries and isinstance(entries[0], Record):
        return records_to_json(entries)
    return [_WRITERS[type(entry)](entry) for entry in entries]


_WRITERS: dict[type, Callable[[Any], object]] = {
    Role: lambda role: role.value,
    RecordVersion: list,
    tuple: _write_entries,
}
"""By the type of a value that JSON does not have."""


def decode(kind: str, members: Mapping[str, object]) -> Message:
    """Read a message of this kind. Unknown members are ignored.

    Raises:
        ValueError: The kind is unknown, or a member is missing or has the wrong type.
    """
    shape = _SHAPES.get((kind, json_fields.read_bool(members.get("reply"), "reply")))
    if shape is None:
        raise json_fields.FieldError(f"Unknown kind of peer message: {kind!r:.40}.")
    readers = _MEMBERS[shape]
    return shape(**json_fields.read_members(members, "", readers=readers, needed=readers))


def _version(value: object, name: str) -> RecordVersion:
    # Unpacking raises ValueError too, if there are not two numbers.
    term, op = json_fields.read_list(value, name)
    return RecordVersion(json_fields.read_int(term, name), json_fields.read_int(op, name))


_READERS: dict[object, json_fields.Reader] = {
    str: json_fields.read_text,
    int: json_fields.read_int,
    float: json_fields.read_number,
    bool: json_fields.read_bool,
    RecordVersion: _version,
    Role: lambda value, _name: Role(value),
    Role | None: lambda value, _name: None if value is None else Role(value),
    Lineage: lambda value, name: tuple(
        [_version(entry, name) for entry in json_fields.read_list(value, name)]
    ),
    tuple[Role, ...]: lambda value, name: tuple(map(Role, json_fields.read_list(value, name))),
    tuple[Record, ...]: lambda value, name: records_from_json(json_fields.read_list(value, name)),
}
"""By the type of a member."""

_SHAPES: dict[tuple[str, bool], type[Message]] = {
    (shape.kind, union is PeerResponse): shape
    for union in (PeerRequest, PeerResponse)
    for shape in get_args(union)
}
"""By kind, and whether it is a reply."""

_MEMBERS = {
    shape: {name: _READERS[hint] for name, hint in get_type_hints(shape).items() if name != "kind"}
    for shape in _SHAPES.values()
}

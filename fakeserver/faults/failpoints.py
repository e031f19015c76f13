"""Places in a node's work at which a test can have it killed, by name (F). Pure.

A place is found in an event and its effects, without support in the node's own code. The driver
executes the effects before the place, and kills the node there.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

from fakeserver.consensus.durable_state import BARRIER_OP
from fakeserver.model import events
from fakeserver.model.peer_messages import (
    AppendRequest,
    AppendResponse,
    HandoverRequest,
    HandoverResponse,
    PeerResponse,
    VoteResponse,
)

FailpointMatcher = Callable[[events.Event, Sequence[events.Effect]], int | None]
"""The index of the effect before which to die; None if the place is not reached."""

Predicate = Callable[[events.Effect], bool]


def _find_index(effects: Sequence[events.Effect], is_wanted: Predicate) -> int | None:
    return next((index for index, effect in enumerate(effects) if is_wanted(effect)), None)


def _before(is_wanted: Predicate) -> FailpointMatcher:
    return lambda _event, effects: _find_index(effects, is_wanted)


def _after(find: FailpointMatcher) -> FailpointMatcher:
    def find_next(event: events.Event, effects: Sequence[events.Effect]) -> int | None:
        index = find(event, effects)
        return None if index is None else index + 1

    return find_next


def _is_journal_entry(name: str) -> Predicate:
    return lambda effect: isinstance(effect, events.JournalLine) and effect.name == name


def _is_positive_response(kind: type[PeerResponse]) -> Predicate:
    """Whether an effect is a positive reply of this kind."""
    member = "granted" if kind is VoteResponse else "accepted"
    return lambda effect: (
        isinstance(effect, events.PeerAnswer)
        and isinstance(effect.message, kind)
        and getattr(effect.message, member)
    )


def _before_persist(event: events.Event, effects: Sequence[events.Effect]) -> int | None:
    if (
        isinstance(event, events.PeerCall)
        or _find_index(effects, _is_journal_entry("elected")) is not None
    ):
        return None  # a master's records, or the barrier's: no grant
    return _find_index(effects, lambda effect: isinstance(effect, events.AppendRecords))


def _before_acknowledge(_event: events.Event, effects: Sequence[events.Effect]) -> int | None:
    written = _find_index(
        effects, lambda effect: isinstance(effect, events.AppendRecords | events.AdoptPieces)
    )
    return None if written is None else _find_index(effects, _is_positive_response(AppendResponse))


def _after_replicate(event: events.Event, effects: Sequence[events.Effect]) -> int | None:
    if not isinstance(event, events.PeerReply):
        return None
    return _find_index(
        effects, lambda effect: isinstance(effect, events.Answer) and effect.status < 300
    )


def _before_barrier(_event: events.Event, effects: Sequence[events.Effect]) -> int | None:
    if _find_index(effects, _is_journal_entry("elected")) is None:
        return None
    return _find_index(effects, lambda effect: isinstance(effect, events.SaveBallot))


def _mid_barrier(_event: events.Event, effects: Sequence[events.Effect]) -> int | None:
    """Find where a new master has written the first operation of its term, and sends it."""
    if _find_index(effects, lambda effect: isinstance(effect, events.AppendRecords)) is None:
        return None
    return _find_index(
        effects,
        lambda effect: (
            isinstance(effect, events.PeerSend)
            and isinstance(effect.message, AppendRequest)
            and effect.message.op == BARRIER_OP
        ),
    )


PLACES: Mapping[str, FailpointMatcher] = {
    "before_persist": _before_persist,
    "after_persist_before_replicate": _after(_before_persist),
    "after_persist_before_acknowledge": _before_acknowledge,
    "after_replicate_before_reply": _after_replicate,
    "after_vote_before_answer": _before(_is_positive_response(VoteResponse)),
    "before_barrier": _after(_before_barrier),
    "mid_barrier": _mid_barrier,
    "before_serving": _before(_is_journal_entry("serving")),
    "before_transfer": _before(
        lambda effect: (
            isinstance(effect, events.PeerSend) and isinstance(effect.message, HandoverRequest)
        )
    ),
    "after_transfer_before_answer": _before(_is_positive_response(HandoverResponse)),
}
"""The failpoints by name. ``docs/reference/fault-injection.md`` describes them."""

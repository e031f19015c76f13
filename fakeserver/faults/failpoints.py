"""Failpoints: named protocol steps at which a test can crash a node.

A matcher recognizes its step from an event and the resulting effects, so the node's code needs no
hooks. The driver executes the effects up to that point, and then kills the node.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

from fakeserver.consensus.durable_state import INITIAL_NOOP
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
"""Returns the index of the effect before which to crash, or None if there is no match."""

Predicate = Callable[[events.Effect], bool]


def _find_index(effects: Sequence[events.Effect], predicate: Predicate) -> int | None:
    return next((index for index, effect in enumerate(effects) if predicate(effect)), None)


def _before(predicate: Predicate) -> FailpointMatcher:
    return lambda _event, effects: _find_index(effects, predicate)


def _after(matcher: FailpointMatcher) -> FailpointMatcher:
    def match_next(event: events.Event, effects: Sequence[events.Effect]) -> int | None:
        index = matcher(event, effects)
        return None if index is None else index + 1

    return match_next


def _is_journal_entry(name: str) -> Predicate:
    return lambda effect: isinstance(effect, events.JournalLine) and effect.name == name


def _is_positive_response(kind: type[PeerResponse]) -> Predicate:
    """Return a predicate that matches a successful peer response of this type."""
    field_name = "granted" if kind is VoteResponse else "accepted"
    return lambda effect: (
        isinstance(effect, events.PeerAnswer)
        and isinstance(effect.message, kind)
        and getattr(effect.message, field_name)
    )


def _before_persist(event: events.Event, effects: Sequence[events.Effect]) -> int | None:
    if (
        isinstance(event, events.PeerCall)
        or _find_index(effects, _is_journal_entry("elected")) is not None
    ):
        return None  # These writes come from replication or an election, not from a client.
    return _find_index(effects, lambda effect: isinstance(effect, events.AppendRecords))


def _before_acknowledge(_event: events.Event, effects: Sequence[events.Effect]) -> int | None:
    write_index = _find_index(
        effects, lambda effect: isinstance(effect, events.AppendRecords | events.AdoptPieces)
    )
    return (
        None if write_index is None else _find_index(effects, _is_positive_response(AppendResponse))
    )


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
    """Find the point at which to crash a new master that is partway through taking over.

    ``effects`` are the I/O actions that the node is about to perform. If they write its first log
    entry (the barrier), return the index of the action that replicates it, or else None.
    """
    if _find_index(effects, lambda effect: isinstance(effect, events.AppendRecords)) is None:
        return None
    return _find_index(
        effects,
        lambda effect: (
            isinstance(effect, events.PeerSend)
            and isinstance(effect.message, AppendRequest)
            and effect.message.op == INITIAL_NOOP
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

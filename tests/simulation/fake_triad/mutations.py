"""Disable each safety rule in turn, to prove that the checkers detect it.

A mutation replaces a part of the *product* within a ``with`` block, from outside; the product has
no flag for it. ``redundant`` names the rules whose absence no history can show, and the other rules
that give the same guarantee.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from typing import Any
from unittest.mock import patch

from fakeserver.consensus import durable_state, replica, voting_rules
from fakeserver.consensus.durable_state import DurableState
from fakeserver.consensus.replica import Replica
from fakeserver.consensus.replication import LogReplicator
from fakeserver.consensus.states import ReplicaState
from fakeserver.consensus.table_transfer import SnapshotFetcher
from fakeserver.consensus.voting_rules import VoterState
from fakeserver.model.events import AppendRecords, DiskImage
from fakeserver.model.node_config import REPLICATED
from fakeserver.model.peer_messages import (
    AppendRequest,
    AppendResponse,
    HeartbeatResponse,
    TableChunkResponse,
)
from fakeserver.node import node
from fakeserver.node.pending import UncommittedResponseQueue
from fakeserver.runtime import driver
from palclient import values
from palclient.core import (
    dispatch,
    lease_record,
    protocol,
    seat_files,
    server_selection,
    signatures,
)
from palclient.core.borrowing import read_time
from palclient.core.lease_states import LeasePhase
from palclient.core.lease_table import LeaseRecord, LeaseTable
from palclient.core.seat_files import BorrowedSeatRecord
from palclient.licenses.file.signing import SignatureStatus
from palclient.transport import signed
from palserver.licensing import term_state
from palserver.licensing.allocation import allocator
from palserver.licensing.handlers.checkouts import CheckoutHandler
from palserver.licensing.term_state import MasterTermState
from palserver.licensing.tracking.queue import CheckoutWaitQueue
from palserver.licensing.tracking.sharing import SharingGroupIndex
from palserver.model import seats, timing
from palserver.model.long_poll import LongPollQueue
from palserver.model.seats import CheckoutTombstone, Record, SeatGrant, SeatTable
from palserver.model.timing import LONG_AGO, NEVER
from palserver.wire import guard
from tests.simulation.fake_triad.directed import found_by
from tests.simulation.fake_triad.history import play
from tests.simulation.fake_triad.nodes import Disk, VirtualNode
from tests.simulation.fake_triad.profiles import PROFILES

Patched = Callable[[], Any]  # returns a context manager

CATCH_LIMIT = 3000
"""Give up on a rule after this many histories.

The rarest violation shows in one history of 180. So 3,000 histories miss it by chance once in ten
million searches, and a fruitless search means a defect (docs/explanation/failure-testing.md).
"""

HELD_HISTORIES = 100
"""Histories run without a redundant rule, to check that the other rules still suffice."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Mutation:
    """A rule and how to disable it.

    ``profiles`` make its violation likely; ``directed`` names a scenario for what random faults do
    not reach.
    """

    rule: str
    off: Patched
    profiles: tuple[str, ...] = ("mixed", "flapping", "frozen")
    directed: str | None = None
    redundant: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Caught:
    """The result of a mutation: which checkers complained, in ``broken`` of ``histories``."""

    rule: str
    histories: int
    broken: int
    by: tuple[str, ...]
    redundant: str

    @property
    def is_missed(self) -> bool:
        """Return whether the checkers failed to detect the mutation."""
        return not self.broken and not self.redundant

    def line(self) -> str:
        """Return a row of the table."""
        found = ", ".join(self.by) or "NOT CAUGHT"
        if self.redundant:
            found = (
                f"{f'CAUGHT by {found}, against' if self.by else 'not caught'}: {self.redundant}"
            )
        return f"{self.rule:<64} {f'{self.broken} of {self.histories}':>12}   {found}"


def try_mutation(name: str, seed: int, wanted: int = 3) -> Caught:
    """Run histories without the rule until ``wanted`` of them fail or the limit is reached."""
    mutation = MUTATIONS[name]
    limit = HELD_HISTORIES if mutation.redundant else CATCH_LIMIT
    histories = broken = 0
    by: set[str] = set()
    with mutation.off():
        if mutation.directed is not None:
            complaints = found_by(mutation.directed)
            histories, broken, by = 1, int(bool(complaints)), set(complaints)
        while mutation.directed is None and histories < limit and broken < wanted:
            profile = PROFILES[mutation.profiles[(seed + histories) % len(mutation.profiles)]]
            found = {violation.checker for violation in play(seed + histories, profile).violations}
            histories += 1
            broken += bool(found)
            by |= found
    return Caught(
        rule=mutation.rule,
        histories=histories,
        broken=broken,
        by=tuple(sorted(by)),
        redundant=mutation.redundant,
    )


# --- the rules ------------------------------------------------------------------------------------


def _attribute(owner: Any, name: str, new: Any) -> Patched:
    return lambda: patch.object(owner, name, new)


def _forgets_votes(image: Callable[..., DiskImage]) -> Callable[..., DiskImage]:
    def replacement(self: Any) -> DiskImage:
        disk = image(self)
        ballot = disk.ballot and replace(
            disk.ballot, voted_for=None, term=max(1, disk.ballot.term - 1)
        )
        return replace(disk, ballot=ballot)

    return replacement


@contextmanager
def _votes_forgotten() -> Iterator[None]:
    from tests.simulation.fake_triad.nodes import Disk

    with patch.object(Disk, "image", _forgets_votes(Disk.image)):
        yield


@contextmanager
def _no_wait_after_start() -> Iterator[None]:
    original = voting_rules.initial_voter_state

    def replacement(*args: Any, **members: Any) -> VoterState:
        return replace(original(*args, **members), startup_delay_until=LONG_AGO)

    with patch.object(voting_rules, "initial_voter_state", replacement):
        yield


@contextmanager
def _losses_forgotten() -> Iterator[None]:
    original = voting_rules.initial_voter_state

    def replacement(*args: Any, **members: Any) -> VoterState:
        return replace(original(*args, **members), may_have_lost_records=False, started_empty=False)

    with patch.object(voting_rules, "initial_voter_state", replacement):
        yield


@contextmanager
def _old_terms_accepted() -> Iterator[None]:
    original = Replica._on_append

    def replacement(self: Replica, ask: AppendRequest, now: float) -> Any:
        if ask.term < self.ballot.term:
            return AppendResponse(
                sender=self.role,
                cluster=self.ballot.cluster,
                term=ask.term,
                sent_at=ask.sent_at,
                accepted=True,
                op=ask.op,
            )
        return original(self, ask, now)

    with (
        patch.object(Replica, "_on_append", replacement),
        patch.object(Replica, "_on_heartbeat", _loyal_heartbeat(Replica._on_heartbeat)),
    ):
        yield


def _loyal_heartbeat(original: Any) -> Any:
    def replacement(self: Replica, ask: Any, now: float) -> Any:
        reply = original(self, ask, now)
        return (
            replace(reply, accepted=True, term=ask.term, op=10**9)
            if ask.leading and ask.term < self.ballot.term
            else reply
        )

    return replacement


@contextmanager
def _voters_tables_ignored() -> Iterator[None]:
    original = Replica._start_fetch

    def start_fetch(self: Replica, source: Any, lineage: Any, now: float, **members: Any) -> None:
        if self.state is ReplicaState.BARRIER:
            self._begin_term(now)
        else:
            original(self, source, lineage, now, **members)

    with patch.object(Replica, "_start_fetch", start_fetch):
        yield


@contextmanager
def _half_a_table_adopted() -> Iterator[None]:
    original = SnapshotFetcher.store_chunk

    def take(self: SnapshotFetcher, piece: TableChunkResponse, now: float) -> bool:
        return original(self, replace(piece, total=0), now)

    with patch.object(SnapshotFetcher, "store_chunk", take):
        yield


@contextmanager
def _own_records_kept() -> Iterator[None]:
    original = SeatTable.copy_without
    with patch.object(SeatTable, "copy_without", lambda self, _records: original(self, ())):
        yield


@contextmanager
def _no_full_ttl() -> Iterator[None]:
    original = MasterTermState.__init__

    def replacement(self: MasterTermState, *args: Any, now: float, **members: Any) -> None:
        original(self, *args, now=now, **members)
        for seat in self.table.held_checkouts():
            if seat.grant is not None:
                self.expiry_schedule.set_expiry(seat.grant.id, now + 0.2)

    with patch.object(MasterTermState, "__init__", replacement):
        yield


@contextmanager
def _answers_before_replication() -> Iterator[None]:
    original = UncommittedResponseQueue.pop_committed
    with patch.object(
        UncommittedResponseQueue, "pop_committed", lambda self, _committed: original(self, 10**9)
    ):
        yield


@contextmanager
def _deadline_from_receipt() -> Iterator[None]:
    class SentWhenAnswered(server_selection.MasterResponse):
        def __init__(self, **members: Any) -> None:
            super().__init__(**members | {"sent_at": members["now"]})

    with (
        patch.object(dispatch, "MasterResponse", SentWhenAnswered),
        patch.object(server_selection, "MasterResponse", SentWhenAnswered),
    ):
        yield


@contextmanager
def _believes_every_master() -> Iterator[None]:
    with (
        patch.object(dispatch, "is_current", lambda *_: True),
        patch.object(server_selection, "is_current", lambda *_: True),
    ):
        yield


@contextmanager
def _new_id_each_time() -> Iterator[None]:
    encode, decode, numbers = protocol.encode, protocol.decode, iter(range(1, 10**9))

    def encode_replacement(request: Any, parking: Any = None) -> Any:
        http = encode(request, parking)
        return (
            replace(http, target=f"{http.target[:-12]}{next(numbers):012x}")
            if http.method == "PUT"
            else http
        )

    def decode_replacement(request: Any, answer: Any) -> Any:
        own_id = getattr(request, "id", None)
        if own_id is None or b'"seq"' not in answer.body:
            return decode(request, answer)
        import json

        body = json.loads(answer.body) | {"id": own_id}
        return decode(request, replace(answer, body=json.dumps(body).encode()))

    with (
        patch.object(dispatch, "encode", encode_replacement),
        patch.object(dispatch, "decode", decode_replacement),
        patch.object(server_selection, "encode", encode_replacement),
        patch.object(server_selection, "decode", decode_replacement),
    ):
        yield


def _is_flipped_only(record: LeaseRecord, _now: float) -> bool:
    return record.phase in (LeasePhase.HELD, LeasePhase.SUSPECT)


@contextmanager
def _flag_forgotten() -> Iterator[None]:
    original = voting_rules.initial_voter_state

    def replacement(disk: DiskImage, **members: Any) -> VoterState:
        return original(
            replace(disk, ballot=disk.ballot and replace(disk.ballot, may_lack_records=False)),
            **members,
        )

    with patch.object(voting_rules, "initial_voter_state", replacement):
        yield


@contextmanager
def _dead_ids_kept_back() -> Iterator[None]:
    original = LogReplicator.add

    def add(self: LogReplicator, records: tuple[Record, ...]) -> None:
        original(self, tuple([each for each in records if not isinstance(each, CheckoutTombstone)]))

    with patch.object(LogReplicator, "add", add):
        yield


@contextmanager
def _vote_kept_back() -> Iterator[None]:
    original = Replica._hand_over

    def hand_over(self: Replica, now: float) -> None:
        with patch.object(DurableState, "save_vote", lambda *_: None):
            original(self, now)

    with patch.object(Replica, "_hand_over", hand_over):
        yield


@contextmanager
def _lease_from_answer() -> Iterator[None]:
    original = Replica.handle_response

    def answered(self: Replica, reply: Any, now: float) -> None:
        original(self, reply, now)
        if self.replication is not None and isinstance(reply, HeartbeatResponse):
            self.replication.lease_start = now

    with patch.object(Replica, "handle_response", answered):
        yield


@contextmanager
def _one_confirms_all() -> Iterator[None]:
    original = LogReplicator._acknowledge

    def acknowledge(self: LogReplicator, *args: Any) -> None:
        original(self, *args)
        self.committed = self.op

    with patch.object(LogReplicator, "_acknowledge", acknowledge):
        yield


@contextmanager
def _asked_again_in_vain() -> Iterator[None]:
    original = CheckoutHandler._handle_retry

    def repeat(self: CheckoutHandler, *args: Any) -> Any:
        with patch.object(MasterTermState, "extend_lease", lambda *_: None):
            return original(self, *args)

    with patch.object(CheckoutHandler, "_handle_retry", repeat):
        yield


@contextmanager
def _renewed_late() -> Iterator[None]:
    original = LeaseTable._schedule

    def replacement(self: LeaseTable, record: LeaseRecord) -> None:
        original(self, record)
        record.renew_at = record.confirmed_at + 0.7 * record.ttl_s

    with patch.object(LeaseTable, "_schedule", replacement):
        yield


def _all_taken_back(self: LeaseTable, _ids: frozenset[str]) -> None:
    self.pending_checkins.clear()


@contextmanager
def _nothing_written() -> Iterator[None]:
    original = DurableState.append

    def add(self: DurableState, *args: Any, **members: Any) -> None:
        original(self, *args, **members)
        self.effects[:] = [each for each in self.effects if not isinstance(each, AppendRecords)]

    with patch.object(DurableState, "append", add):
        yield


@contextmanager
def _groups_forgotten() -> Iterator[None]:
    def without_owners(table: SeatTable) -> SharingGroupIndex:
        groups = SharingGroupIndex(table)
        groups._owners.clear()
        return groups

    with patch.object(term_state, "SharingGroupIndex", without_owners):
        yield


def _extended_by_a_ttl(self: MasterTermState, grant: SeatGrant, now: float) -> None:
    self.expiry_schedule.set_expiry(grant.id, now + timing.with_drift_margin_s(grant.ttl_s))


@contextmanager
def _borrowed_replicated_as_leases() -> Iterator[None]:
    original = LogReplicator.add

    def as_lease(record: Record) -> Record:
        if isinstance(record, CheckoutTombstone) or record.grant is None:
            return record
        return replace(record, grant=replace(record.grant, borrowed_until=0.0))

    def add(self: LogReplicator, records: tuple[Record, ...]) -> None:
        original(self, tuple(map(as_lease, records)))

    with patch.object(LogReplicator, "add", add):
        yield


def _not_signed(**known: Any) -> Patched:
    """Leave a part of the answer out of the signed text, on both sides."""

    @contextmanager
    def off() -> Iterator[None]:
        text = signatures.signed_payload

        def signed_answer(nonce: str, status: int, digest: str, body: bytes) -> bytes:
            parts: dict[str, Any] = {
                "subject": nonce,
                "status": status,
                "license_digest": digest,
                "body": body,
            }
            return text(**parts | known)

        def sign(signer: Any, nonce: bytes, digest: bytes, reply: Any) -> Any:
            key = signer.key
            content = signed_answer(nonce.decode(), reply.status, digest.decode(), reply.body)
            value = f"{digest.decode()}.{key.public_key().public_bytes_raw().hex()}."
            header = (b"palclient-signature", f"{value}{key.sign(content).hex()}".encode())
            return replace(reply, headers=(*reply.headers, header))

        with (
            patch.object(guard.ResponseSigner, "_add_signature", sign),
            patch.object(signatures, "signed_payload", signed_answer),
        ):
            yield

    return off


def _no_objection(words: str) -> Patched:
    """Ignore one of the objections to a grant."""
    original = signatures.SignedLicense.explain_rejection

    def objection(self: signatures.SignedLicense, *args: Any) -> str:
        found = original(self, *args)
        return "" if words in found else found

    return _attribute(signatures.SignedLicense, "explain_rejection", objection)


def _unsigned_accepted(self: signatures.ResponseVerifier, answer: Any, nonce: str) -> str:
    return _OBJECTION(self, answer, nonce) if answer.signature else ""


def _unsigned_counts(self: signatures.ResponseVerifier, answer: Any, *asked: Any) -> Any:
    return _CHECKED(self, answer, *asked) if answer.signature else answer


def _known_license_suffices(self: signatures.ResponseVerifier, answer: Any, subject: str) -> Any:
    known = self._licenses.get(answer.signature.partition(".")[0])
    return known or _LICENSE_OF(self, answer, subject)


def _evidence_not_checked(
    self: BorrowedSeatRecord, owner: Any, now: float, _check: Any = None
) -> str:
    return _SEAT_OBJECTION(self, owner, now)


@contextmanager
def _every_key_accepted() -> Iterator[None]:
    class Everything(frozenset[str]):
        def __contains__(self, _key: object) -> bool:
            return True

    read = signed.read_signed_license

    def read_signed_license(*args: Any) -> Any:
        found = read(*args)
        return found and values.replace(found, server_keys=Everything())

    with patch.object(signed, "read_signed_license", read_signed_license):
        yield


def _both(*offs: Patched) -> Patched:
    @contextmanager
    def all_off() -> Iterator[None]:
        with ExitStack() as stack:
            for off in offs:
                stack.enter_context(off())
            yield

    return all_off


_OBJECTION = signatures.ResponseVerifier.explain_untrusted
_CHECKED = signatures.ResponseVerifier.verify
_LICENSE_OF = signatures.ResponseVerifier._verify_signature
_SEAT_OBJECTION = BorrowedSeatRecord.explain_unusable
_LEASE_ENDLESS: Patched = _attribute(
    Replica, "lease_until", property(lambda self: NEVER if self.replication else LONG_AGO)
)
_TABLE_DEAD: Patched = _attribute(SeatTable, "get_tombstone", lambda _self, _identity: None)

_ALL = (
    Mutation(
        rule="E1 a node remembers its votes after a restart",
        off=_votes_forgotten,
        profiles=("reboots",),
    ),
    Mutation(
        rule="E1 and E2: votes are remembered, and a restarted node waits",
        off=_both(_votes_forgotten, _no_wait_after_start),
        directed="two votes",
    ),
    Mutation(
        rule="E1 one vote per term",
        off=_attribute(voting_rules, "can_vote_for", lambda *_: True),
        directed="duel",
    ),
    Mutation(
        rule="E1 voters respect a live master",
        off=_attribute(VoterState, "master_alive_until", lambda *_args, **_members: LONG_AGO),
    ),
    Mutation(
        rule="E2 a restarted node waits E before it votes",
        off=_no_wait_after_start,
        directed="restarted",
    ),
    Mutation(
        rule="E2 a node that lost records waits a full ttl",
        off=_losses_forgotten,
        directed="lost records",
    ),
    Mutation(
        rule="E2 only a table without gaps is acknowledged",
        off=_attribute(DurableState, "can_append", lambda *_: True),
        profiles=("pieces", "flapping"),
    ),
    Mutation(
        rule="E2 another node's table counts when its last piece is there",
        off=_half_a_table_adopted,
        profiles=("pieces",),
    ),
    Mutation(
        rule="E2 a piece that comes late or twice is ignored",
        off=_attribute(SnapshotFetcher, "is_expected", lambda *_: True),
        profiles=("pieces",),
    ),
    Mutation(
        rule="E2 a node drops what no later master knows",
        off=_own_records_kept,
        directed="own records",
    ),
    Mutation(
        rule="E2 after a loss, only later messages show that nothing is missing",
        off=_attribute(DurableState, "_first_trusted_term", lambda *_: LONG_AGO),
        directed="late message",
    ),
    Mutation(
        rule="E3 a new master continues from the furthest table of its voters",
        off=_voters_tables_ignored,
        directed="apart",
    ),
    Mutation(
        rule="E3 the barrier lasts as long as a transfer advances",
        off=_attribute(Replica, "_extend_barrier", lambda *_: None),
        directed="long transfer",
    ),
    Mutation(rule="E3 every held seat gets a full ttl", off=_no_full_ttl),
    Mutation(
        rule='G2 a new master knows the leases (grants="flexnet")',
        off=_attribute(replica, "FLEXNET", REPLICATED),
        profiles=("full", "mixed"),
    ),
    Mutation(
        rule="E4 a second node has the record before the answer is sent",
        off=_answers_before_replication,
    ),
    Mutation(
        rule="E5 a master serves no longer than its lease",
        off=_LEASE_ENDLESS,
    ),
    Mutation(
        rule="G4 no acknowledgement for an older term",
        off=_old_terms_accepted,
        redundant="by E5 a master has stopped serving before another can be elected",
    ),
    Mutation(
        rule="G4 and E5 together",
        off=_both(_old_terms_accepted, _LEASE_ENDLESS),
    ),
    Mutation(
        rule="G3 a repeated request takes one seat",
        off=_attribute(
            CheckoutHandler,
            "_handle_retry",
            lambda self, ask, _held, waited, now: self._handle_new(ask, waited, now),
        ),
    ),
    Mutation(rule="dead ids stay dead", off=_TABLE_DEAD, profiles=("slow",)),
    Mutation(
        rule="a seat stays occupied for the whole ttl",
        off=_attribute(timing, "with_drift_margin_s", lambda ttl_s: 0.8 * ttl_s),
        directed="cut off",
    ),
    Mutation(
        rule="the client subtracts 2 % and a guard from the ttl",
        off=_attribute(lease_record, "valid_until", lambda sent, ttl, waited: sent + waited + ttl),
    ),
    Mutation(
        rule="the ttl starts when the request is sent",
        off=_deadline_from_receipt,
        profiles=("slow",),
    ),
    Mutation(
        rule="`valid` is computed when it is read",
        off=_attribute(LeaseRecord, "is_valid", _is_flipped_only),
        directed="asleep",
    ),
    Mutation(rule="a checkout keeps one id for life", off=_new_id_each_time, directed="lost reply"),
    Mutation(
        rule="a denied request is not sent to another node",
        off=_attribute(protocol, "NOT_SERVING", protocol.NOT_SERVING | {"seats-taken"}),
        directed="full pool",
    ),
    Mutation(
        rule="answers of a deposed master are rejected",
        off=_believes_every_master,
        directed="stale master",
    ),
    Mutation(
        rule="E4 each operation waits for its own acknowledgement",
        off=_one_confirms_all,
        directed="half acknowledged",
    ),
    Mutation(
        rule="E5 the master's lease starts when a heartbeat is sent",
        off=_lease_from_answer,
        directed="slow answers",
    ),
    Mutation(
        rule="E6 a vote for a successor is used up",
        off=_vote_kept_back,
        directed="late transfer",
    ),
    Mutation(
        rule="E2 a second restart does not hide that records are missing",
        off=_flag_forgotten,
        directed="lost twice",
    ),
    Mutation(
        rule="E2 a node without history respects the history of others",
        off=_attribute(voting_rules, "has_history", lambda *_: False),
        directed="wiped",
    ),
    Mutation(
        rule="the next master knows the dead ids",
        off=_dead_ids_kept_back,
        directed="late try",
    ),
    Mutation(
        rule="G3 a repeated request renews the lease",
        off=_asked_again_in_vain,
        directed="asked again",
    ),
    Mutation(
        rule="E3 no `seq` is used twice",
        off=_attribute(durable_state, "first_fencing_token", lambda _term: 0),
        directed="numbers",
    ),
    Mutation(
        rule="a refusal says when the request may still take effect",
        off=_attribute(node, "_mark_indeterminate", lambda refused: refused),
        directed="lonely",
    ),
    Mutation(
        rule="first come, first served",
        off=_attribute(allocator.SeatAllocator, "_queued_ahead", lambda *_: ()),
        directed="line",
    ),
    Mutation(
        rule="the wait queue survives a failover",
        off=_attribute(term_state, "CheckoutWaitQueue", lambda _held: CheckoutWaitQueue(())),
        directed="line",
    ),
    Mutation(
        rule="a parked request is dropped with its client",
        off=_attribute(LongPollQueue, "discard", lambda *_: None),
        directed="gone",
    ),
    Mutation(
        rule="a place in the wait queue can be given up",
        off=_attribute(LeaseTable, "queue_checkin", lambda *_args, **_members: None),
        directed="left line",
    ),
    Mutation(
        rule="E7 written records are read at the next start",
        off=_nothing_written,
        directed="blackout",
    ),
    Mutation(
        rule="E7 a master's own copy counts when it is flushed",
        off=_attribute(VirtualNode, "is_blocked", False),
        directed="sent before flush",
    ),
    Mutation(
        rule="E7 a node acknowledges records when they are flushed",
        off=_attribute(driver, "_is_replication", lambda _effect: True),
        directed="acknowledged before flush",
    ),
    Mutation(
        rule="E7 a ballot follows the records that it calls complete",
        off=_attribute(Disk, "save_ballot", lambda self, ballot: setattr(self, "ballot", ballot)),
        directed="complete too early",
    ),
    Mutation(
        rule="a return is repeated until a master confirms it",
        off=_attribute(LeaseTable, "confirm_checkins", _all_taken_back),
        directed="given up",
    ),
    Mutation(
        rule="K1 only the publisher's key makes a license",
        off=_attribute(signed, "check_signature", lambda *_args, **_members: SignatureStatus.VALID),
        profiles=("strangers",),
    ),
    Mutation(
        rule="K2 an answer is signed together with the nonce of its request",
        off=_not_signed(subject="0"),
        profiles=("strangers",),
    ),
    Mutation(
        rule="K2 an answer is signed together with its status",
        off=_not_signed(status=200),
        profiles=("strangers",),
    ),
    Mutation(
        rule="K2 the whole body of an answer is signed",
        off=_not_signed(body=b""),
        profiles=("strangers",),
    ),
    Mutation(
        rule="K3 an answer that fails a check counts as none",
        off=_both(
            _attribute(signatures.ResponseVerifier, "verify", lambda _self, answer, *_: answer),
            _attribute(signatures.ResponseVerifier, "explain_untrusted", lambda *_: ""),
        ),
        profiles=("strangers",),
    ),
    Mutation(
        rule="K4 a client with keys believes no unsigned answer",
        off=_both(
            _attribute(signatures.ResponseVerifier, "verify", _unsigned_counts),
            _attribute(signatures.ResponseVerifier, "explain_untrusted", _unsigned_accepted),
        ),
        profiles=("strangers",),
    ),
    Mutation(
        rule="K5 only servers count that the publisher has licensed",
        off=_every_key_accepted,
        profiles=("strangers",),
    ),
    Mutation(
        rule="K5 a grant is for a licensed feature",
        off=_both(
            _no_objection("no signed line"),
            _attribute(
                signatures.SignedLicense, "filter_unlicensed", lambda _self, answer, *_: answer
            ),
        ),
        profiles=("strangers",),
    ),
    Mutation(
        rule="K5 a lease is renewed or denied by a server licensed for its feature",
        off=_attribute(
            signatures.SignedLicense, "filter_unlicensed", lambda _self, answer, *_: answer
        ),
        profiles=("strangers",),
    ),
    Mutation(
        rule="K5 a grant is for a license that has not expired",
        off=_no_objection("has expired"),
        profiles=("strangers",),
    ),
    Mutation(
        rule="K5 a grant is for no more seats than the license has",
        off=_no_objection("has only"),
        profiles=("strangers",),
    ),
    Mutation(
        rule="K6 only the check of the license is cached, not that of an answer",
        off=_attribute(signatures.ResponseVerifier, "_verify_signature", _known_license_suffices),
        profiles=("strangers",),
    ),
    Mutation(
        rule="K7 the servers of a test triad sign",
        off=_attribute(
            guard.ResponseSigner, "_add_signature", lambda _signer, _subject, _digest, reply: reply
        ),
        profiles=("strangers",),
    ),
    Mutation(
        rule="B1 a borrowed seat is kept until its end without renewals",
        off=_both(
            _attribute(MasterTermState, "extend_lease", _extended_by_a_ttl),
            _attribute(MasterTermState, "is_within_borrow_period", lambda *_: False),
        ),
        profiles=("borrowed",),
    ),
    Mutation(
        rule="B1 a borrowed seat is flushed before the answer is sent",
        off=_attribute(seats, "has_borrowed_seat", lambda _records: False),
        directed="borrowed in the dark",
    ),
    Mutation(
        rule="B2 a borrowed seat is for one computer and one user",
        off=_attribute(BorrowedSeatRecord, "explain_other_owner", lambda *_: ""),
        profiles=("borrowed",),
    ),
    Mutation(
        rule="B2 the signature of a borrowed seat is checked at each use",
        off=_attribute(BorrowedSeatRecord, "explain_unusable", _evidence_not_checked),
        profiles=("strangers",),
    ),
    Mutation(
        rule="B3 a seat whose return may have been served is not used",
        off=_attribute(BorrowedSeatRecord, "after_return", lambda self, _ended: self),
        profiles=("borrowed",),
    ),
    Mutation(
        rule="B4 a new master, too, keeps BORROW_LOWWATER seats for the network",
        off=_attribute(allocator, "check_borrow_lowwater", lambda *_: None),
        directed="low water",
    ),
    Mutation(
        rule="B5 a clock behind that of the servers gains no time",
        off=_attribute(
            seat_files,
            "_compute_local_end",
            lambda body, _sent_at: read_time(body, "borrowed_until"),
        ),
        profiles=("borrowed",),
    ),
    Mutation(
        rule="B5 a clock that was set back ends the use of a borrowed seat",
        off=_attribute(seat_files, "CLOCK_SLACK_S", 1e12),
        directed="set back",
    ),
    Mutation(
        rule="B6 a borrowed seat is still borrowed at the next master",
        off=_borrowed_replicated_as_leases,
        directed="disks in turn",
    ),
    Mutation(
        rule="shared seats stay taken until the last window closes",
        off=_attribute(SharingGroupIndex, "plan_ownership_transfer", lambda *_: ()),
        profiles=("shared",),
    ),
    Mutation(
        rule="the next master knows who shares seats",
        off=_groups_forgotten,
        profiles=("shared",),
    ),
    Mutation(
        rule="renewals are so early that a failover fits into the rest",
        off=_renewed_late,
        profiles=("one fault",),
    ),
)
MUTATIONS: dict[str, Mutation] = {mutation.rule: mutation for mutation in _ALL}

"""Scenarios for the rules that random faults do not reach.

Each returns the names of the checks that failed; none when the product is correct.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from fakeserver.model.events import Effect, Event, JournalLine, PeerReply
from fakeserver.model.peer_messages import AppendRequest, Message, TableChunkResponse
from palclient.errors import PalError, SeatsTaken
from palserver.model.timing import failover_s
from tests.simulation.fake_triad.clients import VirtualClient
from tests.simulation.fake_triad.directed_history import (
    DirectedHistory,
    apart_for,
    ask_often,
    failed_checks,
    ignore_result,
)
from tests.simulation.fake_triad.directed_service import QUEUE_AND_RECORDS
from tests.simulation.fake_triad.history import FEATURE, HEARTBEAT_S
from tests.simulation.fake_triad.nodes import Disk, VirtualNode, may_serve, taken_seats
from tests.simulation.fake_triad.profiles import Profile

AfterTurn = Callable[[VirtualNode, tuple[Effect, ...]], None]


def lost_reply() -> tuple[str, ...]:
    """Lose the answer to a checkout; after its retry the client must hold one seat (G3)."""
    sim = DirectedHistory()
    client, primary = sim.clients[0], sim.nodes[0]
    sim.world.conditions.cut.add((primary.name, client.name))
    sim.world.after(0.5, sim.world.conditions.cut.clear)
    sim.checkout(client)
    held = sum(taken_seats(primary).values())
    return () if held == 1 else (f"exactly once: {held} seats for one checkout",)


def full_pool() -> tuple[str, ...]:
    """Take all seats; a client that is denied must not try the other nodes (G6)."""
    sim = DirectedHistory()
    first, second = sim.clients[0], sim.clients[1]
    sim.checkout(first, count=sim.profile.seats)
    asked: list[tuple[str, str]] = []
    for node in sim.nodes:
        original = node.ask
        node.ask = _counted(asked, node.name, original)  # type: ignore[method-assign]
    sim.world.run_until(sim.world.now + 0.1)
    sim.checkout(second, timeout_s=1.0)
    others = [name for name, client in asked if name != "primary" and client == second.name]
    return (f"denial: {len(others)} requests to nodes that are not master",) if others else ()


def _counted(
    asked: list[tuple[str, str]], name: str, original: Callable[..., None]
) -> Callable[..., None]:
    def ask(key: tuple[str, int], request: object, reply: object) -> None:
        asked.append((name, key[0]))
        original(key, request, reply)

    return ask


def stale_master() -> tuple[str, ...]:
    """Have a node claim to serve in an old term; clients must not believe it."""
    sim = DirectedHistory()
    client, primary = sim.clients[0], sim.nodes[0]
    sim.checkout(client)
    lease_id = next(iter(client.records))
    client.checkin(lease_id)
    primary.pause()
    sim.world.run_until(sim.world.now + 3 * failover_s(HEARTBEAT_S))
    _, ended = sim.checkout(client)
    if ended != [None] or client.knowledge.topology.term < 2:
        return ("liveness: no second master",)
    _speak_for(primary, term=1)
    primary.is_paused = False
    sim.nodes[1].pause()
    _, ended = sim.checkout(client, timeout_s=1.0)
    return ("stale master believed",) if ended == [None] else ()


def _speak_for(node: object, *, term: int) -> None:
    """Have a node grant everything in an old term, as the fault ``stale_master`` does."""
    import json

    def ask(_key: object, request: object, reply: Callable[[int, bytes], object]) -> None:
        body = json.loads(request.body or b"{}")  # type: ignore[attr-defined]
        speaker = {
            "node": "27000@primary",
            "role": "primary",
            "cluster": "5eed0000-0000-4000-8000-000000000000",
            "term": term,
        }
        grant = {
            "id": request.target.rsplit("/", 1)[-1],  # type: ignore[attr-defined]
            "feature": body.get("feature"),
            "version": "0",
            "count": 1,
            "seq": 1,
            "ttl_s": 8.0,
        }
        reply(
            201,
            json.dumps(
                speaker
                | grant
                | {"renew_s": 3.0, "granted_at": "", "nonce": body.get("nonce"), "waited_s": 0.0}
            ).encode(),
        )

    node.ask = ask  # type: ignore[attr-defined]


def apart() -> tuple[str, ...]:
    """Kill the primary after a grant through the tertiary (G2, E3).

    Before that, the link between primary and secondary is cut.
    """
    sim = DirectedHistory()
    primary, secondary = sim.nodes[0], sim.nodes[1]
    sim.world.conditions.cut |= {("primary", "secondary"), ("secondary", "primary")}
    sim.world.run_until(sim.world.now + 2)
    client = sim.clients[0]
    _, ended = sim.checkout(client, timeout_s=0.5)
    primary.crash()
    sim.world.run_until(sim.world.now + 2 * failover_s(HEARTBEAT_S))
    if ended != [None] or not may_serve(secondary):
        return ("liveness: the secondary does not serve",)
    return tuple(violation.checker for violation in sim.checks.violations)


def long_transfer() -> tuple[str, ...]:
    """Elect a node whose only partner needs several times E to fetch the table (E3)."""
    seats = 1_500
    sim = DirectedHistory(profile=Profile(seats=seats, piece_records=1))
    primary, secondary, tertiary = sim.nodes
    sim.checks.last_fault_at = float("inf")
    tertiary.crash()
    _, ended = sim.checkout(sim.clients[0], count=seats, timeout_s=30.0)
    primary.crash()
    tertiary.start()
    sim.world.run_until(sim.world.now + 10 * failover_s(HEARTBEAT_S))
    if ended != [None] or not may_serve(secondary):
        return ("liveness: the secondary does not serve",)
    return failed_checks(sim)


def own_records() -> tuple[str, ...]:
    """Have two clients ask a master that reaches no other node, and the next master (E2).

    The next one gives the second client the seat that the old master gave to the first. When that
    returns, it must forget the seat that it had given to the second.
    """
    sim = DirectedHistory()
    others = ("secondary", "tertiary")
    cut = {("primary", other) for other in others} | {(other, "primary") for other in others}
    sim.world.conditions.cut |= cut
    sim.checks.last_fault_at = float("inf")
    ended: list[PalError | None] = []
    for client, timeout_s in zip(sim.clients, (0.3, 8.0), strict=False):
        client.checkout(FEATURE, 1, timeout_s, 0.0, lambda _id, error: ended.append(error))
        sim.world.run_until(sim.world.now + 0.05)
    sim.world.run_until(sim.world.now + 1.5 * failover_s(HEARTBEAT_S))
    sim.world.conditions.cut -= cut
    sim.world.run_until(sim.world.now + 3 * sim.ttl_s)
    if len(ended) != 2 or ended[0] is None or ended[1] is not None:
        return ("liveness: the second client has no seat, or the first has one",)
    sim.checks.at_the_end()
    return failed_checks(sim)


def asleep() -> tuple[str, ...]:
    """Suspend a client that holds the pool for longer than its leases last.

    After the resume, `valid` must not report the leases as held.
    """
    sim = DirectedHistory()
    first, second = sim.clients[0], sim.clients[1]
    _, ended = sim.checkout(first, count=sim.profile.seats, timeout_s=0.5)
    first.sleep()
    granted: list[PalError | None] = []
    second.checkout(FEATURE, 1, 8.0, 2 * sim.ttl_s, lambda _id, error: granted.append(error))
    sim.world.run_until(sim.world.now + 2 * sim.ttl_s)
    return (
        failed_checks(sim)
        if [*ended, *granted] == [None, None]
        else ("liveness: the seats of a suspended client are never freed",)
    )


def duel() -> tuple[str, ...]:
    """Have primary and secondary request a vote for the same term from the tertiary (E1).

    They cannot reach each other, and the second request arrives before the first candidate has used
    its vote.
    """
    found: set[str] = set()
    for tenths in range(0, 8, 2):
        sim = DirectedHistory()
        primary, client = sim.nodes[0], sim.clients[0]
        sim.world.conditions.cut |= {("primary", "secondary"), ("secondary", "primary")}
        sim.world.run_until(sim.world.now + failover_s(HEARTBEAT_S))
        sim.world.conditions.delay_s = (0.5, 0.5)  # from here on the checks never assume calm
        sim.checks.last_fault_at = float("inf")
        sim.world.run_until(sim.world.now + 2)
        primary.crash()
        sim.world.after(tenths / 10, primary.start)
        for number in range(8):
            sim.world.after(number, partial(client.checkout, FEATURE, 1, 3.0, 0.0, ignore_result))
        sim.world.run_until(sim.world.now + 4 * failover_s(HEARTBEAT_S))
        found |= {violation.checker for violation in sim.checks.violations}
    return tuple(sorted(found))


def restarted() -> tuple[str, ...]:
    """Restart the tertiary after it has confirmed the primary's lease (E2).

    The secondary, which cannot reach the primary, then requests the tertiary's vote.
    """
    sim = DirectedHistory()
    # the secondary stands repeatedly, and the tertiary refuses
    apart_for(sim, failover_s(HEARTBEAT_S) + 1)
    tertiary = sim.nodes[2]
    tertiary.crash()
    sim.world.conditions.cut |= {("primary", "tertiary"), ("tertiary", "primary")}
    tertiary.start()
    ask_often(sim, failover_s(HEARTBEAT_S))
    return failed_checks(sim)


def lost_records() -> tuple[str, ...]:
    """Kill the primary after a grant through the tertiary, which loses unflushed records (E2)."""
    return _without_records(_loses_power)


def lost_twice() -> tuple[str, ...]:
    """As `lost_records`, but the tertiary restarts again before it hears a master (E2, E7).

    Its log is still incomplete.
    """

    def twice(tertiary: VirtualNode) -> None:
        _loses_power(tertiary)
        tertiary.world.run_until(tertiary.world.now + 0.1)
        tertiary.crash()
        tertiary.start()

    return _without_records(twice)


def late_message() -> tuple[str, ...]:
    """As `lost_records`, but an old message of the lost master then reaches the tertiary (E2).

    It follows on what the tertiary still has, and says nothing about what it lost.
    """
    sim = DirectedHistory()
    primary, _, tertiary = sim.nodes
    call_peer, messages = tertiary.call_peer, list[Message]()

    def listen(message: Message, reply: Callable[[Message], None]) -> None:
        messages.append(message)
        call_peer(message, reply)

    tertiary.call_peer = listen  # type: ignore[method-assign]
    tertiary.crash()
    tertiary.disk = Disk(fsync=False)
    tertiary.start()
    apart_for(sim, 2.0)
    _, ended = sim.checkout(sim.clients[0], timeout_s=0.5)
    primary.crash()
    _loses_power(tertiary)
    for message in messages:
        if isinstance(message, AppendRequest):
            call_peer(message, lambda _reply: None)
            break
    sim.world.run_until(sim.world.now + 1.5 * sim.ttl_s)
    return failed_checks(sim) if ended == [None] else ("liveness: no seat was granted",)


def wiped() -> tuple[str, ...]:
    """As `lost_records`, but the tertiary's disk is replaced (E2).

    A node without a log must respect the logs of the others.
    """
    return _without_records(_is_replaced)


def disks_in_turn() -> tuple[str, ...]:
    """Lend the whole pool, then replace the disk of one node after the other (B6)."""
    sim = DirectedHistory()
    sim.checks.last_fault_at = float("inf")
    client, other = sim.clients[:2]
    for _ in range(sim.profile.seats):
        client.borrow(FEATURE, 600.0, 2.0, lambda *_: None)
    sim.world.run_until(sim.world.now + 1)
    ended: list[PalError | None] = []
    for node in sim.nodes:
        _is_replaced(node)
        sim.world.run_until(sim.world.now + 3 * sim.ttl_s)
        ended += sim.checkout(other, timeout_s=1.0)[1]
    is_full = all(isinstance(error, SeatsTaken) for error in ended)
    return failed_checks(sim) or (() if is_full else ("liveness: no master says that all is lent",))


def half_written() -> tuple[str, ...]:
    """As `lost_records`, but the tertiary is killed while it writes a master's update (E2, E7).

    Its log is still incomplete.
    """
    return tuple(
        sorted(
            {
                each
                for loses in (_loses_power, _is_replaced)
                for kept in range(6)
                for each in _half_written(loses, kept)
            }
        )
    )


def _half_written(lose: Callable[[VirtualNode], None], kept: int) -> tuple[str, ...]:
    sim = DirectedHistory()
    primary, _, tertiary = sim.nodes
    apart_for(sim, 2.0)
    _, ended = sim.checkout(sim.clients[0], timeout_s=0.5)
    lose(tertiary)
    handle = tertiary.handle

    def fatal(event: Event, *, not_before: float = 0.0) -> None:
        if isinstance(event, PeerReply) and isinstance(event.message, TableChunkResponse):
            tertiary.crash_after = kept
        handle(event, not_before=not_before)

    tertiary.handle = fatal  # type: ignore[method-assign]
    sim.world.run_until(sim.world.now + 1)
    tertiary.handle = handle  # type: ignore[method-assign]
    primary.crash()
    tertiary.start()
    sim.world.run_until(sim.world.now + 1.5 * sim.ttl_s)
    return (
        failed_checks(sim)
        if ended == [None] and tertiary.start_count == 3
        else ("liveness: no table arrived",)
    )


def sent_before_flush() -> tuple[str, ...]:
    """Have a master lose power while it flushes a grant that only the tertiary has (E7).

    The next master is elected without the tertiary, so nobody may have been told of the grant.
    """
    sim = DirectedHistory()
    primary, _, tertiary = sim.nodes
    return _lost_in_flush(sim, loser=primary, other=tertiary)


def acknowledged_before_flush() -> tuple[str, ...]:
    """As `sent_before_flush`, but the tertiary loses power, and the primary is killed (E7)."""
    sim = DirectedHistory()
    primary, _, tertiary = sim.nodes
    return _lost_in_flush(sim, loser=tertiary, other=primary)


def _lost_in_flush(
    sim: DirectedHistory, *, loser: VirtualNode, other: VirtualNode
) -> tuple[str, ...]:
    apart_for(sim, 2.0)
    for node in sim.nodes:
        node.disk.fsync = True
        node.disk.flush()
    loser.flush_s, loser.keep_in_flush = 0.5, 0
    sim.checkout(sim.clients[0], timeout_s=0.5)
    other.crash()
    sim.world.conditions.cut.clear()
    loser.start()
    sim.world.run_until(sim.world.now + 1.5 * sim.ttl_s)
    is_played = loser.start_count == 2 and any(map(may_serve, sim.nodes))
    return failed_checks(sim) if is_played else ("liveness: no power cut, or no new master",)


def complete_too_early() -> tuple[str, ...]:
    """As `wiped`, but first the tertiary loses power while it writes the master's table (E2, E7).

    A part of the table is left, or nothing.
    """
    return tuple(sorted({each for kept in range(3) for each in _complete_too_early(kept)}))


def _complete_too_early(kept: int) -> tuple[str, ...]:
    sim = DirectedHistory()
    primary, _, tertiary = sim.nodes
    apart_for(sim, 2.0)
    _, ended = sim.checkout(sim.clients[0], timeout_s=0.5)
    tertiary.crash()
    tertiary.disk = Disk(fsync=True)
    tertiary.flush_s = 0.02
    handle = tertiary.handle

    def fatal(event: Event, *, not_before: float = 0.0) -> None:
        if isinstance(event, PeerReply) and isinstance(event.message, TableChunkResponse):
            tertiary.keep_in_flush = kept
        handle(event, not_before=not_before)

    tertiary.handle = fatal  # type: ignore[method-assign]
    tertiary.start()
    sim.world.run_until(sim.world.now + 1)
    tertiary.handle = handle  # type: ignore[method-assign]
    primary.crash()
    tertiary.start()
    sim.world.run_until(sim.world.now + 1.5 * sim.ttl_s)
    is_played = ended == [None] and tertiary.start_count == 3
    return failed_checks(sim) if is_played else ("liveness: no table arrived",)


def _is_replaced(tertiary: VirtualNode) -> None:
    tertiary.crash()
    tertiary.disk = Disk(fsync=False)
    tertiary.start()


def _loses_power(tertiary: VirtualNode) -> None:
    tertiary.disk.fsync = False
    tertiary.crash(power_cut=True)
    tertiary.start()


def _without_records(lose: Callable[[VirtualNode], None]) -> tuple[str, ...]:
    sim = DirectedHistory()
    primary, _, tertiary = sim.nodes
    apart_for(sim, 2.0)
    _, ended = sim.checkout(sim.clients[0], timeout_s=0.5)
    primary.crash()
    lose(tertiary)
    sim.world.run_until(sim.world.now + 1.5 * sim.ttl_s)
    return failed_checks(sim) if ended == [None] else ("liveness: no seat was granted",)


def two_votes() -> tuple[str, ...]:
    """Restart the tertiary between its vote for the primary and the first heartbeat (E1, E2).

    The secondary then requests a vote for the same term.
    """
    found: set[str] = set()
    for tenths in range(0, 10, 2):
        sim = DirectedHistory()
        primary, secondary, tertiary = sim.nodes
        apart_for(sim, 0.1)
        primary.crash()
        secondary.crash()
        sim.world.run_until(sim.world.now + failover_s(HEARTBEAT_S))
        sim.world.conditions.delay_s = (0.3, 0.3)
        primary.start()
        sim.world.after(tenths / 10, secondary.start)
        tertiary.after_turn = _starts_anew_after_vote(sim.checks.after_node)
        ask_often(sim, 3 * failover_s(HEARTBEAT_S))
        found |= set(failed_checks(sim))
    return tuple(sorted(found))


def half_acknowledged() -> tuple[str, ...]:
    """Isolate the master between the acknowledgements of two operations (E4).

    The first is acknowledged while the second is decided; the second must not be answered.
    """
    sim = DirectedHistory()
    primary, first, second = sim.nodes[0], *sim.clients[:2]
    sim.world.conditions.delay_s = (0.01, 0.01)
    sim.world.run_until(sim.world.now + 0.3)
    granted: list[str] = []
    for client, after_s in ((first, 0.0), (second, 0.005)):
        sim.world.after(after_s, partial(_ask, client, granted))
    # the first is on its way to the others, the second has arrived
    sim.world.run_until(sim.world.now + 0.018)
    sim.world.conditions.cut |= {(primary.name, other.config.role.value) for other in sim.nodes[1:]}
    sim.checks.last_fault_at = float("inf")
    sim.world.run_until(sim.world.now + 0.5)
    return (
        *(() if granted == [first.name] else (f"E4: {granted} got a grant",)),
        *failed_checks(sim),
    )


def _ask(client: VirtualClient, granted: list[str]) -> None:
    client.checkout(
        FEATURE,
        1,
        1.0,
        0.0,
        lambda _id, error: granted.append(client.name) if error is None else None,
    )


def slow_answers() -> tuple[str, ...]:
    """Isolate the master while all messages are slow; the others are then fast again.

    What the master receives late describes an old state (E5).
    """
    sim = DirectedHistory()
    apart_s = failover_s(HEARTBEAT_S)
    sim.checks.last_fault_at = float("inf")
    sim.world.conditions.delay_s = (0.7, 0.7)
    sim.world.run_until(sim.world.now + 2 * apart_s)
    sim.world.conditions.cut |= {("primary", "secondary"), ("primary", "tertiary")}
    sim.world.run_until(sim.world.now + 1.5)  # its last answers arrive
    sim.world.conditions.cut |= {("secondary", "primary"), ("tertiary", "primary")}
    sim.world.conditions.delay_s = (0.001, 0.01)
    sim.world.run_until(sim.world.now + 0.7 * apart_s)
    ask_often(sim, 0.5 * apart_s)  # now the others have elected a master
    return failed_checks(sim)


def late_transfer() -> tuple[str, ...]:
    """Freeze a successor while it receives the mastership (E6).

    It resumes when another node is master; the two must not be in one term.
    """
    sim = DirectedHistory()
    primary, secondary, _ = sim.nodes
    primary.crash()
    sim.world.run_until(sim.world.now + 1.5 * failover_s(HEARTBEAT_S))
    after_turn = secondary.after_turn

    def watch(node: VirtualNode, effects: tuple[Effect, ...]) -> None:
        after_turn(node, effects)
        if any(isinstance(each, JournalLine) and each.name == "handed_over" for each in effects):
            primary.pause()

    secondary.after_turn = watch
    primary.start()
    sim.checks.last_fault_at = float("inf")
    sim.world.run_until(sim.world.now + 2 * failover_s(HEARTBEAT_S))
    secondary.after_turn = after_turn
    if not (primary.is_paused and may_serve(secondary)):
        return ("liveness: the master waits for a frozen successor",)
    sim.world.conditions.cut |= {("secondary", "primary"), ("primary", "secondary")}
    primary.thaw()
    ask_often(sim, failover_s(HEARTBEAT_S))
    return failed_checks(sim)


def _starts_anew_after_vote(after_turn: AfterTurn) -> AfterTurn:
    """Restart a node once, just after it has voted for the primary."""
    voted: list[Effect] = []

    def watch(node: VirtualNode, effects: tuple[Effect, ...]) -> None:
        after_turn(node, effects)
        votes = [
            each
            for each in effects
            if isinstance(each, JournalLine)
            and each.name == "voted"
            and each.facts["for"] == "primary"
        ]
        if votes and not voted:
            voted.extend(votes)
            node.world.after(0.0, node.crash)
            node.world.after(0.0, node.start)

    return watch


DIRECTED: dict[str, Callable[[], tuple[str, ...]]] = {
    "lost reply": lost_reply,
    "full pool": full_pool,
    "stale master": stale_master,
    "apart": apart,
    "long transfer": long_transfer,
    "own records": own_records,
    "asleep": asleep,
    "duel": duel,
    "restarted": restarted,
    "lost records": lost_records,
    "lost twice": lost_twice,
    "late message": late_message,
    "wiped": wiped,
    "disks in turn": disks_in_turn,
    "half written": half_written,
    "sent before flush": sent_before_flush,
    "acknowledged before flush": acknowledged_before_flush,
    "complete too early": complete_too_early,
    "two votes": two_votes,
    "half acknowledged": half_acknowledged,
    "slow answers": slow_answers,
    "late transfer": late_transfer,
    **QUEUE_AND_RECORDS,
}


def found_by(scenario: str) -> tuple[str, ...]:
    """Return what a scenario found; an exception in the product is a finding too."""
    try:
        return DIRECTED[scenario]()
    except Exception as error:  # noqa: BLE001  # any exception is a finding
        return (f"stopped: {error!r}",)

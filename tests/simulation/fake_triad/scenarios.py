"""Scripted election and replication scenarios that random faults rarely produce.

Each returns its failed checks, so an empty tuple means that it passed.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from functools import partial

from fakeserver.model.events import Effect, Event, JournalLine, PeerReply
from fakeserver.model.peer_messages import AppendRequest, Message, TableChunkResponse
from palclient.errors import PalError, SeatsTaken
from palserver.model.timing import failover_s
from tests.simulation.engine.clients import SimulatedClient
from tests.simulation.engine.history import FEATURE
from tests.simulation.engine.nodes import seats_by_checkout
from tests.simulation.fake_triad.history import HEARTBEAT_S
from tests.simulation.fake_triad.nodes import SimulatedDisk, SimulatedNodeProcess
from tests.simulation.fake_triad.profiles import FakeTriadFaultProfile
from tests.simulation.fake_triad.scripted_history import (
    ScriptedTriadSimulation,
    failed_checks,
    ignore_result,
    partition_candidates,
    send_steady_checkouts,
)
from tests.simulation.fake_triad.service_scenarios import SERVICE_SCENARIOS

StepCallback = Callable[[SimulatedNodeProcess, tuple[Effect, ...]], None]


def lost_checkout_response() -> tuple[str, ...]:
    """Check that a checkout that is retried after a lost response holds only one seat."""
    history = ScriptedTriadSimulation()
    client = history.clients[0]
    primary = history.nodes[0]
    history.world.network.cut_links.add((primary.name, client.name))
    history.world.after(0.5, history.world.network.cut_links.clear)
    history.checkout(client)
    held = sum(seats_by_checkout(primary).values())
    return () if held == 1 else (f"exactly once: {held} seats for one checkout",)


def denial_is_final() -> tuple[str, ...]:
    """Check that a client does not try the other nodes after the master denies it."""
    history = ScriptedTriadSimulation()
    holder = history.clients[0]
    denied_client = history.clients[1]
    history.checkout(holder, count=history.profile.seats)

    request_log: list[tuple[str, str]] = []
    for node in history.nodes:
        original = node.receive_request
        node.receive_request = _log_requests(request_log, node.name, original)  # type: ignore[method-assign]
    history.world.advance(0.1)

    history.checkout(denied_client, timeout_s=1.0)
    standby_requests = [
        name for name, client in request_log if name != "primary" and client == denied_client.name
    ]
    return (
        (f"denial: {len(standby_requests)} requests to nodes that are not master",)
        if standby_requests
        else ()
    )


def _log_requests(
    request_log: list[tuple[str, str]], name: str, original: Callable[..., None]
) -> Callable[..., None]:
    """Wrap a node's request handler so that it logs the node's and the client's name."""

    def receive_request(key: tuple[str, int], request: object, reply: object) -> None:
        request_log.append((name, key[0]))
        original(key, request, reply)

    return receive_request


def stale_master_grant() -> tuple[str, ...]:
    """Check that a client rejects a grant from a deposed master in an old term."""
    history = ScriptedTriadSimulation()
    client = history.clients[0]
    primary = history.nodes[0]
    history.checkout(client)

    lease_id = next(iter(client.records))
    client.checkin(lease_id)
    # Freeze the primary, so that the client sees a new master in a later term.
    primary.pause()
    history.world.advance(3 * failover_s(HEARTBEAT_S))

    _, errors = history.checkout(client)
    if errors != [None] or client.tracker.topology.term < 2:
        return ("liveness: no second master",)
    # Now only the old master grants, in term 1. The checkout must fail.
    _act_as_stale_master(primary, term=1)
    primary.is_paused = False
    history.nodes[1].pause()
    _, errors = history.checkout(client, timeout_s=1.0)
    return ("stale master: its grant was accepted",) if errors == [None] else ()


def _act_as_stale_master(node: object, *, term: int) -> None:
    """Make a node grant every request in the given term."""

    def grant_any_request(
        _key: object, request: object, reply: Callable[[int, bytes], object]
    ) -> None:
        """Respond as the primary with a one-seat grant, without consulting the seat table."""
        body = json.loads(request.body or b"{}")  # type: ignore[attr-defined]
        node_fields = {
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
                node_fields
                | grant
                | {"renew_s": 3.0, "granted_at": "", "nonce": body.get("nonce"), "waited_s": 0.0}
            ).encode(),
        )

    node.receive_request = grant_any_request  # type: ignore[attr-defined]


def grant_known_only_to_tertiary() -> tuple[str, ...]:
    """Check that a grant replicated only to the tertiary survives the primary's crash."""
    history = ScriptedTriadSimulation()
    primary = history.nodes[0]
    secondary = history.nodes[1]
    history.world.network.cut_links |= {("primary", "secondary"), ("secondary", "primary")}
    history.world.advance(2)

    client = history.clients[0]
    _, errors = history.checkout(client, timeout_s=0.5)
    primary.crash()
    history.world.advance(2 * failover_s(HEARTBEAT_S))

    if errors != [None] or not secondary.may_serve:
        return ("liveness: the secondary does not serve",)
    return tuple(violation.checker for violation in history.checks.violations)


def slow_table_transfer() -> tuple[str, ...]:
    """Check that an election succeeds if the table transfer outlasts the failover time."""
    # One record per message makes the transfer of this many seats slow.
    seats = 1_500
    history = ScriptedTriadSimulation(profile=FakeTriadFaultProfile(seats=seats, chunk_size=1))
    primary, secondary, tertiary = history.nodes
    history.checks.allow_lease_loss()
    # The tertiary misses the grant, so it needs the whole table when the secondary takes over.
    tertiary.crash()
    _, errors = history.checkout(history.clients[0], count=seats, timeout_s=30.0)

    primary.crash()
    tertiary.start()
    history.world.advance(10 * failover_s(HEARTBEAT_S))

    if errors != [None] or not secondary.may_serve:
        return ("liveness: the secondary does not serve",)
    return failed_checks(history)


def unreplicated_grants() -> tuple[str, ...]:
    """Check that a master that was partitioned drops its unreplicated grants on rejoining.

    It allocates seats to two clients. The first times out, and the next master gives that seat to
    the second, which must not end up with both.
    """
    history = ScriptedTriadSimulation()
    others = ("secondary", "tertiary")
    cut = {("primary", other) for other in others} | {(other, "primary") for other in others}
    history.world.network.cut_links |= cut
    history.checks.allow_lease_loss()
    errors: list[PalError | None] = []
    for client, timeout_s in zip(history.clients, (0.3, 8.0), strict=False):
        client.checkout(
            FEATURE,
            count=1,
            timeout_s=timeout_s,
            wait_s=0.0,
            on_done=lambda _id, error: errors.append(error),
        )
        history.world.advance(0.05)
    history.world.advance(1.5 * failover_s(HEARTBEAT_S))

    history.world.network.cut_links -= cut
    history.world.advance(3 * history.ttl_s)
    if len(errors) != 2 or errors[0] is None or errors[1] is not None:
        return ("liveness: the second client has no seat, or the first has one",)
    history.checks.check_final_state()
    return failed_checks(history)


def suspended_holder() -> tuple[str, ...]:
    """Check that a suspended client's leases are invalid before its seats are granted again."""
    history = ScriptedTriadSimulation()
    sleeper = history.clients[0]
    waiter = history.clients[1]
    _, errors = history.checkout(sleeper, count=history.profile.seats, timeout_s=0.5)

    sleeper.sleep()
    waiter_errors: list[PalError | None] = []
    waiter.checkout(
        FEATURE,
        count=1,
        timeout_s=8.0,
        wait_s=2 * history.ttl_s,
        on_done=lambda _id, error: waiter_errors.append(error),
    )
    history.world.advance(2 * history.ttl_s)
    return (
        failed_checks(history)
        if [*errors, *waiter_errors] == [None, None]
        else ("liveness: the seats of a suspended client are never freed",)
    )


def competing_candidates() -> tuple[str, ...]:
    """Check that only one master is elected when two candidates compete for the same term.

    The primary and secondary cannot reach each other. The tertiary receives the second vote request
    before the first candidate has used its vote.
    """
    failures: set[str] = set()
    # Vary the primary's restart delay, in tenths of a second, to provoke the race.
    for tenths in range(0, 8, 2):
        history = ScriptedTriadSimulation()
        primary = history.nodes[0]
        client = history.clients[0]
        history.world.network.cut_links |= {("primary", "secondary"), ("secondary", "primary")}
        history.world.advance(failover_s(HEARTBEAT_S))

        history.world.network.delay_s = (0.5, 0.5)
        history.checks.allow_lease_loss()
        history.world.advance(2)
        primary.crash()
        history.world.after(tenths / 10, primary.start)

        # Send a checkout every second, so that a second master would be noticed.
        for number in range(8):
            history.world.after(
                number,
                partial(
                    client.checkout,
                    FEATURE,
                    count=1,
                    timeout_s=3.0,
                    wait_s=0.0,
                    on_done=ignore_result,
                ),
            )
        history.world.advance(4 * failover_s(HEARTBEAT_S))
        failures |= {violation.checker for violation in history.checks.violations}
    return tuple(sorted(failures))


def restarted_voter() -> tuple[str, ...]:
    """Check that a restarted tertiary does not vote while the primary's master lease runs.

    The secondary, which cannot reach the primary, would otherwise become a second master.
    """
    history = ScriptedTriadSimulation()
    # The secondary keeps requesting votes, and the tertiary refuses.
    partition_candidates(history, failover_s(HEARTBEAT_S) + 1)
    tertiary = history.nodes[2]
    tertiary.crash()
    history.world.network.cut_links |= {("primary", "tertiary"), ("tertiary", "primary")}
    tertiary.start()
    send_steady_checkouts(history, failover_s(HEARTBEAT_S))
    return failed_checks(history)


def follower_loses_records() -> tuple[str, ...]:
    """Check that no valid lease is lost if the master dies and its only follower loses power."""
    return _lose_both_copies_of_grant(_restart_after_power_cut)


def second_restart_after_data_loss() -> tuple[str, ...]:
    """Check that a node that lost records still knows this after a second restart."""

    def restart_twice(tertiary: SimulatedNodeProcess) -> None:
        _restart_after_power_cut(tertiary)
        tertiary.world.advance(0.1)
        tertiary.crash()
        tertiary.start()

    return _lose_both_copies_of_grant(restart_twice)


def delayed_append_after_data_loss() -> tuple[str, ...]:
    """Check that a delayed append does not convince a node that its log is complete.

    The tertiary loses a grant in a power cut, and then receives an old message from the dead master
    that happens to continue its truncated log.
    """
    history = ScriptedTriadSimulation()
    primary, _, tertiary = history.nodes
    receive_peer_message = tertiary.receive_peer_message
    messages = list[Message]()

    def record_message(message: Message, reply: Callable[[Message], None]) -> None:
        messages.append(message)
        receive_peer_message(message, reply)

    tertiary.receive_peer_message = record_message  # type: ignore[method-assign]
    tertiary.crash()
    tertiary.disk = SimulatedDisk(fsync=False)
    tertiary.start()
    partition_candidates(history, 2.0)
    _, errors = history.checkout(history.clients[0], timeout_s=0.5)

    primary.crash()
    _restart_after_power_cut(tertiary)
    for message in messages:
        if isinstance(message, AppendRequest):
            receive_peer_message(message, lambda _reply: None)
            break
    history.world.advance(1.5 * history.ttl_s)
    return failed_checks(history) if errors == [None] else ("liveness: no seat was granted",)


def follower_disk_wiped() -> tuple[str, ...]:
    """Check that no valid lease is lost if the master dies and its follower is wiped."""
    return _lose_both_copies_of_grant(_restart_with_empty_disk)


def rolling_disk_replacement() -> tuple[str, ...]:
    """Check that borrowed seats survive the replacement of each node's disk in turn."""
    history = ScriptedTriadSimulation()
    history.checks.allow_lease_loss()
    client, other = history.clients[:2]
    for _ in range(history.profile.seats):
        client.borrow(FEATURE, for_s=600.0, timeout_s=2.0, on_done=lambda *_: None)
    history.world.advance(1)

    errors: list[PalError | None] = []
    for node in history.nodes:
        _restart_with_empty_disk(node)
        history.world.advance(3 * history.ttl_s)
        errors += history.checkout(other, timeout_s=1.0)[1]
    is_full = all(isinstance(error, SeatsTaken) for error in errors)
    return failed_checks(history) or (
        () if is_full else ("liveness: no master reports that all seats are borrowed",)
    )


def crash_during_catch_up() -> tuple[str, ...]:
    """Check that a node that crashes while catching up still treats its log as incomplete."""
    return tuple(
        sorted(
            {
                failure
                for lose_records in (_restart_after_power_cut, _restart_with_empty_disk)
                for surviving_writes in range(6)
                for failure in _crash_during_catch_up(lose_records, surviving_writes)
            }
        )
    )


def _crash_during_catch_up(
    lose_records: Callable[[SimulatedNodeProcess], None], surviving_writes: int
) -> tuple[str, ...]:
    """Kill the tertiary partway through storing the master's table, then kill the master.

    Return the failed checks.
    """
    history = ScriptedTriadSimulation()
    primary, _, tertiary = history.nodes
    # Cut off the secondary, so that only the primary and the tertiary store the grant.
    partition_candidates(history, 2.0)
    _, errors = history.checkout(history.clients[0], timeout_s=0.5)

    lose_records(tertiary)
    handle = tertiary.handle

    def crash_on_table_chunk(event: Event, *, not_before: float = 0.0) -> None:
        if isinstance(event, PeerReply) and isinstance(event.message, TableChunkResponse):
            # Crash after this many effects, such as disk writes, of handling the chunk.
            tertiary.crash_after_effects = surviving_writes
        handle(event, not_before=not_before)

    tertiary.handle = crash_on_table_chunk  # type: ignore[method-assign]
    history.world.advance(1)

    tertiary.handle = handle  # type: ignore[method-assign]
    primary.crash()
    tertiary.start()
    history.world.advance(1.5 * history.ttl_s)
    # The run only counts if the seat was granted and the planned crash caused a third start.
    return (
        failed_checks(history)
        if errors == [None] and tertiary.start_count == 3
        else ("liveness: no table arrived",)
    )


def master_power_cut_during_flush() -> tuple[str, ...]:
    """Check that a master does not confirm a grant before its own flush has finished."""
    history = ScriptedTriadSimulation()
    primary, _, tertiary = history.nodes
    return _cut_power_during_flush(history, unpowered=primary, other=tertiary)


def follower_power_cut_during_flush() -> tuple[str, ...]:
    """Check that a follower does not acknowledge a grant before its flush has finished."""
    history = ScriptedTriadSimulation()
    primary, _, tertiary = history.nodes
    return _cut_power_during_flush(history, unpowered=tertiary, other=primary)


def _cut_power_during_flush(
    history: ScriptedTriadSimulation,
    *,
    unpowered: SimulatedNodeProcess,
    other: SimulatedNodeProcess,
) -> tuple[str, ...]:
    """Cut one node's power while it flushes a grant, and kill the other node that has the grant.

    The next master cannot know the grant, so no client may have received it. Return the failed
    checks.
    """
    # Cut off the secondary, so that only the primary and the tertiary receive the grant.
    partition_candidates(history, 2.0)
    for node in history.nodes:
        node.disk.fsync = True
        node.disk.flush()
    # Make the next flush slow, and end it with a power cut that loses all of its entries.
    unpowered.flush_s = 0.5
    unpowered.entries_surviving_flush = 0
    history.checkout(history.clients[0], timeout_s=0.5)

    other.crash()
    history.world.network.cut_links.clear()
    unpowered.start()
    history.world.advance(1.5 * history.ttl_s)

    ran_as_planned = unpowered.start_count == 2 and any(node.may_serve for node in history.nodes)
    return (
        failed_checks(history) if ran_as_planned else ("liveness: no power cut, or no new master",)
    )


def power_cut_during_catch_up() -> tuple[str, ...]:
    """Check that a node only marks its log complete after flushing the master's table."""
    return tuple(
        sorted(
            {
                failure
                for surviving_writes in range(3)
                for failure in _cut_power_during_catch_up(surviving_writes)
            }
        )
    )


def _cut_power_during_catch_up(surviving_writes: int) -> tuple[str, ...]:
    """Cut a wiped tertiary's power while it flushes the master's table, then kill the master.

    Return the failed checks.
    """
    history = ScriptedTriadSimulation()
    primary, _, tertiary = history.nodes
    # Cut off the secondary, so that only the primary and the tertiary store the grant.
    partition_candidates(history, 2.0)
    _, errors = history.checkout(history.clients[0], timeout_s=0.5)

    tertiary.crash()
    tertiary.disk = SimulatedDisk(fsync=True)
    tertiary.flush_s = 0.02
    handle = tertiary.handle

    def crash_on_table_chunk(event: Event, *, not_before: float = 0.0) -> None:
        if isinstance(event, PeerReply) and isinstance(event.message, TableChunkResponse):
            # Cut the power during the next flush, keeping this many of its entries.
            tertiary.entries_surviving_flush = surviving_writes
        handle(event, not_before=not_before)

    tertiary.handle = crash_on_table_chunk  # type: ignore[method-assign]
    tertiary.start()
    history.world.advance(1)

    tertiary.handle = handle  # type: ignore[method-assign]
    primary.crash()
    tertiary.start()
    history.world.advance(1.5 * history.ttl_s)

    # The run only counts if the seat was granted and the power cut caused a third start.
    ran_as_planned = errors == [None] and tertiary.start_count == 3
    return failed_checks(history) if ran_as_planned else ("liveness: no table arrived",)


def _restart_with_empty_disk(node: SimulatedNodeProcess) -> None:
    node.crash()
    node.disk = SimulatedDisk(fsync=False)
    node.start()


def _restart_after_power_cut(node: SimulatedNodeProcess) -> None:
    node.disk.fsync = False
    node.crash(power_cut=True)
    node.start()


def _lose_both_copies_of_grant(
    lose_records: Callable[[SimulatedNodeProcess], None],
) -> tuple[str, ...]:
    """Replicate a grant only to the tertiary, kill the primary, and make the tertiary lose it.

    No new master may serve until the lease has expired. Return the failed checks.
    """
    history = ScriptedTriadSimulation()
    primary, _, tertiary = history.nodes
    partition_candidates(history, 2.0)
    _, errors = history.checkout(history.clients[0], timeout_s=0.5)

    primary.crash()
    lose_records(tertiary)
    history.world.advance(1.5 * history.ttl_s)
    return failed_checks(history) if errors == [None] else ("liveness: no seat was granted",)


def restart_after_vote() -> tuple[str, ...]:
    """Check that a node that restarts right after voting does not vote again in that term."""
    failures: set[str] = set()
    # Vary the delay between the candidates' starts, in tenths of a second, to provoke the race.
    for tenths in range(0, 10, 2):
        history = ScriptedTriadSimulation()
        primary, secondary, tertiary = history.nodes
        partition_candidates(history, 0.1)
        primary.crash()
        secondary.crash()
        history.world.advance(failover_s(HEARTBEAT_S))

        history.world.network.delay_s = (0.3, 0.3)
        primary.start()
        history.world.after(tenths / 10, secondary.start)
        tertiary.after_step = _restart_after_vote(history.checks.after_node)
        send_steady_checkouts(history, 3 * failover_s(HEARTBEAT_S))
        failures |= set(failed_checks(history))
    return tuple(sorted(failures))


def partial_acknowledgement() -> tuple[str, ...]:
    """Check that the acknowledgement of one grant does not also confirm the next one.

    The master is partitioned after it has sent only the first grant to its followers.
    """
    history = ScriptedTriadSimulation()
    primary = history.nodes[0]
    first, second = history.clients[:2]
    history.world.network.delay_s = (0.01, 0.01)
    history.world.advance(0.3)

    granted: list[str] = []
    for client, after_s in ((first, 0.0), (second, 0.005)):
        history.world.after(after_s, partial(_start_checkout, client, granted))
    # The first grant is on its way to the followers, and the second request has arrived.
    history.world.advance(0.018)

    history.world.network.cut_links |= {
        (primary.name, other.config.role.value) for other in history.nodes[1:]
    }
    history.checks.allow_lease_loss()
    history.world.advance(0.5)
    # Only the first client may have received its grant.
    return (
        *(() if granted == [first.name] else (f"E4: {granted} got a grant",)),
        *failed_checks(history),
    )


def _start_checkout(client: SimulatedClient, granted: list[str]) -> None:
    """Request a seat, and append the client's name to ``granted`` if it gets one."""
    client.checkout(
        FEATURE,
        count=1,
        timeout_s=1.0,
        wait_s=0.0,
        on_done=lambda _id, error: granted.append(client.name) if error is None else None,
    )


def delayed_heartbeat_responses() -> tuple[str, ...]:
    """Check that delayed heartbeat responses do not extend a partitioned master's lease."""
    history = ScriptedTriadSimulation()
    failover_time_s = failover_s(HEARTBEAT_S)
    history.checks.allow_lease_loss()
    # Delay each message by 0.7 s, so that a response arrives 1.4 s after its heartbeat.
    history.world.network.delay_s = (0.7, 0.7)
    history.world.advance(2 * failover_time_s)

    # Isolate the primary: first its outgoing messages, then its incoming ones.
    history.world.network.cut_links |= {("primary", "secondary"), ("primary", "tertiary")}
    history.world.advance(1.5)  # Its last responses arrive.
    history.world.network.cut_links |= {("secondary", "primary"), ("tertiary", "primary")}
    history.world.network.delay_s = (0.001, 0.01)
    history.world.advance(0.7 * failover_time_s)

    send_steady_checkouts(history, 0.5 * failover_time_s)  # now the others have elected a master
    return failed_checks(history)


def frozen_successor() -> tuple[str, ...]:
    """Check that a successor frozen during a handover does not become a second master."""
    history = ScriptedTriadSimulation()
    primary, secondary, _ = history.nodes
    # The secondary takes over. It hands back to the restarted primary, which freezes just then.
    primary.crash()
    history.world.advance(1.5 * failover_s(HEARTBEAT_S))

    after_step = secondary.after_step

    def freeze_primary_on_handover(node: SimulatedNodeProcess, effects: tuple[Effect, ...]) -> None:
        after_step(node, effects)
        if any(
            isinstance(effect, JournalLine) and effect.name == "handed_over" for effect in effects
        ):
            primary.pause()

    secondary.after_step = freeze_primary_on_handover
    primary.start()
    history.checks.allow_lease_loss()
    history.world.advance(2 * failover_s(HEARTBEAT_S))

    secondary.after_step = after_step
    if not (primary.is_paused and secondary.may_serve):
        return ("liveness: the master waits for a frozen successor",)
    # Resume the primary out of the secondary's reach. The checks detect a second master.
    history.world.network.cut_links |= {("secondary", "primary"), ("primary", "secondary")}
    primary.resume()
    send_steady_checkouts(history, failover_s(HEARTBEAT_S))
    return failed_checks(history)


def _restart_after_vote(after_step: StepCallback) -> StepCallback:
    """Wrap a step callback so that the node restarts once, right after voting for the primary."""
    voted: list[Effect] = []

    def restart_on_first_vote(node: SimulatedNodeProcess, effects: tuple[Effect, ...]) -> None:
        """Run the wrapped callback, and restart the node after its first vote for the primary."""
        after_step(node, effects)
        votes = [
            effect
            for effect in effects
            if isinstance(effect, JournalLine)
            and effect.name == "voted"
            and effect.facts["for"] == "primary"
        ]
        if votes and not voted:
            voted.extend(votes)
            node.world.after(0.0, node.crash)
            node.world.after(0.0, node.start)

    return restart_on_first_vote


SCENARIOS: dict[str, Callable[[], tuple[str, ...]]] = {
    "lost_checkout_response": lost_checkout_response,
    "denial_is_final": denial_is_final,
    "stale_master_grant": stale_master_grant,
    "grant_known_only_to_tertiary": grant_known_only_to_tertiary,
    "slow_table_transfer": slow_table_transfer,
    "unreplicated_grants": unreplicated_grants,
    "suspended_holder": suspended_holder,
    "competing_candidates": competing_candidates,
    "restarted_voter": restarted_voter,
    "follower_loses_records": follower_loses_records,
    "second_restart_after_data_loss": second_restart_after_data_loss,
    "delayed_append_after_data_loss": delayed_append_after_data_loss,
    "follower_disk_wiped": follower_disk_wiped,
    "rolling_disk_replacement": rolling_disk_replacement,
    "crash_during_catch_up": crash_during_catch_up,
    "master_power_cut_during_flush": master_power_cut_during_flush,
    "follower_power_cut_during_flush": follower_power_cut_during_flush,
    "power_cut_during_catch_up": power_cut_during_catch_up,
    "restart_after_vote": restart_after_vote,
    "partial_acknowledgement": partial_acknowledgement,
    "delayed_heartbeat_responses": delayed_heartbeat_responses,
    "frozen_successor": frozen_successor,
    **SERVICE_SCENARIOS,
}


def run_scenario(scenario: str) -> tuple[str, ...]:
    """Run a scenario and return its failed checks. An exception counts as a failure."""
    try:
        return SCENARIOS[scenario]()
    except Exception as error:  # noqa: BLE001 - reported as a failure
        return (f"stopped: {error!r}",)

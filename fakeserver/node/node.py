"""One node of the triad: `NodeStateMachine.handle` takes an event and returns the effects to execute.

`Replica` decides whether this node may serve, `LicenseService` serves, `LongPollQueue` and
`UncommittedResponseQueue` hold the requests that wait. `NodeStateMachine` connects them and answers the clients.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import replace

from fakeserver.consensus.replica import Replica
from fakeserver.consensus.states import LEADER_STATES, ReplicaState
from fakeserver.model import events
from fakeserver.model.node_config import FakeNodeConfig
from fakeserver.model.peer_messages import PeerResponse as PeerReplyMessage
from fakeserver.node.expired_features import ExpiredFeatureCheckoutHandler
from fakeserver.node.pending import UncommittedResponseQueue
from palclient.licenses.options.reader import OptionsFile
from palserver.licensing.rules.option_rules import OptionRules, build_option_rules
from palserver.licensing.service import LicenseService
from palserver.licensing.usage_log import UsageEvent
from palserver.model import timing
from palserver.model.digests import digest_configuration, digests_by_part
from palserver.model.long_poll import MAX_LONG_POLLS, LongPollQueue, LongPollRequest, MasterHint
from palserver.model.problems import ApiResponse, format_utc, problem_response
from palserver.model.requests import ClientCall, Status
from palserver.model.roles import Role

LONG_POLL_BATCH_SIZE = 10
"""Parked requests in one event. Each may renew a thousand leases, which takes a few ms."""


class NodeStateMachine:
    """A node as its driver sees it.

    ``now`` and ``wake_at`` are readings of a monotonic clock, in seconds. No call blocks, draws a
    random number or reads a clock.
    """

    def __init__(self, config: FakeNodeConfig, disk: events.DiskImage, now: float) -> None:
        self.config = config
        self.wake_at = now
        self._names = dict(zip(Role, config.triad, strict=True))
        self._node_info = {"node": self._names[config.role], "role": config.role.value}
        self._replica = Replica(config, disk, now)
        self._service: LicenseService | None = None
        self._long_polls = LongPollQueue()
        self._uncommitted = UncommittedResponseQueue()
        self._status_count = 0
        # The highest term of a master that this node knew of, also from a third node.
        self._known_term = 0
        self._expired: frozenset[str] = frozenset()
        self._rules = _option_rules(config, config.options)
        self._forget_at = now
        self._dead_s = timing.with_drift_margin_s(
            max(config.ttl_s, timing.MIN_TOMBSTONE_LIFETIME_S)
        )

    def handle(self, event: events.Event, now: float) -> tuple[events.Effect, ...]:
        """Handle an event.

        Args:
            event: What happened.
            now: The clock, read when the event is handled, not when it came. After a freeze the
                node learns from it how late it is.

        Returns:
            The effects, to be executed in order, each to its end.
        """
        replica = self._replica
        if replica.state is ReplicaState.HALTED:
            return ()
        is_due = now >= self.wake_at
        if is_due:
            # Before anything else: a master that was frozen must not act on a lease that has ended.
            replica.check_lease(now)
            self._close_service_if_deposed(now)
            if self._service:
                self._expire(self._service, now)
        self._dispatch(event, now)
        # A request changes neither the state of the replica nor what is on two nodes.
        if is_due or not isinstance(event, ClientCall | events.ClientCalls):
            replica.run_timers(now)
            clients_due = self._answer_waiting(now)
            self.wake_at = min(replica.wake_at, clients_due)
        if replica.replication is not None:
            # After all writes: they travel in one message, after the effects that put them on this
            # node's disk.
            for other, message in replica.replication.collect_due_appends(now):
                replica.effects.append(events.PeerSend(to=other, message=message))
        # Last: what the node promised before it halts must be on disk.
        effects = (*replica.effects, replica.halt) if replica.halt else tuple(replica.effects)
        replica.effects.clear()
        return effects

    def _dispatch(self, event: events.Event, now: float) -> None:
        match event:
            case ClientCall():
                self._call(event, now)
            case events.ClientCalls():
                for call in event.calls:
                    self._call(call, now)
            case events.ClientGone():
                self._long_polls.discard(event.token)
                self._uncommitted.mark_disconnected(event.token)
            case events.PeerCall() if not isinstance(event.message, PeerReplyMessage):
                reply = self._replica.handle_request(event.message, now)
                self._replica.effects.append(events.PeerAnswer(token=event.token, message=reply))
            case events.PeerReply() if isinstance(event.message, PeerReplyMessage):
                self._replica.handle_response(event.message, now)
            case events.Stop():
                self._replica.stop(now)
            case events.Expired() | events.ReloadOptions() | events.ClockSet():
                self._configure(event)
            case events.Tick():
                pass
            case _:
                raise ValueError(f"a peer's request came as a reply, or the reverse: {event}")

    def is_settled(self, now: float) -> bool:
        """Whether the node serves or knows the master, if nothing happened since the last event."""
        return self._protocol_state(self._hint(now), now) in {"master", "standby"}

    # --- clients ----------------------------------------------------------------------------------

    def _call(self, call: ClientCall, now: float) -> None:
        if isinstance(call.request, Status):
            self._status_count += 1
            self._answer(call.token, ApiResponse(status=200, body=self._status(now)))
        elif self._service and self._replica.state is ReplicaState.SERVING:
            if self._long_polls.requests:
                self._queue_behind_parked(call, now)
            else:
                self._serve(self._service, call, received_at=now, now=now)
        elif refused := self._long_polls.enqueue_or_reject(call, self._hint(now), now):
            self._answer(call.token, refused)
        else:
            self.wake_at = min(self.wake_at, self._long_polls.next_deadline)

    def _queue_behind_parked(self, call: ClientCall, now: float) -> None:
        """Queue a new request until this new master has served the parked ones."""
        request = LongPollRequest(call=call, received_at=now, deadline=now + call.park_s)
        if refused := self._long_polls.enqueue(request, retry_s=self.config.heartbeat_s):
            self._answer(call.token, refused)

    def _serve(
        self, service: LicenseService, call: ClientCall, *, received_at: float, now: float
    ) -> None:
        """Decide and write now. The reply leaves when a second node has its records (E4)."""
        if len(self._uncommitted.waiting) >= MAX_LONG_POLLS:
            detail = f"{MAX_LONG_POLLS} requests wait for a second node already."
            retry_after_s = self.config.heartbeat_s
            self._answer(
                call.token, problem_response("overloaded", detail, retry_after_s=retry_after_s)
            )
            return
        decision = service.handle_request(call.request, waited_s=now - received_at, now=now)
        self.wake_at = min(self.wake_at, service.next_expiry)
        replication = self._replica.replication
        if replication is not None and decision.required_write <= replication.committed:
            self._log(decision.usage_events)
            self._answer(call.token, decision.response)
        else:
            # The next heartbeat is due before this deadline, so `wake_at` need not change.
            self._uncommitted.add(call.token, decision, now + self._replica.failover_s)
        if decision.records:
            self._replica.write(decision.records, now)

    def _answer_waiting(self, now: float) -> float:
        """Answer the requests that waited for what this event changed, and drop old dead ids.

        Returns:
            When the next request, or the next lease, will have waited for too long.
        """
        self._close_service_if_deposed(now)
        if self._service:
            self._answer_confirmed()
            for token in self._uncommitted.pop_timed_out(now):
                detail = "No second node confirmed in time; ask again."
                refused = problem_response(
                    "electing", detail, retry_after_s=self.config.heartbeat_s
                )
                self._answer(token, _unconfirmed(refused))
        # After the confirmed replies: a master hands over only when it owes no answer.
        unanswered = len(self._uncommitted.waiting)
        is_draining = self._replica.state is ReplicaState.DRAINING
        if is_draining and self._replica.finish_drain(now, pending_responses=unanswered):
            self._replica.run_timers(now)
            self._close_service_if_deposed(now)
        if self._service is None and self._replica.state is ReplicaState.SERVING:
            self._open_service(now)
        if self._long_polls.requests:
            self._answer_parked(now)
        if now >= self._forget_at:
            self._forget_at = now + self.config.heartbeat_s
            self._replica.durable.table.prune_tombstones(before=now - self._dead_s)
        due = min(self._long_polls.next_deadline, self._uncommitted.next_deadline)
        if self._service is None or self._replica.state is not ReplicaState.SERVING:
            return due
        return now if self._long_polls.requests else min(due, self._service.next_expiry)

    def _answer_confirmed(self) -> None:
        replication = self._replica.replication
        if replication is None:
            return
        for token, decision in self._uncommitted.pop_committed(replication.committed):
            self._log(decision.usage_events)
            if token is not None:
                self._answer(token, decision.response)

    def _answer_parked(self, now: float) -> None:
        """Serve the oldest parked requests, or answer those whose wait is over."""
        if self._service and self._replica.state is ReplicaState.SERVING:
            # Not all of them in one event, or the next heartbeat would be late.
            for parked in self._long_polls.pop_oldest(LONG_POLL_BATCH_SIZE):
                self._serve(self._service, parked.call, received_at=parked.received_at, now=now)
            return
        hint = self._hint(now)
        if self._replica.state is ReplicaState.HALTED:
            for parked in self._long_polls.pop_oldest():
                self._answer(parked.call.token, hint.no_master_response())
        for token, reply in self._long_polls.pop_finished(hint, now):
            self._answer(token, reply)

    # --- the license service ----------------------------------------------------------------------

    def _open_service(self, now: float) -> None:
        """Start serving."""
        replica = self._replica
        if replica.replication is None:
            raise ValueError("only a leading node serves")
        self._service = LicenseService(
            self.config,
            replica.durable.table,
            replica.replication,
            failover_s=replica.failover_s,
            now=now,
            rules=self._rules,
        )
        self._service.checkout_handler = ExpiredFeatureCheckoutHandler(
            self._service.state, self._expired
        )
        replica.effects.append(
            self._report({"event": "CONNECTED", "master": self.config.role.value})
        )

    def _close_service_if_deposed(self, now: float) -> None:
        """Stop serving when the term that the service was made for is over."""
        if self._service is None or self._service.state.write_log is self._replica.replication:
            return
        self._service = None
        # Never report success: the next master may not have these records (G4).
        for token in self._uncommitted.pop_all():
            self._answer(token, _unconfirmed(self._hint(now).redirect_or_reject()))

    def _configure(self, event: events.Expired | events.ReloadOptions | events.ClockSet) -> None:
        """Apply a change of the options file, the date, or the features declared expired."""
        if isinstance(event, events.Expired):
            self._expired = event.features
        elif isinstance(event, events.ReloadOptions):
            self._rules = _option_rules(self.config, event.options)
            self._replica.configuration = digest_configuration(self.config, event.options)
        else:
            self.config = replace(self.config, wall_epoch_s=event.wall_epoch_s)
        if self._service:
            state = self._service.state
            state.config = self.config
            state.rules = self._rules
            self._service.checkout_handler = ExpiredFeatureCheckoutHandler(state, self._expired)

    def _expire(self, service: LicenseService, now: float) -> None:
        """Free expired leases. A draining node writes nothing more, or draining might not end."""
        if now < service.next_expiry or self._replica.state is not ReplicaState.SERVING:
            return
        records, usage = service.expire(now)
        if records:
            self._replica.write(records, now)
            self._log(usage)
            self._replica.effects.append(
                events.JournalLine(name="expired", facts={"seats": len(records)})
            )

    def _log(self, usage: Iterable[UsageEvent]) -> None:
        for event in usage:
            line = events.DebugLine(text=event.text)
            self._replica.effects += [line, self._report(_report_members(event))]

    def _report(self, members: Mapping[str, object]) -> events.ReportLine:
        about = {**self._node_info, "term": self._replica.ballot.term, **members}
        return events.ReportLine(members=about)

    # --- replies ----------------------------------------------------------------------------------

    def _answer(self, token: int, reply: ApiResponse) -> None:
        """Answer a client. Every reply names the node, its role, its cluster and a term."""
        ballot = self._replica.ballot
        # With a hint comes the term of the master that it names, if that is newer.
        is_leading = self._replica.state in LEADER_STATES
        body = {
            **self._node_info,
            "cluster": ballot.cluster,
            "term": ballot.term if is_leading else max(ballot.term, self._known_term),
            **reply.body,
        }
        self._replica.effects.append(events.Answer(token=token, status=reply.status, body=body))

    def _hint(self, now: float) -> MasterHint:
        detector = self._replica.detector
        known = detector.known_master(now)
        if known:
            self._known_term = max(self._known_term, known.term)
        return MasterHint(
            master=known.master if known else None,
            master_term=known.term if known else 0,
            quorum=detector.has_quorum(now),
            retry_s=self.config.heartbeat_s,
        )

    def _status(self, now: float) -> dict[str, object]:
        hint = self._hint(now)
        is_serving = self._replica.state is ReplicaState.SERVING
        master = self.config.role if is_serving else hint.master
        return {
            "state": self._protocol_state(hint, now),
            "quorum": hint.quorum,
            "master": master.value if master else None,
            "incarnation": self._replica.ballot.incarnation,
            "seq": self._status_count,
            "triad": list(self.config.triad),
            "primary_is_master": self.config.primary_is_master,
            "heartbeat_interval_s": self.config.heartbeat_s,
            "failover_s": self._replica.failover_s,
            "server_time": format_utc(self.config.wall_epoch_s + now),
            "protocol": "1",
            "software": self.config.software,
            "configuration": digests_by_part(self._replica.configuration),
            "hears": [role.value for role in self._replica.detector.responsive_peers(now)],
        }

    def _protocol_state(self, hint: MasterHint, now: float) -> str:
        """The ``state`` of the protocol's status reply (T9)."""
        if self._replica.state is ReplicaState.SERVING:
            return "master"
        if self._replica.state in LEADER_STATES:
            return "electing"
        if self._replica.is_in_startup_delay(now):
            return "starting"
        if not hint.quorum:
            return "no_quorum"
        return "standby" if hint.master else "electing"


def _unconfirmed(refused: ApiResponse) -> ApiResponse:
    """Mark a refusal of a request that was written here.

    The next master may find it in its table, so the client must not assume it had no effect.
    """
    return ApiResponse(status=refused.status, body={**refused.body, "may_have_acted": True})


def _option_rules(config: FakeNodeConfig, options: OptionsFile | None) -> OptionRules | None:
    if options is None:
        return None
    # A node without an options file does not load this.

    return build_option_rules(options, config.lines)


def _report_members(event: UsageEvent) -> Mapping[str, object]:
    """The members of the report log's line."""
    reason = {"reason": event.reason} if event.reason else {}
    return {
        "event": event.kind,
        "id": event.checkout.id,
        "feature": event.feature,
        "version": event.checkout.version,
        "count": event.checkout.count,
        "holder": event.holder,
        **reason,
        **event.details,
    }

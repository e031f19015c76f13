"""A session's leases, and the scheduling of their renewal, expiry, reclaim and check-in."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager
from dataclasses import replace
from math import inf
from typing import Protocol

from palclient.core.failover.retry import JITTER, RandomSource
from palclient.core.failover.routing import MasterResponse
from palclient.core.lease_timing import base_attempt_timeout_s, renewal_due_at
from palclient.core.leases.lease_record import RENEWABLE
from palclient.core.leases.lease_record import LeaseRecord as LeaseRecord
from palclient.core.leases.lease_states import LeaseEvent, LeasePhase
from palclient.core.leases.queue_policy import WaitingCalls, should_join_queue, should_leave_queue
from palclient.core.wire.protocol import (
    MAX_IDS,
    MIN_VALID_TTL_S,
    REMOVED,
    GrantReply,
    RenewReply,
    format_id,
)
from palclient.errors import PalError
from palclient.events import Event, Lost, Reacquired, Recovered, Returned, Suspect
from palclient.models import IDLE_REASON, Grant

# Servers reject a checked-in ID for at least this long.
RELEASED_ID_RETENTION_S = 60.0
# Matches the number of checked-in IDs that a server remembers.
MAX_PENDING_CHECKINS = 10_000
MAX_CLAIM_INTERVAL_S = 5.0
# How long a claim waits for the check-in of the lease's previous seats, which may be the last ones.
CLAIM_DELAY_AFTER_CHECKIN_S = 2.0
# How long before an offline source expires a seat is claimed, so that the lease has no gap.
CLAIM_LEAD_TIME_S = 10.0
# How often a lease requests a seat while it is using the trial.
TRIAL_CLAIM_INTERVAL_S = 60.0

# Fields that are equal in most of a client's grants; see `LeaseTable._intern`.
INTERNED_GRANT_FIELDS = (
    "version",
    "borrow_limit_s",
    "ttl_s",
    "renew_s",
    "granted_at",
    "node",
    "cluster",
    "waited_s",
)

UNCONFIRMED_REASON = "no master confirmed it in time"
# Replaces UNCONFIRMED_REASON in messages only, because applications may compare ``reason``.
STALLED_REASON = "this process was not running when the renewal was due"
# Only these renewal results (error -41) invalidate a lease. After any other, it lasts for its TTL.
LEASE_GONE_RESULTS = frozenset({"lease-unknown", "id-returned", REMOVED})


class OfflineLease(Protocol):
    """A lease on a borrowed seat, node-locked license or trial. No server renews it."""

    record: LeaseRecord
    # The checkout ID under which the seat was borrowed.
    seat_id: str

    def release(self) -> None:
        """Stop using the source, and store the time of its last use.

        A borrowed seat is unlocked for other local processes, but not returned to the servers.
        """

    def abandon(self) -> None:
        """Unlock a borrowed seat without storing the time of its last use.

        The garbage collector may call this at any time, so it must not block on a thread lock.
        """


class LeaseTable:
    """A session's leases and unconfirmed check-ins.

    *Server leases* must be renewed. *Offline leases* use a borrowed seat, node-locked license or
    trial, and need no renewal. A *claim* is a background request for seats for an existing lease.

    The application identifies a lease by ``record.id``. Servers identify it by its checkout ID,
    ``record.grant.id``, which may differ.
    """

    def __init__(
        self,
        lock: AbstractContextManager[object],
        random: RandomSource,
        emit: Callable[[Event], None],
        wake: Callable[[], None],
        fall_back_to_offline: Callable[[Sequence[LeaseRecord]], None] = lambda _: None,
        *,
        waiting_calls: WaitingCalls | None = None,
    ) -> None:
        """Create an empty table of license leases and unconfirmed check-ins.

        Args:
            lock: Held while the table is read or modified. It must be reentrant, because methods
                that hold it call others that acquire it again.
            random: The source of jitter and of new checkout IDs.
            emit: Called with each event for the application. Must not block.
            wake: Resumes the background renewals, checkouts and check-ins. Must not block.
            fall_back_to_offline: Called without the lock, with leases that are about to be lost.
                Switches each to a borrowed seat, node-locked license or trial, if there is one.
            waiting_calls: The process's calls for which lost leases leave the queue.
        """
        self.lock = lock
        self.random = random
        self.emit = emit
        self.wake = wake
        self.fall_back_to_offline = fall_back_to_offline
        self.waiting_calls = waiting_calls or WaitingCalls()
        # Server leases, by lease ID.
        self._records: dict[str, LeaseRecord] = {}
        # Maps checkout IDs to lease IDs, for the few leases where they differ.
        self._lease_ids: dict[str, str] = {}
        # Finalizers remove entries without the lock, so iterate over `list_offline_leases` instead.
        self._offline_leases: dict[str, OfflineLease] = {}
        # Maps each checkout ID awaiting check-in to the deadline for retries.
        self.pending_checkins: dict[str, float] = {}
        # The pending check-ins that were caused by the idle timeout.
        self.idle_ids = frozenset[str]()
        # IDs of garbage-collected leases. Finalizers append to this without the lock.
        self.collected_ids: deque[str] = deque()
        # The shortest TTL in the table, or the last known one if the table is empty.
        self.ttl_s: float | None = None
        # When the renewal and expiry loops will next run, unless they are woken earlier.
        self._renewal_wake_at = inf
        self._expiry_wake_at = inf
        # The number of confirmed renewals, counting each lease in a batch.
        self.renewals = 0
        # The measured round-trip time, allowed as a grace period before a renewal is overdue.
        self.round_trip_s = 0.0
        # Chosen once per renewal request, so that leases renewed together stay in one batch.
        self.renewal_jitter = 0.0

    @property
    def is_empty(self) -> bool:
        """Whether the table has no leases and no unconfirmed check-ins."""
        has_leases = self._records or self._offline_leases
        return not (has_leases or self.pending_checkins or self.collected_ids)

    def list_all(self) -> list[LeaseRecord]:
        """Return all server and offline leases."""
        with self.lock:
            offline_records = [lease.record for lease in self.list_offline_leases()]
            return [*self._records.values(), *offline_records]

    def list_offline_leases(self) -> list[OfflineLease]:
        """Return a snapshot of the offline leases, without taking the lock."""
        return list(self._offline_leases.values())

    def get_offline_lease(self, lease_id: str) -> OfflineLease | None:
        """Return the offline lease with this ID, if any."""
        return self._offline_leases.get(lease_id)

    def is_server_lease(self, lease_id: str) -> bool:
        """Return whether this ID belongs to one of the table's server leases, valid or lost."""
        return lease_id in self._records

    def has_valid_server_lease(self, now: float) -> bool:
        """Return whether any lease still holds seats on the servers."""
        with self.lock:
            return any(record.is_valid(now) for record in self._records.values())

    def has(self, lease_id: str) -> bool:
        """Return whether a lease is in this table, regardless of its source."""
        return lease_id in self._records or lease_id in self._offline_leases

    @property
    def has_server_leases(self) -> bool:
        """Whether the table has any server leases, valid or lost."""
        return bool(self._records)

    # --- operations for lease holders ---

    def add(self, record: LeaseRecord) -> None:
        """Start renewing a newly granted lease."""
        with self.lock:
            record.set_grant(self._intern(record.grant), sent_at=record.confirmed_at)
            self._insert(record)
            needs_wake = (
                record.renew_at < self._renewal_wake_at or record.suspect_at < self._expiry_wake_at
            )
        if needs_wake:
            self.wake()

    def _insert(self, record: LeaseRecord) -> None:
        self._schedule(record)
        self.ttl_s = min(self.ttl_s or inf, record.ttl_s) if self._records else record.ttl_s
        self._records[record.id] = record
        if record.grant.id != record.id:
            self._lease_ids[record.grant.id] = record.id

    def remove(self, lease_id: str) -> LeaseRecord | None:
        """Remove a server lease, mark it as checked in, and return its record, if any.

        Nothing is sent to the servers.
        """
        with self.lock:
            record = self._pop(self._lease_ids.get(lease_id, lease_id))
            if record is not None:
                record.transition(LeaseEvent.RETURNED)
            return record

    def _pop(self, lease_id: str) -> LeaseRecord | None:
        record = self._records.pop(lease_id, None)
        if record is not None:
            self._lease_ids.pop(record.grant.id, None)
        return record

    def _find(self, checkout_id: str) -> LeaseRecord | None:
        """Return the server lease that currently has this checkout ID, if any."""
        record = self._records.get(self._lease_ids.get(checkout_id, checkout_id))
        return record if record is not None and record.grant.id == checkout_id else None

    def switch_to_borrowed(
        self, lease: OfflineLease, grant: Grant, expires_at: float
    ) -> list[Event] | None:
        """Make an existing lease use a borrowed seat instead of its current license.

        Returns the events that the caller must emit after releasing its locks, or None if the
        lease has already been checked in.
        """
        record = lease.record
        with self.lock:
            was_server_lease = self._pop(record.id) is not None
            if not was_server_lease and record.id not in self._offline_leases:
                return None
            was_overdue = record.phase is LeasePhase.SUSPECT
            was_node_locked = record.grant.is_local
            same_seat = record.phase in RENEWABLE and is_same_seat(grant, record.grant)
            if record.claim_pending:
                # Release anything that an unfinished request may have left on the server.
                last_request_at = max(record.last_claim_at, record.confirmed_at)
                self.queue_checkin(record.grant.id, now=last_request_at)
            record.grant = grant
            record.valid_until = expires_at
            record.error = None
            self._mark_held(record, LeaseEvent.BORROWED)
            self._schedule_server_checkout(record, now=expires_at - grant.ttl_s)
            previous_lease = self._offline_leases.get(record.id)
            self._offline_leases[record.id] = lease
        if was_node_locked and previous_lease is not None:
            previous_lease.release()
        self.wake()
        reacquired = Reacquired(lease_id=record.id, grant=grant, same_seat=same_seat)
        return [Recovered(lease_id=record.id), reacquired] if was_overdue else [reacquired]

    def switch_from_borrowed(
        self, record: LeaseRecord, checkout_id: str, ttl_s: float, now: float
    ) -> None:
        """Turn a borrowed (offline) lease into an online one, renewed under ``checkout_id``.

        Call this before asking the master to convert the seat. If the response is lost, the master
        frees the seat after ``ttl_s``, so the lease must expire by then unless it is renewed.
        """
        with self.lock:
            del self._offline_leases[record.id]
            ttl_s = min(ttl_s, record.requested_ttl_s or inf)
            borrow_expires_at = record.valid_until
            grant = replace(record.grant, id=checkout_id, nonce=checkout_id, count=record.count)
            grant = replace(grant, ttl_s=ttl_s, borrowed_until="")
            record.set_grant(replace(grant, renew_s=ttl_s / 3), sent_at=now)
            record.valid_until = min(record.valid_until, borrow_expires_at)
            has_idle_timer = record.touched_at < inf
            if has_idle_timer:
                record.touched_at = now  # Time spent offline does not count as idle time.
            self._insert(record)
        self.wake()

    def suspend(self, record: LeaseRecord, *, claim_at: float) -> None:
        """Invalidate a server lease, and request its seats again at the time ``claim_at``."""
        with self.lock:
            if record.id in self._records:
                if record.phase in RENEWABLE:
                    record.transition(LeaseEvent.UNKNOWN)
                record.claim_at = claim_at
        self.wake()

    def begin_borrow_operation(self, record: LeaseRecord, operation: object) -> bool:
        """Register a borrow, extend or return operation; return False if another is running."""
        with self.lock:
            if record.borrow_operation is None:
                record.borrow_operation = operation
            return record.borrow_operation is operation

    def end_borrow_operation(self, record: LeaseRecord, operation: object) -> None:
        """Unregister ``operation``, if it is the lease's current one, so that another can start."""
        with self.lock:
            if record.borrow_operation is operation:
                record.borrow_operation = None

    def shorten(self, record: LeaseRecord, by_s: float) -> None:
        """Make an offline lease expire ``by_s`` seconds earlier."""
        with self.lock:
            if record.id in self._offline_leases:
                record.valid_until -= by_s
                record.claim_at -= by_s
        self.wake()

    def cancel_claim(self, record: LeaseRecord) -> None:
        """Cancel the checkout that is scheduled for shortly before an offline lease expires."""
        with self.lock:
            record.claim_at = inf

    def add_offline_lease(self, lease_id: str, lease: OfflineLease) -> None:
        """Add an offline lease, and start tracking its expiry."""
        with self.lock:
            self._schedule_server_checkout(lease.record, lease.record.confirmed_at)
            self._offline_leases[lease_id] = lease
        self.wake()

    def remove_offline_lease(self, lease_id: str) -> OfflineLease | None:
        """Remove an offline lease, mark it as checked in, and return it, if it exists.

        The caller is responsible for releasing its borrowed seat or license.
        """
        with self.lock:
            lease = self._offline_leases.pop(lease_id, None)
            if lease is not None:
                lease.record.transition(LeaseEvent.RETURNED)
            return lease

    def queue_checkin(self, checkout_id: str, *, now: float) -> None:
        """Queue a check-in, to be retried in the background until a master confirms it.

        Retries stop after one TTL or 60 s, whichever is longer. By then the seats have expired on
        the servers anyway.
        """
        with self.lock:
            if len(self.pending_checkins) < MAX_PENDING_CHECKINS:
                retry_period_s = max(self.ttl_s or 0.0, RELEASED_ID_RETENTION_S)
                self.pending_checkins[checkout_id] = now + retry_period_s
        self.wake()

    def abandon_all(self, reason: str, *, now: float) -> None:
        """Report every server lease as lost, and queue its check-in."""
        for lease_id in tuple(self._records):
            record = self.remove(lease_id)
            if record is not None:
                with self.lock:
                    record.lost_reason = reason
                self.queue_checkin(record.grant.id, now=now)
                self.emit(Lost(lease_id=lease_id, reason=reason))
                self.emit(Returned(lease_id=lease_id, confirmed=False))

    def on_garbage_collected(self, lease_id: str) -> None:
        """Clean up after a `Lease` that was garbage-collected without being checked in.

        This takes no lock, because the collector may run on a thread that already holds it. A
        borrowed seat is unlocked immediately; other leases are left to the renewal thread.
        """
        offline_lease = self._offline_leases.get(lease_id)
        if offline_lease is None or offline_lease.record.grant.is_local:  # Not a borrowed seat.
            self.collected_ids.append(lease_id)
            self.wake()
        elif self._offline_leases.pop(lease_id, None):
            offline_lease.abandon()

    def make_all_due(self, now: float) -> None:
        """Make every renewal due immediately, for example after the computer wakes from sleep."""
        with self.lock:
            for record in self._records.values():
                record.renew_at = now
        self.wake()

    def list_checkout_ids(self) -> tuple[str, ...]:
        """Return every checkout ID for which the servers may still hold seats."""
        with self.lock:
            active_ids = [record.grant.id for record in self._records.values()]
            collected_ids = [key for key in tuple(self.collected_ids) if key not in self._records]
            return tuple(dict.fromkeys([*active_ids, *self.pending_checkins, *collected_ids]))

    # --- switching sources; the caller holds the lock, which all of a client's tables share ---

    def has_checkout_id(self, record: LeaseRecord, checkout_id: str) -> bool:
        """Return whether the lease is in this table under this ID; False for a borrowed seat."""
        is_local = record.grant.is_local and record.id in self._offline_leases
        return record.grant.id == checkout_id and (is_local or record.id in self._records)

    def detach(
        self, record: LeaseRecord, now: float, *, keep_id: bool = False
    ) -> OfflineLease | None:
        """Remove a lease from this table, before it switches to another license or other servers.

        Any seats that the servers may hold for it are checked in, unless ``keep_id`` says that the
        lease will keep using its checkout ID. If it was an offline lease, that lease is returned,
        and the caller must call its ``release()`` after releasing the table's lock.
        """
        was_server_lease = self._pop(record.id) is not None
        if (was_server_lease or record.claim_pending) and not keep_id:
            self.queue_checkin(record.grant.id, now=now)
        record.claim_pending = False
        if not keep_id:
            # Forget any unfinished borrow operation, so that it cannot block a new one.
            record.borrow_operation = None
        return self._offline_leases.pop(record.id, None)

    def attach(self, record: LeaseRecord, grant: Grant, sent_at: float) -> None:
        """Give an existing lease a new server grant, and start renewing it in this table.

        Call `detach` first. ``sent_at`` is when the request for the grant was sent.
        """
        was_offline = record.grant.is_local or record.grant.borrowed_until
        has_idle_timer = record.touched_at < inf
        if was_offline and has_idle_timer:
            # Restart the idle timer, which does not apply offline. Otherwise, an inactive user's
            # lease would release its new seat immediately.
            record.touched_at = max(record.touched_at, sent_at)
        record.set_grant(self._intern(grant), sent_at=sent_at)
        record.error = None
        self._mark_held(record, LeaseEvent.GRANTED)
        self._insert(record)

    def attach_local(
        self,
        lease: OfflineLease,
        grant: Grant,
        expires_at: float,
        now: float,
        error: PalError | None,
    ) -> None:
        """Switch an existing lease to a node-locked license or trial in this table.

        Call `detach` first. ``error`` is the failed checkout, if any, that caused a fallback to the
        trial.
        """
        record = lease.record
        record.error = error
        record.grant = grant
        record.valid_until = expires_at
        record.confirmed_at = now
        record.ttl_s = grant.ttl_s
        self._mark_held(record, LeaseEvent.GRANTED)
        self.add_offline_lease(record.id, lease)

    def transfer(self, record: LeaseRecord, target: LeaseTable, now: float) -> bool:
        """Move a lease and its seats to ``target``; return False if it is not in this table.

        An offline lease is one that uses a borrowed seat or a node-locked license, so it is not
        renewed with a server. The table stores these separately from server leases.
        """
        if not self.has(record.id):
            return False
        has_seat_to_keep = not record.grant.is_local  # A node-locked license uses no seat.
        offline_lease = self.detach(record, now, keep_id=has_seat_to_keep)
        if offline_lease is None:
            # A server lease continues to be renewed under the same checkout ID.
            target._insert(record)
        else:
            # An offline lease gets a new ID for its next server checkout, because the old one may
            # have been checked in, and servers reject such IDs.
            record.grant = replace(record.grant, id=_generate_id(self.random))
            target._offline_leases[record.id] = offline_lease
        return True

    def _mark_held(self, record: LeaseRecord, event: LeaseEvent) -> None:
        """Mark a lease as held, and reset the state left by an earlier loss or claim."""
        record.lost_reason = record.returned_id = record.denial = ""
        record.claim_pending = record.joins_queue = record.is_contended = False
        record.transition(event)

    def _schedule_server_checkout(self, record: LeaseRecord, now: float) -> None:
        """Schedule a checkout just before a borrowed seat or node-locked license expires.

        If a node-locked license expires at 12:00:00, the first checkout is at 11:59:50, with
        retries about every 5 s. The time is stored in ``record.claim_at``; ``inf`` means never.
        """
        is_borrowed = not record.grant.is_local
        if is_borrowed:
            # The checkout replaces the borrowed seat. If the borrow period is shorter than the lead
            # time, that would happen immediately, so schedule nothing.
            has_lead_time = record.grant.ttl_s > CLAIM_LEAD_TIME_S
            record.claim_at = record.valid_until - CLAIM_LEAD_TIME_S if has_lead_time else inf
            return
        first_claim_at = record.valid_until - min(CLAIM_LEAD_TIME_S, record.ttl_s / 2)
        if now < first_claim_at:
            record.claim_at = first_claim_at
        else:
            record.claim_at = now + self._choose_claim_delay_s(record)
        # If the lease fell back to a trial because a checkout failed, keep retrying the servers.
        has_failed_checkout = record.error is not None
        if record.grant.is_trial and has_failed_checkout:
            record.claim_at = min(record.claim_at, now + TRIAL_CLAIM_INTERVAL_S)

    def record_claim_error(self, record: LeaseRecord, error: PalError | None, now: float) -> None:
        """Store why a node-locked or trial lease got no server seat, and schedule a retry."""
        with self.lock:
            record.error = error
            # Reschedule even if the lease has just expired, or the retry would stay due forever.
            if record.phase in RENEWABLE:
                self._schedule_server_checkout(record, now)
        self.wake()

    # --- renewal ---

    def next_renewal_at(self) -> float:
        """Return when the next renewal is due."""
        with self.lock:
            records = list(self._iter_renewable())
            self.ttl_s = min((record.ttl_s for record in records), default=self.ttl_s)
            self._renewal_wake_at = min((record.renew_at for record in records), default=inf)
            return self._renewal_wake_at

    def list_due_ids(self, now: float) -> tuple[str, ...]:
        """Return the checkout IDs whose renewal is due or almost due, most urgent first."""
        with self.lock:
            batch = [
                (record.renew_at, record.grant.id)
                for record in self._iter_renewable()
                if min(record.renew_at, renewal_due_at(record.confirmed_at, record.ttl_s, 0)) <= now
            ]
        return tuple(checkout_id for _, checkout_id in sorted(batch)[:MAX_IDS])

    def earliest_expiry(self, ids: tuple[str, ...]) -> float:
        """Return the earliest expiry among the leases with these checkout IDs."""
        with self.lock:
            expiries = [record.valid_until for key in ids if (record := self._find(key))]
        return min(expiries, default=-inf)

    def map_features(self, ids: tuple[str, ...]) -> dict[str, str]:
        """Map checkout IDs to their features, skipping unknown IDs."""
        with self.lock:
            return {key: record.grant.feature for key in ids if (record := self._find(key))}

    def apply_renewal(self, ids: tuple[str, ...], sent_at: float, reply: RenewReply) -> None:
        """Extend the leases that the master renewed, and reclaim those that it no longer knows."""
        self.renewal_jitter = self.random()
        for checkout_id in ids:
            # Each result is either the new TTL or an error name.
            result = reply.results.get(checkout_id)
            if isinstance(result, float) and result >= MIN_VALID_TTL_S:
                self._extend_lease(checkout_id, sent_at, result, reply.waited_s)
            elif isinstance(result, float) or result in LEASE_GONE_RESULTS:
                # A TTL near zero also invalidates the lease.
                self._mark_unknown(checkout_id, sent_at)

    def postpone(self, ids: tuple[str, ...], now: float, pause_s: float) -> None:
        """Delay the renewals that are still due, so that a fast failure causes no busy loop."""
        with self.lock:
            for checkout_id in ids:
                record = self._get_renewable(checkout_id)
                if record is not None and record.renew_at <= now:
                    record.renew_at = now + pause_s

    def _extend_lease(
        self, checkout_id: str, sent_at: float, ttl_s: float, waited_s: float
    ) -> None:
        """Apply a confirmed renewal to one lease, and schedule its next renewal."""
        with self.lock:
            record = self._get_renewable(checkout_id, sent_at)
            if record is None:
                return
            self.renewals += 1
            was_suspect = record.phase is LeasePhase.SUSPECT
            record.transition(LeaseEvent.CONFIRMED)
            record.confirm(sent_at, ttl_s, waited_s)
            self._schedule(record)
            # Wake the expiry timer if this lease is now due before the timer would fire.
            needs_wake = min(record.suspect_at, record.valid_until) < self._expiry_wake_at
        if needs_wake:
            self.wake()
        if was_suspect:
            self.emit(Recovered(lease_id=record.id))

    def _mark_unknown(self, checkout_id: str, sent_at: float) -> None:
        """Invalidate a lease that the master does not know, and reclaim its seats immediately."""
        with self.lock:
            record = self._get_renewable(checkout_id, sent_at)
            # A borrow request in progress may have replaced the checkout on the master.
            if record is None or record.borrow_operation is not None:
                return
            # Ignore a stale result: a checkout sent at the same instant has since succeeded.
            if sent_at == record.confirmed_at:
                return
            record.transition(LeaseEvent.UNKNOWN)
            record.claim_at = -inf  # Request the seats again immediately.
        self.wake()

    def _get_renewable(self, checkout_id: str, sent_at: float = inf) -> LeaseRecord | None:
        """Return the lease with this checkout ID if it can still be renewed, or None.

        When handling a renewal response, pass the request's ``sent_at``. If a newer request has
        confirmed the lease since then, the response is stale and the result is None.
        """
        record = self._find(checkout_id)
        if record is None or record.phase not in RENEWABLE:
            return None
        return record if sent_at >= record.confirmed_at else None

    def _iter_renewable(self) -> Iterator[LeaseRecord]:
        for record in self._records.values():
            if record.phase in RENEWABLE:
                yield record

    def _intern(self, grant: Grant) -> Grant:
        """Return a copy of ``grant`` that shares equal field values with the newest lease's grant.

        This saves memory: thousands of grants can share one string for the server's name.
        """
        newest_record = next(reversed(self._records.values()), None)
        if newest_record is None:
            return grant
        fields = {name: getattr(newest_record.grant, name) for name in INTERNED_GRANT_FIELDS}
        shared = {name: value for name, value in fields.items() if value == getattr(grant, name)}
        return replace(grant, **shared)

    def _schedule(self, record: LeaseRecord) -> None:
        """Set when the lease's next renewal is due, and when it becomes overdue."""
        if not self._records:
            self.renewal_jitter = self.random()
        record.renew_at = renewal_due_at(record.confirmed_at, record.ttl_s, self.renewal_jitter)
        record.suspect_at = record.renew_at + base_attempt_timeout_s(record.ttl_s)

    # --- expiry ---

    def next_state_change_at(self) -> float:
        """Return the earliest time at which any lease becomes overdue, idle or expired."""
        with self.lock:
            deadlines = [
                min(self._get_overdue_time(record), record.valid_until, record.idle_at)
                for record in self._iter_renewable()
            ]
            deadlines += [record.valid_until for record in self._list_held_offline()]
            self._expiry_wake_at = min(deadlines, default=inf)
            return self._expiry_wake_at

    def _get_overdue_time(self, record: LeaseRecord) -> float:
        """Return when a held lease becomes suspect; ``inf`` in any other state."""
        return record.suspect_at + self.round_trip_s if record.phase is LeasePhase.HELD else inf

    def update_states(self, now: float) -> None:
        """Mark the leases that are overdue, idle or expired at ``now``, and emit their events."""
        self.fall_back_expired(now)
        with self.lock:
            events = self._update_server_leases(now)
            offline_events, leases_to_release = self._expire_offline_leases(now)
        # Releasing writes to disk, so it happens outside the lock.
        for lease in leases_to_release:
            lease.release()
        self._emit_all(events + offline_events)

    def _update_server_leases(self, now: float) -> list[Event]:
        """Apply idle timeouts, expiries and overdue renewals, and return the events to emit."""
        events: list[Event] = []
        for record in self._iter_renewable():
            # ``claim_at`` is when to request the seats again; ``inf`` means not scheduled.
            if now >= record.idle_at:
                reason = f"{IDLE_REASON} for {record.grant.idle_s:g} s"
                events.append(self._mark_lost(record, LeaseEvent.IDLE, reason, claim_at=inf))
                self.idle_ids |= {record.grant.id}
                self._release_seats(record, record.grant.id, now)
            elif now >= record.valid_until:
                reason = UNCONFIRMED_REASON
                events.append(self._mark_lost(record, LeaseEvent.EXPIRED, reason, claim_at=now))
            elif now >= self._get_overdue_time(record):
                record.transition(LeaseEvent.OVERDUE)
                events.append(Suspect(lease_id=record.id, expires_in_s=record.valid_until - now))
        return events

    def _expire_offline_leases(self, now: float) -> tuple[list[Event], list[OfflineLease]]:
        """Mark expired node-locked and borrowed leases as lost, and schedule their replacement.

        Returns the events to emit, and the handles of borrowed seats that are no longer in use. The
        caller must call ``release()`` on each handle.
        """
        events: list[Event] = []
        leases_to_release: list[OfflineLease] = []
        for record in self._list_held_offline():
            if now < record.valid_until:
                continue
            reason = describe_expiry(record.grant)
            is_node_locked = record.grant.is_local  # Otherwise, it is a borrowed seat.
            # Only a node-locked lease tries a server checkout right away; inf means never.
            retry_at = now if is_node_locked else inf
            events.append(self._mark_lost(record, LeaseEvent.EXPIRED, reason, claim_at=retry_at))
            if is_node_locked:
                record.joins_queue = True  # Wait in the server's queue if all seats are in use.
            elif record.reacquire and (lease := self._offline_leases.pop(record.id, None)):
                # Convert it to a server lease: check in the borrowed seat, which the servers would
                # otherwise keep for another TTL, and schedule a new checkout.
                leases_to_release.append(lease)
                self._records[record.id] = record
                self._release_seats(record, lease.seat_id, now)
        return events, leases_to_release

    def is_stalled(self, lease_id: str) -> bool:
        """Return whether an expired lease was lost because the process was not running.

        A running renewal thread moves a lease out of the HELD phase when its renewal is overdue. If
        an expired lease is still HELD although there was time for that, the thread did not run.
        """
        record = self._records.get(lease_id)
        if record is None:
            return False
        if record.phase is LeasePhase.HELD:
            overdue_at = record.suspect_at
            # Allow one round trip, in which the thread may have been waiting for a response.
            return overdue_at + self.round_trip_s < record.valid_until
        # Once the lease is lost, use the stored flag, which a failed reclaim attempt clears.
        return record.phase is LeasePhase.LOST and record.is_stalled

    def fall_back_expired(self, now: float) -> None:
        """Switch each newly expired lease to an offline source, if one is available."""
        with self.lock:
            records = [*self._iter_renewable(), *self._list_held_offline()]
            expired_records = [record for record in records if now >= record.valid_until]
        if expired_records:
            self.fall_back_to_offline(expired_records)

    def _release_seats(self, record: LeaseRecord, checkout_id: str, now: float) -> None:
        """Queue the check-in of a lost lease's seats, and schedule a request for new ones.

        The lease gets a new checkout ID, because servers reject an ID that was checked in.
        """
        if checkout_id:
            self.queue_checkin(checkout_id, now=now)
        self._assign_new_checkout_id(record)
        record.joins_queue = True
        record.returned_id = checkout_id
        record.last_claim_at = now
        record.claim_at = now + CLAIM_DELAY_AFTER_CHECKIN_S

    def _assign_new_checkout_id(self, record: LeaseRecord) -> None:
        record.claim_pending = False
        self._lease_ids.pop(record.grant.id, None)
        record.grant = replace(record.grant, id=_generate_id(self.random))
        self._lease_ids[record.grant.id] = record.id

    def _list_held_offline(self) -> list[LeaseRecord]:
        """Return the records of the offline leases that are not marked as lost."""
        records = [lease.record for lease in self.list_offline_leases()]
        return [record for record in records if record.phase is LeasePhase.HELD]

    def replace_cluster(self, cluster: str | None, now: float) -> None:
        """Mark all leases granted by other clusters as lost.

        Called when the session's servers start reporting a new cluster ID. The new cluster does not
        know about the earlier grants.
        """
        reason = "the cluster was replaced by another"
        with self.lock:
            events: list[Event] = [
                self._mark_lost(record, LeaseEvent.CLUSTER_REPLACED, reason, claim_at=now)
                for record in self._records.values()
                if record.phase in (*RENEWABLE, LeasePhase.CLAIMING)
                and record.grant.cluster != cluster
            ]
        self._emit_all(events)

    def _mark_lost(
        self, record: LeaseRecord, event: LeaseEvent, reason: str, *, claim_at: float
    ) -> Lost:
        """Mark a lease as lost, schedule a new checkout at ``claim_at``, and return the event."""
        record.is_stalled = event is LeaseEvent.EXPIRED and self.is_stalled(record.id)
        record.transition(event)
        record.lost_reason = reason
        record.claim_at = claim_at
        record.denial = ""
        return Lost(lease_id=record.id, reason=reason)

    def _emit_all(self, events: list[Event]) -> None:
        for event in events:
            self.emit(event)
        if events:
            self.wake()

    # --- claims ---

    def next_claim(self) -> tuple[float, LeaseRecord | None]:
        """Return when the next request for seats is due, and for which lease, or ``(inf, None)``.

        A lease whose user is idle is skipped until the user is active again.
        """
        with self.lock:
            records = self._list_claiming()
            offline_leases = self.list_offline_leases()
            records += [lease.record for lease in offline_leases if lease.record.reacquire]
            next_record = min(records, key=self._get_claim_time, default=None)
            if next_record is None:
                return inf, None
            return self._get_claim_time(next_record), next_record

    def _list_claiming(self) -> list[LeaseRecord]:
        return [
            record
            for record in self._records.values()
            if record.phase is LeasePhase.CLAIMING
            or (record.phase is LeasePhase.LOST and _should_reclaim(record))
        ]

    def count_claiming(self) -> int:
        """Return how many server leases keep requesting seats."""
        with self.lock:
            return sum(record.claim_at < inf for record in self._list_claiming())

    def join_queue_if_contended(self, record: LeaseRecord, denial: MasterResponse) -> None:
        """Make a lost lease queue immediately, if `should_join_queue` says so."""
        with self.lock:
            if should_join_queue(record, denial, self.waiting_calls, self.count_claiming()):
                record.is_contended = True
                record.claim_at = denial.now

    def withdraw_obstructing_claims(self, now: float) -> None:
        """Cancel the queue entries that `should_leave_queue` selects. The leases keep retrying."""
        with self.lock:
            records = [record for record in self._records.values() if record.is_contended]
            claiming_count = self.count_claiming() if records else 0
            for record in records:
                if should_leave_queue(record, self.waiting_calls, claiming_count):
                    record.is_contended = False
                    self.withdraw_claim(record, now)

    def claim_now(self) -> None:
        """Make lost leases retry immediately, because the client has a new route to its servers."""
        with self.lock:
            for record in self._records.values():
                is_retrying = record.phase is LeasePhase.LOST and record.claim_at < inf
                # A lease that has just released its seats still waits for that check-in.
                if is_retrying and not record.returned_id:
                    record.claim_at = -inf
        self.wake()

    def list_needing_seat(self) -> list[LeaseRecord]:
        """Return the leases for which `needs_seat` is true, earliest expiry first."""
        with self.lock:
            records = [record for record in self._records.values() if self.needs_seat(record)]
        return sorted(records, key=lambda record: record.valid_until)

    def needs_seat(self, record: LeaseRecord) -> bool:
        """Return whether a server lease has no confirmed seat and is trying to get one.

        Callers use this to decide whether to look for other servers. A lease whose seats were just
        released on purpose, such as after an idle timeout, does not count until it has tried to
        reacquire them.
        """
        with self.lock:
            if record.id not in self._records:
                return False
            if record.phase is LeasePhase.LOST:
                is_retry_scheduled = record.claim_at < inf
                # The ID of the released checkout is only kept until the next attempt.
                is_just_released = bool(record.returned_id)
                return _should_reclaim(record) and is_retry_scheduled and not is_just_released
            return record.phase is LeasePhase.SUSPECT  # Its renewal is overdue.

    def is_reclaiming(self, record: LeaseRecord) -> bool:
        """Return whether the renewal thread is still trying to reclaim this lost lease."""
        with self.lock:
            is_retrying = record.reacquire and record.claim_at < inf
            return is_retrying and self.has_checkout_id(record, record.grant.id)

    def _get_claim_time(self, record: LeaseRecord) -> float:
        """Return when to claim seats: immediately once the previous ones are checked in."""
        is_checked_in = record.returned_id and record.returned_id not in self.pending_checkins
        return -inf if is_checked_in else record.claim_at

    def begin_claim(self, record: LeaseRecord) -> bool:
        """Mark a lease's request for seats as pending, and return whether one already was.

        If the lease is checked in before the response arrives, this flag makes the client release
        any seats that the request obtains.
        """
        with self.lock:
            was_pending = record.claim_pending
            record.claim_pending = True
            return was_pending

    def clear_pending_claim(self, record: LeaseRecord) -> None:
        """Record that a failed claim left nothing on the servers, so it needs no check-in."""
        with self.lock:
            record.claim_pending = False

    def withdraw_claim(self, record: LeaseRecord, now: float) -> None:
        """Check in any seats taken by a lost lease's earlier requests, and give it a new ID."""
        with self.lock:
            if record.phase is LeasePhase.LOST and record.claim_pending and self.has(record.id):
                self.queue_checkin(record.grant.id, now=now)
                self._assign_new_checkout_id(record)

    def on_claim_granted(
        self, record: LeaseRecord, response: MasterResponse, reply: GrantReply
    ) -> None:
        """Restore a lease with its newly granted seats, and emit `Reacquired`.

        No event is emitted if a concurrent ``refresh()`` has already obtained the same seats.
        """
        grant = reply.grant
        offline_lease = None
        with self.lock:
            same_seat = is_same_seat(grant, record.grant)
            already_held = same_seat and record.phase in RENEWABLE
            is_in_table = self.has_checkout_id(record, grant.id)
            if is_in_table:
                offline_lease = self.detach(record, response.now, keep_id=True)
                self.attach(record, grant, response.sent_at)
            elif _uses_server_checkout(record, grant.id):
                return  # The lease moved to another table, where it still needs these seats.
        if not is_in_table:
            # The lease no longer needs these seats: it was checked in or got another license.
            self.queue_checkin(grant.id, now=response.now)
            return
        if not already_held:
            self.emit(Reacquired(lease_id=record.id, grant=grant, same_seat=same_seat))
        self.wake()
        # Do this slow disk write after emitting, while the listener is still registered.
        if offline_lease is not None:
            offline_lease.release()

    def on_claim_failed(
        self,
        record: LeaseRecord,
        reason: str,
        *,
        now: float,
        is_final: bool,
        denial: str = "",
        error: PalError | None = None,
        pause_s: float | None = None,
    ) -> None:
        """Record that a request to reacquire a lease's seats failed, and schedule a retry.

        An invalid lease switches to an offline source if possible, and is otherwise marked as lost
        with ``reason``. ``is_final`` disables both the fallback and the retry. ``pause_s``
        overrides the default retry delay.
        """
        if record.phase in RENEWABLE:
            # Its node-locked license is still valid, or ``refresh()`` has found another source.
            if record.grant.is_local:
                self.record_claim_error(record, error, now)
            return
        claim_at = inf if is_final else now + (pause_s or self._choose_claim_delay_s(record))
        with self.lock:
            record.error = error
        # A fallback records the use of a trial, which must not happen after a check-in.
        if not is_final and record.phase is not LeasePhase.RETURNED:
            self.fall_back_to_offline([record])
        with self.lock:
            if not self.has(record.id) or record.phase in RENEWABLE:
                return  # The lease was removed meanwhile, or is valid again.
            record.returned_id = ""
            record.last_claim_at = now
            # In this phase, the application has not yet been told that the lease is lost.
            is_new_loss = record.phase is LeasePhase.CLAIMING
            if record.grant.is_local:
                reason = record.lost_reason  # Keep reporting why the node-locked license ended.
            lost_event = self._mark_lost(record, LeaseEvent.REFUSED, reason, claim_at=claim_at)
            record.denial = denial
            if record.claim_pending and now >= record.idle_at:
                # The user is idle again. Leave the queue, or the next free seat would be wasted.
                if record.is_contended:
                    record.is_contended = False
                    self.withdraw_claim(record, now)
                else:
                    self._release_seats(record, record.grant.id, now)
        if is_new_loss:
            self.emit(lost_event)

    def _choose_claim_delay_s(self, record: LeaseRecord) -> float:
        delay_s = min(MAX_CLAIM_INTERVAL_S, max(record.ttl_s, MIN_VALID_TTL_S) / 3)
        return delay_s * (1 + JITTER * self.random())

    # --- check-ins ---

    def next_checkin_batch(self, now: float) -> tuple[str, ...]:
        """Return the next batch of checkout IDs that are waiting to be checked in.

        Garbage-collected leases are queued first. IDs past their retry deadline are dropped,
        because their seats have already expired on the servers.
        """
        self._checkin_collected_leases(now)
        with self.lock:
            self.pending_checkins = {
                key: deadline for key, deadline in self.pending_checkins.items() if now < deadline
            }
            self.idle_ids = self.idle_ids.intersection(self.pending_checkins)
            return tuple(self.pending_checkins)[:MAX_IDS]

    def _checkin_collected_leases(self, now: float) -> None:
        """Remove garbage-collected leases, and queue check-ins for any seats they may hold."""
        while self.collected_ids:
            lease_id = self.collected_ids.popleft()
            if (record := self.remove(lease_id)) is not None:
                self.queue_checkin(record.grant.id, now=now)
                self.emit(Returned(lease_id=lease_id, confirmed=False))
            elif offline_lease := self.remove_offline_lease(lease_id):
                offline_lease.abandon()
                # An unfinished request for a server seat may have succeeded, so cancel it.
                if offline_lease.record.claim_pending:
                    self.queue_checkin(offline_lease.record.grant.id, now=now)

    def confirm_checkins(self, ids: frozenset[str]) -> None:
        """Remove the check-ins that a master has confirmed from the queue."""
        with self.lock:
            for checkout_id in ids:
                self.pending_checkins.pop(checkout_id, None)
        if self._lease_ids:
            # A lease with a new checkout ID may be waiting for this check-in to request seats.
            self.wake()


def is_same_seat(first: Grant, second: Grant) -> bool:
    """Return whether two grants are for the same seats, held without interruption."""
    return (first.cluster, first.seq) == (second.cluster, second.seq)


def describe_expiry(grant: Grant) -> str:
    """Return the ``Lost.reason`` for a lease with this grant that has expired."""
    if grant.is_local:
        return "the license has ended"
    if grant.borrowed_until:
        return "the time for which it was borrowed is over"
    return UNCONFIRMED_REASON


def _should_reclaim(record: LeaseRecord) -> bool:
    """Return whether a lost lease wants new seats: reclaiming is on, and its user is not idle."""
    return record.reacquire and record.last_claim_at < record.idle_at


def _uses_server_checkout(record: LeaseRecord, checkout_id: str) -> bool:
    """Return whether an open server lease, in any table, has this checkout ID."""
    is_offline = record.grant.is_local or record.grant.borrowed_until
    is_open = record.phase is not LeasePhase.RETURNED
    return is_open and not is_offline and record.grant.id == checkout_id


def _generate_id(random: RandomSource) -> str:
    return format_id("".join(f"{int(random() * 2**48):012x}" for _ in range(3)))

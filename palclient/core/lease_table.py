"""The table of a session's leases: when each is renewed, ends, is claimed again or is returned."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager
from math import inf
from typing import Protocol

from palclient.core.lease_record import RENEWABLE
from palclient.core.lease_record import LeaseRecord as LeaseRecord
from palclient.core.lease_states import LeaseEvent, Phase
from palclient.core.lease_timing import renewal_due_at, usual_attempt_s
from palclient.core.protocol import LEAST_TTL_S, MAX_IDS, REMOVED, Granted, Renewed, format_id
from palclient.core.retry import JITTER, RandomSource
from palclient.core.server_selection import Served
from palclient.errors import PalError
from palclient.events import Event, Lost, Reacquired, Recovered, Returned, Suspect
from palclient.models import IDLE_REASON, Grant
from palclient.values import replace

# A server refuses a returned id for at least this long.
DEAD_ID_S = 60.0
# A server remembers as many returned ids.
MAX_PENDING_RETURNS = 10_000
# The longest pause between two claims of a seat that was lost.
CLAIM_PAUSE_S = 5.0
# How long a claim waits for the return of the lease's former seats, which may be the last ones.
AFTER_RETURN_S = 2.0
# How long before a local license or loan ends a seat is claimed, to leave no invalid moment.
CLAIM_AHEAD_S = 10.0
# How often a lease asks for a seat while it runs on the trial.
TRIAL_PAUSE_S = 60.0

# The members that are equal in most grants of a client; see `LeaseTable._intern`.
COMMON_MEMBERS = (
    "version",
    "borrow_limit_s",
    "ttl_s",
    "renew_s",
    "granted_at",
    "node",
    "cluster",
    "waited_s",
)

UNCONFIRMED = "no master confirmed it in time"
# Only these results of a renewal (error -41) end a lease. After any other, it runs until its ttl
# ends.
ENDED = frozenset({"lease-unknown", "id-returned", REMOVED})


class ServerlessUse(Protocol):
    """The use of a loan, a local license or a trial by one lease. No server renews such a lease."""

    record: LeaseRecord
    # The id under which the servers have lent the seat.
    seat_id: str

    def end(self) -> None:
        """End this use of a loan or local license, and record the time in its file.

        A loan is unlocked for other programs, but is not returned to the servers.
        """

    def forget(self) -> None:
        """Unlock the loan for other programs, without recording the time of use in its file.

        It takes no lock, since the garbage collector calls it.
        """


class LeaseTable:
    """The leases of one session, and the returns that no master has confirmed yet.

    A lease is either *at the servers*, which renew its seats or are asked for them, or it has a
    `ServerlessUse`. The application names a lease by ``record.id``. Renewals, claims and returns
    use ``record.grant.id``.

    Args:
        lock: Held while the table is read or changed; any context manager.
        random: Spreads renewals and claims in time.
        emit: Called with each event; must not block.
        wake: Resumes the flows of ``renewal.py``; must not block.
        find_sources: Called without the lock, with leases that are about to be lost. It moves
            each lease that can go on with a license file, a loan or the trial.
    """

    def __init__(
        self,
        lock: AbstractContextManager[object],
        random: RandomSource,
        emit: Callable[[Event], None],
        wake: Callable[[], None],
        find_sources: Callable[[Sequence[LeaseRecord]], None] = lambda _: None,
    ) -> None:
        self.lock = lock
        self.random = random
        self.emit = emit
        self.wake = wake
        self.find_sources = find_sources
        # The leases that are at the servers, by ``record.id``.
        self._records: dict[str, LeaseRecord] = {}
        # ``record.id`` by ``grant.id``, for the few leases whose two ids differ.
        self._keys: dict[str, str] = {}
        # The other leases. `drop` removes one without the lock, so iterate over `list_uses`.
        self._uses: dict[str, ServerlessUse] = {}
        # For each id that is to be returned: when to stop trying.
        self.returns: dict[str, float] = {}
        # The ids in ``returns`` that are returned because their user was idle for too long.
        self.idle_ids = frozenset[str]()
        # The ids of leases that were garbage-collected. A finalizer appends them without the lock.
        self.dropped: deque[str] = deque()
        # The shortest ttl in the table; the last known one when it is empty.
        self.ttl_s: float | None = None
        # When the flows of ``renewal.py`` next renew leases, and next update their states, unless
        # woken.
        self.renews_at = self.changes_at = inf
        # Confirmed renewals so far, counted by lease.
        self.renewals = 0
        # The measured round-trip time, which is added before a renewal counts as overdue.
        self.round_trip_s = 0.0
        # The random part of the time between renewals. It is drawn once per renewal request, so
        # that leases that were renewed together are due together again.
        self.spread = 0.0

    @property
    def is_empty(self) -> bool:
        """Whether the table has no lease and no unconfirmed return."""
        return not (self._records or self._uses or self.returns or self.dropped)

    def list_all(self) -> list[LeaseRecord]:
        """Return the leases, whatever their source."""
        with self.lock:
            return [*self._records.values(), *(use.record for use in self.list_uses())]

    def list_uses(self) -> list[ServerlessUse]:
        """Return the `ServerlessUse` of each lease that has one. Takes no lock."""
        return list(self._uses.values())

    def find_use(self, lease_id: str) -> ServerlessUse | None:
        """Return the loan, local license or trial that a lease uses; None if it uses none."""
        return self._uses.get(lease_id)

    def is_at_servers(self, lease_id: str) -> bool:
        """Return whether a lease has seats that the servers renew, or has lost such seats."""
        return lease_id in self._records

    def has(self, lease_id: str) -> bool:
        """Return whether a lease is in this table, whatever its source."""
        return lease_id in self._records or lease_id in self._uses

    @property
    def has_any_at_servers(self) -> bool:
        """Whether any lease has seats that the servers renew, or has lost such seats."""
        return bool(self._records)

    # --- for holders of leases ---

    def add(self, record: LeaseRecord) -> None:
        """Start renewing a lease that was just granted."""
        with self.lock:
            record.take(self._intern(record.grant), sent_at=record.confirmed_at)
            self._insert(record)
            is_first = record.due_at < self.renews_at or record.suspect_at < self.changes_at
        if is_first:
            self.wake()

    def _insert(self, record: LeaseRecord) -> None:
        self._schedule(record)
        self.ttl_s = min(self.ttl_s or inf, record.ttl_s) if self._records else record.ttl_s
        self._records[record.id] = record
        if record.grant.id != record.id:
            self._keys[record.grant.id] = record.id

    def remove(self, lease_id: str) -> LeaseRecord | None:
        """Stop renewing a lease that its holder returns; None if it is not in the table."""
        with self.lock:
            record = self._pop(self._keys.get(lease_id, lease_id))
            if record is not None:
                record.step(LeaseEvent.RETURNED)
            return record

    def _pop(self, lease_id: str) -> LeaseRecord | None:
        record = self._records.pop(lease_id, None)
        if record is not None:
            self._keys.pop(record.grant.id, None)
        return record

    def _find(self, checkout_id: str) -> LeaseRecord | None:
        """Return the lease whose present checkout id at the servers is ``checkout_id``, or None."""
        record = self._records.get(self._keys.get(checkout_id, checkout_id))
        return record if record is not None and record.grant.id == checkout_id else None

    def move_to_loan(self, lease: ServerlessUse, grant: Grant, until: float) -> list[Event] | None:
        """Let a lease go on with a borrowed seat, which ends at ``until``.

        Returns the events that the caller must emit when it holds no lock; None if the application
        has returned the lease meanwhile.
        """
        record = lease.record
        with self.lock:
            if self._pop(record.id) is None and record.id not in self._uses:
                return None
            before, was_local = record.phase, record.grant.is_local
            same_seat = before in RENEWABLE and is_same_seat(grant, record.grant)
            if record.is_asked:
                self.give_up(record.grant.id, now=max(record.tried_at, record.confirmed_at))
            record.grant, record.valid_until, record.error = grant, until, None
            self._revive(record, LeaseEvent.BORROWED)
            self._plan_claim(record, until - grant.ttl_s)
            former, self._uses[record.id] = self._uses.get(record.id), lease
        if was_local and former is not None:
            former.end()
        self.wake()
        moved = Reacquired(lease_id=record.id, grant=grant, same_seat=same_seat)
        return [Recovered(lease_id=record.id), moved] if before is Phase.SUSPECT else [moved]

    def leave_loan(self, record: LeaseRecord, checkout_id: str, ttl_s: float, now: float) -> None:
        """Turn a lease that uses a loan into a lease that the servers renew as ``checkout_id``.

        From ``now`` on, the lease is valid for at most ``ttl_s`` without a renewal. Call this
        before sending the request that ends the loan: a master that gets the request keeps the
        seats only that long, even if its answer is lost.
        """
        with self.lock:
            del self._uses[record.id]
            ttl_s, loan_end = min(ttl_s, record.requested_ttl_s or inf), record.valid_until
            changes = {"id": checkout_id, "nonce": checkout_id, "count": record.count}
            grant = replace(record.grant, **changes, ttl_s=ttl_s, borrowed_until="")
            record.take(replace(grant, renew_s=ttl_s / 3), sent_at=now)
            record.valid_until = min(record.valid_until, loan_end)
            if record.touched_at < inf:
                record.touched_at = now  # the time on the loan must not count as idle
            self._insert(record)
        self.wake()

    def suspend(self, record: LeaseRecord, *, claim_at: float) -> None:
        """Make a lease invalid, and plan a claim for its seats at the instant ``claim_at``."""
        with self.lock:
            if record.id in self._records:
                if record.phase in RENEWABLE:
                    record.step(LeaseEvent.UNKNOWN)
                record.claim_at = claim_at
        self.wake()

    def begin_change(self, record: LeaseRecord, change: object) -> bool:
        """Reserve a lease for ``change``: the borrowing, extension or return of a loan.

        Returns False if another change has reserved the lease.
        """
        with self.lock:
            if record.change is None:
                record.change = change
            return record.change is change

    def end_change(self, record: LeaseRecord, change: object) -> None:
        """Release a lease that `begin_change` has reserved for ``change``; else do nothing."""
        with self.lock:
            if record.change is change:
                record.change = None

    def shorten(self, record: LeaseRecord, by_s: float) -> None:
        """Make a lease that uses a loan or local license end ``by_s`` seconds earlier."""
        with self.lock:
            if record.id in self._uses:
                record.valid_until -= by_s
                record.claim_at -= by_s
        self.wake()

    def cancel_claim(self, record: LeaseRecord) -> None:
        """Cancel the planned claim of a lease that has a loan or local license."""
        with self.lock:
            record.claim_at = inf

    def add_use(self, lease_id: str, lease: ServerlessUse) -> None:
        """Add a lease that uses a loan or a local license, so that its end is noticed."""
        with self.lock:
            self._plan_claim(lease.record, lease.record.confirmed_at)
            self._uses[lease_id] = lease
        self.wake()

    def remove_use(self, lease_id: str) -> ServerlessUse | None:
        """End a lease that uses a loan or a local license; None if the table has no such lease."""
        with self.lock:
            lease = self._uses.pop(lease_id, None)
            if lease is not None:
                lease.record.step(LeaseEvent.RETURNED)
            return lease

    def give_up(self, lease_id: str, *, now: float) -> None:
        """Note that the servers must be told to free the seats of the checkout ``lease_id``.

        This sends nothing itself. The runner sends the return in the background, and repeats it
        until a master confirms it. It stops after one ttl, or after 60 s if that is longer, since
        the servers have freed the seats by then anyway.
        """
        with self.lock:
            if len(self.returns) < MAX_PENDING_RETURNS:
                self.returns[lease_id] = now + max(self.ttl_s or 0.0, DEAD_ID_S)
        self.wake()

    def abandon_all(self, reason: str, *, now: float) -> None:
        """Queue the return of every lease that servers renew, and report each as lost."""
        for lease_id in tuple(self._records):
            record = self.remove(lease_id)
            if record is not None:
                with self.lock:
                    record.lost_reason = reason
                self.give_up(record.grant.id, now=now)
                self.emit(Lost(lease_id=lease_id, reason=reason))
                self.emit(Returned(lease_id=lease_id, confirmed=False))

    def drop(self, lease_id: str) -> None:
        """End the lease of a ``Lease`` object that was garbage-collected without ``checkin()``.

        The renewal thread returns the seats later. This method takes no lock, since the garbage
        collector may call it on a thread that already holds the lock.
        """
        use = self._uses.get(lease_id)
        if use is None or use.record.grant.is_local:
            self.dropped.append(lease_id)
            self.wake()
        elif self._uses.pop(lease_id, None):
            use.forget()

    def make_all_due(self, now: float) -> None:
        """Make the renewal of every lease due now, as is needed after the computer has slept."""
        with self.lock:
            for record in self._records.values():
                record.due_at = now
        self.wake()

    def ids(self) -> tuple[str, ...]:
        """Return all checkout ids of this table's leases and returns that may still hold seats."""
        with self.lock:
            held = [record.grant.id for record in self._records.values()]
            dropped = [key for key in tuple(self.dropped) if key not in self._records]
            return tuple(dict.fromkeys([*held, *self.returns, *dropped]))

    # --- from one source to another; the caller holds the lock, which a client's tables share ---

    def has_id(self, record: LeaseRecord, checkout_id: str) -> bool:
        """Return whether ``record`` is in this table, and holds or claims seats under this id."""
        is_local = record.grant.is_local and record.id in self._uses
        return record.grant.id == checkout_id and (is_local or record.id in self._records)

    def take_out(
        self, record: LeaseRecord, now: float, *, keeps_id: bool = False
    ) -> ServerlessUse | None:
        """Remove a lease from this table, as the first step of giving it another source or table.

        Its checkout id is queued for return to the servers, unless ``keeps_id`` is set. The result
        is the lease's use of a loan or local license, or None. The caller must call ``end()`` on
        that result after releasing the table's lock.
        """
        was_served = self._pop(record.id) is not None
        if (was_served or record.is_asked) and not keeps_id:
            self.give_up(record.grant.id, now=now)
        record.is_asked = False
        if not keeps_id:
            # A request about a loan that the former servers never answer must not block later ones.
            record.change = None
        return self._uses.pop(record.id, None)

    def hold_granted(self, record: LeaseRecord, grant: Grant, sent_at: float) -> None:
        """Put a lease that `take_out` removed into this table, with the seats of a new grant.

        The lease becomes valid and is renewed. ``sent_at`` is when the granted request was sent.
        """
        if (record.grant.is_local or record.grant.borrowed_until) and record.touched_at < inf:
            # Without a server no idle time applied. If it counted now, the lease of a user who has
            # paused would give its new seat back at once.
            record.touched_at = max(record.touched_at, sent_at)
        record.take(self._intern(grant), sent_at=sent_at)
        record.error = None
        self._revive(record, LeaseEvent.GRANTED)
        self._insert(record)

    def hold_local(
        self, use: ServerlessUse, grant: Grant, until: float, now: float, error: PalError | None
    ) -> None:
        """Put a lease that `take_out` removed into this table, on a local license or trial.

        The lease is valid until the instant ``until``. ``error`` is why the servers gave no seat,
        if the lease uses the trial for that reason.
        """
        record = use.record
        record.error = error
        record.grant, record.valid_until = grant, until
        record.confirmed_at, record.ttl_s = now, grant.ttl_s
        self._revive(record, LeaseEvent.GRANTED)
        self.add_use(record.id, use)

    def transfer(self, record: LeaseRecord, other: LeaseTable, now: float) -> bool:
        """Move a lease to the table ``other``; return False if it is not in this table.

        The lease keeps its seats, loan or local license.
        """
        if not self.has(record.id):
            return False
        use = self.take_out(record, now, keeps_id=not record.grant.is_local)
        if use is None:
            other._insert(record)
        else:
            # The other table may lead to the same servers, which refuse an id that was returned.
            record.grant = replace(record.grant, id=_draw_id(self.random))
            other._uses[record.id] = use
        return True

    def _revive(self, record: LeaseRecord, event: LeaseEvent) -> None:
        """Mark a lease as held again, and clear what it has noted about its loss and its claims."""
        record.lost_reason = record.returned_id = record.denial = ""
        record.is_asked = record.queues = False
        record.step(event)

    def _plan_claim(self, record: LeaseRecord, now: float) -> None:
        """Set when a lease with a local license or a loan next asks the servers for a seat.

        For a license that ends at 12:00:00, the first claim is at 11:59:50, and the next ones
        follow about every 5 s. A lease that uses a trial because the servers gave it no seat also
        claims once a minute.
        """
        if not record.grant.is_local:
            # A shorter loan would be returned in the moment that the lease begins to use it.
            is_long = record.grant.ttl_s > CLAIM_AHEAD_S
            record.claim_at = record.valid_until - CLAIM_AHEAD_S if is_long else inf
            return
        first_at = record.valid_until - min(CLAIM_AHEAD_S, record.ttl_s / 2)
        record.claim_at = first_at if now < first_at else now + self._draw_pause_s(record)
        # Without an error the trial is in ``license_file``, which goes before the servers.
        if record.grant.is_trial and record.error is not None:
            record.claim_at = min(record.claim_at, now + TRIAL_PAUSE_S)

    def note_error(self, record: LeaseRecord, error: PalError | None, now: float) -> None:
        """Note why the servers gave no seat to a lease with a local license."""
        with self.lock:
            record.error = error
            # Also if it has just run out: a claim that stayed due would be repeated for ever.
            if record.phase in RENEWABLE:
                self._plan_claim(record, now)
        self.wake()

    # --- renewing ---

    def next_due(self) -> float:
        """Return when the next renewal is due."""
        with self.lock:
            records = [record for _, record in self._iter_renewable()]
            self.ttl_s = min((record.ttl_s for record in records), default=self.ttl_s)
            self.renews_at = min((record.due_at for record in records), default=inf)
            return self.renews_at

    def due(self, now: float) -> tuple[str, ...]:
        """Return the ids for the next renewal: of the leases that are due, or almost due."""
        with self.lock:
            batch = [
                (record.due_at, record.grant.id)
                for _, record in self._iter_renewable()
                if min(record.due_at, renewal_due_at(record.confirmed_at, record.ttl_s, 0)) <= now
            ]
        return tuple(lease_id for _, lease_id in sorted(batch)[:MAX_IDS])

    def earliest_end(self, ids: tuple[str, ...]) -> float:
        """Return the earliest instant at which a lease with one of these checkout ids runs out."""
        with self.lock:
            ends = [record.valid_until for key in ids if (record := self._find(key))]
        return min(ends, default=-inf)

    def features(self, ids: tuple[str, ...]) -> dict[str, str]:
        """Return the feature of each of these checkout ids that a lease in the table has."""
        with self.lock:
            return {key: record.grant.feature for key in ids if (record := self._find(key))}

    def confirm(self, ids: tuple[str, ...], sent_at: float, renewed: Renewed) -> None:
        """Apply a master's answer to the renewal of the checkout ids ``ids``, sent at ``sent_at``.

        Renewed leases get a new ttl. Leases that the master no longer knows are claimed again.
        """
        self.spread = self.random()
        for lease_id in ids:
            result = renewed.results.get(lease_id)
            if isinstance(result, float) and result >= LEAST_TTL_S:
                self._extend(lease_id, sent_at, result, renewed.waited_s)
            elif isinstance(result, float) or result in ENDED:
                # A ttl near zero also ends the lease.
                self._mark_unknown(lease_id, sent_at)

    def postpone(self, ids: tuple[str, ...], now: float, pause_s: float) -> None:
        """Delay by ``pause_s`` the next renewal of those ``ids`` that a request failed to renew.

        Without the pause, a renewal that fails at once would be repeated in a busy loop.
        """
        with self.lock:
            for lease_id in ids:
                record = self._get_renewable(lease_id)
                if record is not None and record.due_at <= now:
                    record.due_at = now + pause_s

    def _extend(self, lease_id: str, sent_at: float, ttl_s: float, waited_s: float) -> None:
        with self.lock:
            record = self._get_renewable(lease_id, sent_at)
            if record is None:
                return
            self.renewals += 1
            was_suspect = record.phase is Phase.SUSPECT
            record.step(LeaseEvent.CONFIRMED)
            record.confirm(sent_at, ttl_s, waited_s)
            self._schedule(record)
            is_first = min(record.suspect_at, record.valid_until) < self.changes_at
        if is_first:
            self.wake()
        if was_suspect:
            self.emit(Recovered(lease_id=record.id))

    def _mark_unknown(self, lease_id: str, sent_at: float) -> None:
        """Make a lease invalid because the master does not know it, and plan a claim at once."""
        with self.lock:
            record = self._get_renewable(lease_id, sent_at)
            # A renewal sent at the same time as a granted claim was served before it: ignore it.
            if record is None or sent_at == record.confirmed_at or record.change is not None:
                return
            record.step(LeaseEvent.UNKNOWN)
            record.claim_at = -inf
        self.wake()

    def _get_renewable(self, lease_id: str, sent_at: float = inf) -> LeaseRecord | None:
        """Return the lease with this checkout id if it is still being renewed; else None.

        The result is also None if a request sent after ``sent_at`` has already confirmed the lease,
        so that a late answer to an older renewal is ignored.
        """
        record = self._find(lease_id)
        if record is None or record.phase not in RENEWABLE:
            return None
        return record if sent_at >= record.confirmed_at else None

    def _iter_renewable(self) -> Iterator[tuple[str, LeaseRecord]]:
        for lease_id, record in self._records.items():
            if record.phase in RENEWABLE:
                yield lease_id, record

    def _intern(self, grant: Grant) -> Grant:
        """Return an equal grant whose strings are shared with the newest lease, to save memory."""
        latest = next(reversed(self._records.values()), None)
        if latest is None:
            return grant
        common = {name: getattr(latest.grant, name) for name in COMMON_MEMBERS}
        same = {name: value for name, value in common.items() if value == getattr(grant, name)}
        return replace(grant, **same)

    def _schedule(self, record: LeaseRecord) -> None:
        if not self._records:
            self.spread = self.random()
        record.due_at = renewal_due_at(record.confirmed_at, record.ttl_s, self.spread)
        record.suspect_at = record.due_at + usual_attempt_s(record.ttl_s)

    # --- expiry ---

    def next_change(self) -> float:
        """Return when the next lease becomes suspect or idle, or ends."""
        with self.lock:
            changes = [
                min(
                    record.suspect_at + self.round_trip_s if record.phase is Phase.HELD else inf,
                    record.valid_until,
                    record.idle_at,
                )
                for _, record in self._iter_renewable()
            ]
            ends = [record.valid_until for record in self._list_serverless()]
            self.changes_at = min(changes + ends, default=inf)
            return self.changes_at

    def update_states(self, now: float) -> None:
        """Update and report the leases that became suspect or idle, or ended."""
        self.move_expired(now)
        events: list[Event] = []
        ended: list[ServerlessUse] = []
        with self.lock:
            for lease_id, record in self._iter_renewable():
                if now >= record.idle_at:
                    reason = f"{IDLE_REASON} for {record.grant.idle_s:g} s"
                    events.append(self._lose(record, LeaseEvent.IDLE, reason, claim_at=inf))
                    self.idle_ids |= {record.grant.id}
                    self._give_back(record, record.grant.id, now)
                elif now >= record.valid_until:
                    events.append(self._lose(record, LeaseEvent.EXPIRED, UNCONFIRMED, claim_at=now))
                elif record.phase is Phase.HELD and now >= record.suspect_at + self.round_trip_s:
                    record.step(LeaseEvent.OVERDUE)
                    events.append(Suspect(lease_id=lease_id, expires_in_s=record.valid_until - now))
            for record in self._list_serverless():
                if now >= record.valid_until and record.grant.is_local:
                    reason = explain_end(record.grant)
                    events.append(self._lose(record, LeaseEvent.EXPIRED, reason, claim_at=now))
                    record.queues = True
                elif now >= record.valid_until:
                    reason = explain_end(record.grant)
                    events.append(self._lose(record, LeaseEvent.EXPIRED, reason, claim_at=inf))
                    if record.reacquire and (lease := self._uses.pop(record.id, None)):
                        ended.append(lease)
                        self._records[record.id] = record
                        # Servers keep an ended loan for another ttl, unless it is returned.
                        self._give_back(record, lease.seat_id, now)
        for lease in ended:
            lease.end()
        self._report(events)

    def move_expired(self, now: float) -> None:
        """Move each lease that has just run out to a local license, loan or trial, if one fits."""
        with self.lock:
            held = [*(record for _, record in self._iter_renewable()), *self._list_serverless()]
            expired = [record for record in held if now >= record.valid_until]
        if expired:
            self.find_sources(expired)

    def _give_back(self, record: LeaseRecord, checkout_id: str, now: float) -> None:
        """Return the seats of a lost lease, and prepare it to claim others under a new id."""
        if checkout_id:
            self.give_up(checkout_id, now=now)
        self._change_id(record)
        record.queues = True
        record.returned_id, record.tried_at = checkout_id, now
        record.claim_at = now + AFTER_RETURN_S

    def _change_id(self, record: LeaseRecord) -> None:
        record.is_asked = False
        self._keys.pop(record.grant.id, None)
        record.grant = replace(record.grant, id=_draw_id(self.random))
        self._keys[record.grant.id] = record.id

    def _list_serverless(self) -> list[LeaseRecord]:
        """Return the leases whose loan or local license has not been reported as ended."""
        records = [use.record for use in self.list_uses()]
        return [record for record in records if record.phase is Phase.HELD]

    def replace_cluster(self, cluster: str | None, now: float) -> None:
        """Mark as lost each lease that another cluster than ``cluster`` has granted.

        This is called when the servers at the session's addresses report a new cluster id.
        """
        reason = "the cluster was replaced by another"
        with self.lock:
            events: list[Event] = [
                self._lose(record, LeaseEvent.CLUSTER_REPLACED, reason, claim_at=now)
                for record in self._records.values()
                if record.phase in (*RENEWABLE, Phase.CLAIMING) and record.grant.cluster != cluster
            ]
        self._report(events)

    def _lose(
        self, record: LeaseRecord, event: LeaseEvent, reason: str, *, claim_at: float
    ) -> Lost:
        record.step(event)
        record.lost_reason, record.claim_at, record.denial = reason, claim_at, ""
        return Lost(lease_id=record.id, reason=reason)

    def _report(self, events: list[Event]) -> None:
        for event in events:
            self.emit(event)
        if events:
            self.wake()

    # --- claiming ---

    def next_claim(self) -> tuple[float, LeaseRecord | None]:
        """Return when the next claim is due, and for which lease. Idle leases claim nothing."""
        with self.lock:
            claims = [
                record
                for record in self._records.values()
                if record.phase is Phase.CLAIMING
                or (
                    record.phase is Phase.LOST
                    and record.reacquire
                    and record.tried_at < record.idle_at
                )
            ]
            claims += [use.record for use in self.list_uses() if use.record.reacquire]
            first = min(claims, key=self._get_claim_time, default=None)
            return (inf, None) if first is None else (self._get_claim_time(first), first)

    def claim_now(self) -> None:
        """Make the claims of lost leases due at once, as after a change of the route."""
        with self.lock:
            for record in self._records.values():
                if record.phase is Phase.LOST and record.claim_at < inf and not record.returned_id:
                    record.claim_at = -inf
        self.wake()

    def list_without_seat(self) -> list[LeaseRecord]:
        """Return the leases whose renewal is overdue or whose claim failed, sorted by their end."""
        with self.lock:
            found = [record for record in self._records.values() if self.lacks_seat(record)]
        return sorted(found, key=lambda record: record.valid_until)

    def lacks_seat(self, record: LeaseRecord) -> bool:
        """Return whether a lease wants seats of this table's servers, and does not get them.

        That is so if its renewal is overdue, or its claim has failed. An idle user's lease, which
        has given its seats back, counts only after it has claimed them again in vain.
        """
        with self.lock:
            if record.id not in self._records or record.phase is not Phase.LOST:
                return record.id in self._records and record.phase is Phase.SUSPECT
            is_wanted = record.reacquire and record.tried_at < record.idle_at
            return is_wanted and record.claim_at < inf and not record.returned_id

    def is_claimed(self, record: LeaseRecord) -> bool:
        """Return whether the renewal thread keeps asking for seats for this lost lease."""
        with self.lock:
            is_wanted = record.reacquire and record.claim_at < inf
            return is_wanted and self.has_id(record, record.grant.id)

    def _get_claim_time(self, record: LeaseRecord) -> float:
        is_back = record.returned_id and record.returned_id not in self.returns
        return -inf if is_back else record.claim_at

    def begin_claim(self, record: LeaseRecord) -> bool:
        """Mark that a server may hold seats under the lease's checkout id; return the former mark.

        Call this before sending a claim. If the lease is checked in or moved while the claim is on
        its way, the mark makes the client return whatever the master grants.
        """
        with self.lock:
            was_asked, record.is_asked = record.is_asked, True
            return was_asked

    def undo_claim(self, record: LeaseRecord) -> None:
        """Clear the mark of `begin_claim`: no server holds seats under the lease's checkout id."""
        with self.lock:
            record.is_asked = False

    def withdraw_claim(self, record: LeaseRecord, now: float) -> None:
        """Cancel a lost lease's claim: queue the return of its checkout id, and draw a new id."""
        with self.lock:
            if record.phase is Phase.LOST and record.is_asked and self.has(record.id):
                self.give_up(record.grant.id, now=now)
                self._change_id(record)

    def accept_claim(self, record: LeaseRecord, served: Served, granted: Granted) -> None:
        """Make a lease valid again with the seats granted to its claim, and emit ``Reacquired``.

        The event is left out if ``refresh()`` has already given the lease the same grant.
        """
        grant, local = granted.grant, None
        with self.lock:
            same_seat = is_same_seat(grant, record.grant)
            is_news = not same_seat or record.phase not in RENEWABLE
            is_tracked = self.has_id(record, grant.id)
            is_served = not (record.grant.is_local or record.grant.borrowed_until)
            is_wanted = (
                is_served and record.grant.id == grant.id and record.phase is not Phase.RETURNED
            )
            if is_wanted and not is_tracked:
                return  # another table has the lease under this id, which must not be returned
            if is_tracked:
                local = self.take_out(record, served.now, keeps_id=True)
                self.hold_granted(record, grant, served.sent_at)
        if is_tracked:
            if is_news:
                self.emit(Reacquired(lease_id=record.id, grant=grant, same_seat=same_seat))
            self.wake()
            # Last, since it writes a file: a lease that is returned meanwhile has no listener.
            if local is not None:
                local.end()
        else:
            # Its holder returned it meanwhile.
            self.give_up(grant.id, now=served.now)

    def refuse_claim(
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
        """Note that a claim was refused, queued or not answered, and plan the next claim.

        With ``is_final`` there is no next claim. Otherwise the lease first tries its other sources.
        """
        if record.phase in RENEWABLE:
            # Its local license has not ended yet, or ``refresh()`` has found a source meanwhile.
            if record.grant.is_local:
                self.note_error(record, error, now)
            return
        claim_at = inf if is_final else now + (pause_s or self._draw_pause_s(record))
        with self.lock:
            record.error = error
        if not is_final:
            self.find_sources([record])
        with self.lock:
            if not self.has(record.id) or record.phase in RENEWABLE:
                return
            record.returned_id, record.tried_at = "", now
            was_claiming = record.phase is Phase.CLAIMING
            if record.grant.is_local:
                reason = record.lost_reason
            lost = self._lose(record, LeaseEvent.REFUSED, reason, claim_at=claim_at)
            record.denial = denial
            if record.is_asked and now >= record.idle_at:
                # The user is idle again. Leave the queue, or the next free seat would go to this
                # lease.
                self._give_back(record, record.grant.id, now)
        if was_claiming:
            self.emit(lost)

    def _draw_pause_s(self, record: LeaseRecord) -> float:
        pause_s = min(CLAIM_PAUSE_S, max(record.ttl_s, LEAST_TTL_S) / 3)
        return pause_s * (1 + JITTER * self.random())

    # --- returning ---

    def pending_returns(self, now: float) -> tuple[str, ...]:
        """Return the checkout ids for the next return request.

        Ids that have waited so long that their seats have expired at the servers are dropped.
        """
        while self.dropped:
            lease_id = self.dropped.popleft()
            if (record := self.remove(lease_id)) is not None:
                self.give_up(record.grant.id, now=now)
                self.emit(Returned(lease_id=lease_id, confirmed=False))
            elif lease := self.remove_use(lease_id):
                lease.forget()
                if lease.record.is_asked:
                    self.give_up(lease.record.grant.id, now=now)
        with self.lock:
            self.returns = {key: until for key, until in self.returns.items() if now < until}
            self.idle_ids = self.idle_ids.intersection(self.returns)
            return tuple(self.returns)[:MAX_IDS]

    def confirm_returns(self, ids: frozenset[str]) -> None:
        """Forget the returns that a master confirmed."""
        with self.lock:
            for lease_id in ids:
                self.returns.pop(lease_id, None)
        if self._keys:
            # A lease that has given its seats back claims new ones as soon as the return is
            # confirmed.
            self.wake()


def is_same_seat(one: Grant, other: Grant) -> bool:
    """Return whether two grants have the same cluster id and fencing token.

    If so, the seats were held without a break from the first grant to the second.
    """
    return (one.cluster, one.seq) == (other.cluster, other.seq)


def explain_end(grant: Grant) -> str:
    """Return the reason for the ``Lost`` event of a grant whose time is over."""
    if grant.is_local:
        return "the license has ended"
    return "the time for which it was borrowed is over" if grant.borrowed_until else UNCONFIRMED


def _draw_id(random: RandomSource) -> str:
    """Return a new random checkout id."""
    return format_id("".join(f"{int(random() * 2**48):012x}" for _ in range(3)))

"""Make the *usage report*, the reply to ``/v1/usage``: who holds seats, and who waits for one.

A large report comes in pages. Each page starts at the seat number at which the page before it
ended, so it needs no scan of the seat table. A seat has the same number at each server, so a client
can go on reading after a failover.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from hashlib import sha256
from typing import Any, Literal

from palserver.licensing.rules.option_rules import OptionRules
from palserver.licensing.tracking.expiry import LeaseExpirySchedule
from palserver.licensing.tracking.lingering import LINGER_PREFIX
from palserver.licensing.tracking.queue import QUEUE_POOL_PREFIX, QUEUED_PREFIX, CheckoutWaitQueue
from palserver.licensing.tracking.removal import REMOVED_POOL
from palserver.licensing.tracking.seat_counts import HeldSeatCounts
from palserver.licensing.tracking.sharing import MEMBER_POOL_PREFIX, SUITE_PREFIX
from palserver.model import license_lines, timing
from palserver.model.node_config import NodeConfig
from palserver.model.problems import format_utc
from palserver.model.requests import Checkout
from palserver.model.seats import SeatGrant, SeatRecord, SeatTable

MAX_PAGE_ENTRIES = 500
"""The most entries on one page of the reply to ``/v1/usage``.

Other requests wait while a page is made, and this keeps their wait to about 10 ms.
"""

MAX_CACHED_ENTRIES = 10 * MAX_PAGE_ENTRIES
"""How many holders' entries for ``/v1/usage`` are cached; monitoring tools ask repeatedly."""

POSITIONS_PER_FEATURE = 10**10
"""The factor that combines a feature's number and a seat's number into one position.

A client names a position to say where the next page of ``/v1/usage`` starts. It is the feature's
number times this value, plus the seat's number. No feature has this many seats.
"""

SKIPPED_SEATS_PER_ENTRY = 20
"""How many skipped seats count as one entry towards the size of a page of ``/v1/usage``.

A checkout of several seats is listed under its first seat, and its other seats are skipped.
Skipping takes time too, so it must count, or a page with large checkouts would take too long.
"""

Section = Literal["", "holders", "lingering", "queue"]

EntryCache = dict[int, tuple[SeatRecord, Mapping[str, object]]]
"""A cache of the holders' entries for ``/v1/usage``, by Python's ``id`` of the seat's record.

A record is never changed, only replaced, so an entry cannot become outdated.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class UsageReportBuilder:
    """Makes the reply to ``/v1/usage``, which lists each feature with its holders and its queue.

    Attributes:
        counts: How many seats are held under each MAX, RESERVE and LINGER rule; None if the options
            file has no such rule.
        shows_ids: Whether to show the real checkout ids. Otherwise a hash stands for each, since
            whoever knows an id can return its seats.
        made: A cache of the holders' entries. It may be shared with earlier objects that had the
            same ``shows_ids``.
    """

    config: NodeConfig
    table: SeatTable
    queue: CheckoutWaitQueue
    expiry_schedule: LeaseExpirySchedule
    counts: HeldSeatCounts | None
    rules: OptionRules | None
    show_ids: bool = True
    entry_cache: EntryCache = field(default_factory=dict)

    def build_page(self, after: int | None, now: float) -> dict[str, object]:
        """Return one page of the list of features and holders, as the reply to ``/v1/usage``.

        Args:
            after: The field ``next`` of the previous page, or 0 for the first page. None is for a
                client that does not ask for pages. It gets all pools, but only as many holders as
                fit on one page.
            now: The master's elapsed time.
        """
        pools: dict[str, dict[str, Any]] = {}
        if after is None:
            pools = {
                feature: self._summarize_pool(feature, now) for feature in self.config.features
            }
        body: dict[str, object] = {}
        room: float = MAX_PAGE_ENTRIES
        for position, feature, part, entry in self._iter_entries(after or 0, now):
            if room <= 0 and part != "queue":
                body["next"] = position
                break
            if entry is None:
                room -= 1 / SKIPPED_SEATS_PER_ENTRY
                continue
            pool = pools.get(feature)
            if pool is None:
                pool = pools[feature] = self._summarize_pool(feature, now)
            if part:
                pool[part].append(entry)
            # Pools without holders count as well, but the clients without pages get all of them.
            room -= 1 if part or after is not None else 0
        return {"features": list(pools.values()), **body}

    def _iter_entries(
        self, after: int, now: float
    ) -> Iterator[tuple[int, str, Section, Mapping[str, object] | None]]:
        """Yield the contents of the usage report, item by item, from the position ``after``.

        Each item has four values:

        1. Its position, a number that a client can pass to start the next page there.
        2. The feature.
        3. The list to which the entry belongs: "holders", "lingering" or "queue". The first item of
           each feature has "" here, and only announces the feature.
        4. The entry that describes a checkout. It is None for the second and further seats of a
           checkout, which are not listed.
        """
        first = 0
        for feature in self._list_features():
            begin = max(after - first, 0)
            if begin == 0:
                yield first, feature, "", {}
            if begin < POSITIONS_PER_FEATURE:
                for seat in self.table.held_seats(feature, begin):
                    if known := self.entry_cache.get(id(seat)):
                        yield first + seat.index, feature, "holders", known[1]
                    else:
                        yield first + seat.index, feature, *self._describe_seat(seat, now)
                for request in self.queue.peek(feature, MAX_PAGE_ENTRIES):
                    place = self.table.first_seat(QUEUED_PREFIX + request.id)
                    if place is not None and place.grant is not None:
                        entry = self._build_entry(request.id, request, place.grant.granted_at)
                        yield first + POSITIONS_PER_FEATURE, feature, "queue", entry
            first += POSITIONS_PER_FEATURE

    def _describe_seat(
        self, seat: SeatRecord, now: float
    ) -> tuple[Section, Mapping[str, object] | None]:
        """Return the name of the usage report's list for a held seat, and the entry for that list.

        The name is "lingering" for a seat that lingers or is borrowed, as in FLEXnet, and otherwise
        "holders". A checkout is listed only once, so the entry is None unless ``seat`` is the
        checkout's first seat.
        """
        grant = seat.grant
        # A checkout is listed once, under its first seat.
        if grant is None or self.table.first_seat(grant.id) is not seat:
            return "holders", None
        entry = self._build_entry(grant.id.removeprefix(LINGER_PREFIX), grant, grant.granted_at)
        if grant.borrowed_until:
            # As lmstat reports it: the seat lingers at the server.
            left_s = grant.borrowed_until - self.config.wall_epoch_s - now
            until = {**entry, "borrowed_until": format_utc(grant.borrowed_until)}
            return "lingering", until | _linger_fields(
                left_s, grant.borrowed_until - grant.granted_at
            )
        if not grant.id.startswith(LINGER_PREFIX):
            if len(self.entry_cache) >= MAX_CACHED_ENTRIES:
                self.entry_cache.clear()
            self.entry_cache[id(seat)] = seat, entry
            return "holders", entry
        total_s = timing.with_drift_margin_s(grant.ttl_s)
        end = self.expiry_schedule.get_expiry(grant.id, default=now + total_s)
        return "lingering", {**entry, **_linger_fields(end - now, total_s)}

    def _build_entry(
        self, grant_id: str, asked: Checkout | SeatGrant, since_s: float
    ) -> dict[str, object]:
        checkout_id = grant_id.removeprefix(SUITE_PREFIX)
        return {
            "id": checkout_id if self.show_ids else opaque_id(checkout_id),
            "holder": dict(asked.holder),
            "count": asked.count,
            "since": format_utc(since_s),
            "version": asked.version,
        }

    # --- pools ------------------------------------------------------------------------------------

    def summarize_pools(self, now: float) -> list[dict[str, Any]]:
        """Return the seat counts of each feature, such as how many are licensed and in use."""
        return [self._summarize_pool(feature, now) for feature in self._list_features()]

    def _list_features(self) -> list[str]:
        """Return the licensed features, and formerly licensed features that still have holders."""
        internal = QUEUE_POOL_PREFIX, MEMBER_POOL_PREFIX, REMOVED_POOL
        others = [name for name in self.table.unlicensed_pools() if not name.startswith(internal)]
        return [*self.config.features, *filter(self.table.seats_in_use, others)]

    def _summarize_pool(self, feature: str, now: float) -> dict[str, Any]:
        reservations = self._list_unused_reservations(feature)
        pool: dict[str, Any] = {
            "feature": feature,
            "total": self.config.features.get(feature, 0),
            "in_use": self.table.seats_in_use(feature),
            "reserved": sum(int(str(each["count"])) for each in reservations),
            "queued": self.queue.length(feature),
            "holders": [],
            "lingering": [],
            "queue": [],
            "reservations": reservations,
        }
        lines = self.config.lines.get(feature)
        if lines:
            max_overdraft = self.rules.max_overdraft(feature) if self.rules else None
            pool |= license_lines.summarize_pool(
                lines, self.config.wall_epoch_s + now, max_overdraft
            )
        return pool

    def _list_unused_reservations(self, feature: str) -> list[dict[str, object]]:
        """Return type, name and unused seats of each RESERVE line that still has unused seats."""
        if self.counts is None:
            return []
        left = self.counts.reservations(feature).unused_by_line()
        return [
            {"type": rule.type, "name": rule.name, "count": left[rule.line]}
            for rule in self.counts.rules.reserve_rules(feature)
            if left[rule.line]
        ]


def opaque_id(checkout_id: str) -> str:
    """Return a name that stands for a checkout in reports, and is the same at each server.

    A report must not show the real checkout id, since whoever knows it can return the checkout's
    seats. This name cannot be used for that.
    """
    return f"seat-{sha256(checkout_id.encode()).hexdigest()[:16]}"


def _linger_fields(left_s: float, total_s: float) -> dict[str, object]:
    return {"linger_s": round(max(left_s, 0.0), 3), "linger_total_s": round(total_s, 3)}

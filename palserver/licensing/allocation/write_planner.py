"""Turn a grant or the end of a checkout into records of the seat table, and events for the log.

One checkout can change several records: the seats of its feature, the seats of its suite, and the
records of the checkouts that share these seats. The server stores all of these records in one
write, which succeeds or fails as a whole. So a crash cannot leave a checkout with, for example, the
seat of a component but no seat of its suite.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace
from operator import attrgetter

from palclient.licenses.versions import version_key
from palserver.licensing.allocation.allocator import SeatAllocation
from palserver.licensing.rules.borrowing import compute_borrow_expiry
from palserver.licensing.rules.option_rules import OptionRules
from palserver.licensing.tracking.lingering import LINGER_PREFIX, lingering_grant
from palserver.licensing.tracking.queue import QUEUED_PREFIX
from palserver.licensing.tracking.removal import REMOVED_PREFIX
from palserver.licensing.tracking.sharing import (
    SUITE_PREFIX,
    SharingGroupIndex,
    get_feature,
    group_name_after_relocation,
    is_group_member,
)
from palserver.licensing.usage_log import UsageEvent, seat_event
from palserver.model.fast_dataclass import fast_dataclass
from palserver.model.license_lines import PoolLine, all_spans, covers_version, lines_for_seats
from palserver.model.node_config import NodeConfig
from palserver.model.seats import (
    RecordVersion,
    SeatGrant,
    SeatRecord,
    SeatTable,
    encode_holder,
    new_grant,
    require_grant,
)
from palserver.model.timing import NEVER

_until_s = attrgetter("until_s")


@fast_dataclass
class SeatWritePlanner:
    """Makes the new records of the seat table for one grant, or for the end of some checkouts.

    It does not change the table; the master stores the records afterwards, in one write. Each
    record is stamped with ``version``, which consists of the master's term and the serial number of
    that write.
    """

    config: NodeConfig
    rules: OptionRules | None
    table: SeatTable
    groups: SharingGroupIndex
    version: RecordVersion
    wall_s: float

    def plan_grant(
        self,
        allocations: Sequence[SeatAllocation],
        ttl_s: float,
        *,
        store_license_expiry: bool,
        min_borrowed_until: float = 0.0,
    ) -> tuple[list[SeatRecord], list[UsageEvent], PoolLine | None]:
        """Return the records to store and the events to log when a new checkout is granted.

        Args:
            allocations: The planned seats of the feature, and of its suite if it has one.
            ttl_s: How long the lease lasts after each renewal.
            notes_end: If True, the records include the end date of the seats' license line. The
                server can then end the lease on time even if a later license file lacks that line.
            lent_until: If the checkout extends a loan, the time at which that loan would have
                ended; otherwise 0. The new loan lasts at least until then.

        Returns:
            Three values. The first is the list of records, which begins with a record of the new
                checkout. The second is the list of events. The third is the license line whose end
                date and VENDOR_STRING the client is told.
        """
        first = allocations[0]
        line = self._find_effective_line(
            first.request.feature, first.request.version, self._resulting_seat_indexes(first)
        )
        ends = line.until_s if line and store_license_expiry else NEVER
        if first.group_owner and not first.seat_indexes:
            # A sharer may inherit the owner's seats. With a later end date than the owner's, it
            # would keep them after their license line has expired.
            ends = min(ends, require_grant(first.group_owner).license_expires_at)
        until = min([self._compute_borrow_expiry(allocation) for allocation in allocations])
        until = until and max(until, min_borrowed_until)
        records: list[SeatRecord] = []
        usage = []
        for allocation in allocations:
            request = allocation.request
            grant = new_grant(
                request.id,
                version=request.version,
                count=request.count,
                holder_json=encode_holder(request.client, allocation.group, ends, request.ttl_s),
                ttl_s=ttl_s,
                granted_at=self.wall_s,
                nonce=request.nonce,
                borrowed_until=until,
            )
            # If the group moves to other seats, its leases must end with their new line.
            moved_ends = ends if allocation.released_indexes else NEVER
            records += self._build_checkout_records(allocation, grant, moved_ends)
            records += self._build_release_records(allocation)
            if allocation.relocations:
                records += self._build_relocation_records(
                    allocation, store_license_expiry=store_license_expiry
                )
            records += [
                self._build_member_record(allocation.group, e, moved_ends)
                for e in allocation.regrouped_members
            ]
            seq = records[0].seq
            # The seats of an owner that becomes a sharer were in use already.
            seats = (
                allocation.net_new_seats
                if all(map(is_group_member, allocation.regrouped_members))
                else 0
            )
            usage.append(seat_event("OUT", request.feature, grant, seq=seq, seats=seats))
        return records, usage, line

    def _build_member_record(self, group: str, seat: SeatRecord, ends: float) -> SeatRecord:
        """Return a new record that makes an existing checkout a sharer in the group ``group``.

        ``seat`` is the checkout's present record, which includes the time at which the checkout's
        license ends. The new record gets that time or ``ends``, whichever is earlier.
        """
        grant = _with_group_and_expiry(
            require_grant(seat), group, min(require_grant(seat).license_expires_at, ends)
        )
        if is_group_member(seat):
            return replace(seat, version=self.version, grant=grant)
        return self.groups.build_member_record(grant, seat.feature, self.version, seat.seq)

    def _build_relocation_records(
        self, allocation: SeatAllocation, *, store_license_expiry: bool
    ) -> list[SeatRecord]:
        """Return the records that move other holders to new seats, to make way for a checkout.

        A move to another license line can change the name of a holder's group (DUP_GROUP). The
        result then also has new records for the other checkouts of that group.

        With ``notes_end``, a moved lease and its sharers get the end date of their new license line
        in their records, if it is earlier than the date that they had.
        """
        feature = allocation.request.feature
        moves = allocation.relocations
        pool = self.config.lines.get(feature, ())
        spans = all_spans(pool)
        grants: dict[str, SeatGrant] = {}
        # Lower versions come last: a group whose seats go to several lines is named by the lowest.
        for seat, index in sorted(
            moves,
            key=lambda move: version_key(lines_for_seats(spans, move[1:])[0].version),
            reverse=True,
        ):
            grant = seat.grant
            if grant is None:
                continue
            is_of_order = any(
                line.overlap_group for line in lines_for_seats(spans, sorted([seat.index, index]))
            )
            (line,) = lines_for_seats(spans, [index])
            group = group_name_after_relocation(feature, grants.get(grant.id, grant), line, pool)
            if not is_of_order and (grant.borrowed_until or group == grant.group):
                continue
            leases = [require_grant(sharer) for sharer in self.groups.members(grant.group)]
            if grant.borrowed_until:
                # The group of a borrowed seat keeps its name, so that no new checkout can join it.
                group = grant.group
            else:
                leases.insert(0, grant)
            for each in leases:
                known = grants.get(each.id, each)
                # A lease that moves to or from a rival order may get a line that ends earlier. With
                # its old end date, it could be renewed after that line has ended.
                ends = (
                    min(known.license_expires_at, line.until_s) if store_license_expiry else NEVER
                )
                grants[each.id] = _with_group_and_expiry(each, group, ends)
        vacated = {(feature, seat.index) for seat, _ in moves}
        seats = (seat for name in grants for seat in self.table.seats_held_by(name))
        staying = [(e, e.index) for e in seats if (e.feature, e.index) not in vacated]
        return [
            replace(
                seat,
                index=index,
                version=self.version,
                grant=seat.grant and grants.get(seat.grant.id, seat.grant),
            )
            for seat, index in (*moves, *staying)
        ]

    def _build_checkout_records(
        self, allocation: SeatAllocation, grant: SeatGrant, moved_ends: float
    ) -> list[SeatRecord]:
        """Return the records that give the new checkout ``grant`` its seats, or make it a sharer.

        A checkout that joins a group becomes a sharer, unless it asks for more seats than the
        group's owner. In that case the new checkout becomes the owner, and the old owner a sharer.

        ``moved_ends`` matters only if the group moves to seats of another license line. It is the
        time at which that line ends, and replaces any later end date in the old owner's records.
        """
        feature = allocation.request.feature
        owner = allocation.group_owner
        version = self.version
        seats = self._resulting_seat_indexes(allocation)
        if owner is None:
            return [*self.table.plan_grant(grant, feature, version, seats)]
        former = require_grant(owner)
        if allocation.released_indexes or allocation.group != former.group:
            former = _with_group_and_expiry(
                former, allocation.group, min(former.license_expires_at, moved_ends)
            )
        if grant.count > former.count:
            # The new checkout is the largest of its group, so the former owner becomes a sharer.
            records = [*self.table.plan_grant(grant, feature, version, seats)]
            records.append(self.groups.build_member_record(former, feature, version, owner.seq))
        else:
            records = [self.groups.build_member_record(grant, feature, version, self.table.seq + 1)]
            if former is not owner.grant:
                records += [replace(owner, index=e, version=version, grant=former) for e in seats]
        return records

    def _build_release_records(self, allocation: SeatAllocation) -> list[SeatRecord]:
        """Return the records that free the old seats of a group that moves to other seats."""
        # A seat that passes to a holder who makes way must not get a second record that frees it.
        freed = sorted(
            {*allocation.released_indexes} - {index for _, index in allocation.relocations}
        )
        seats = (self.table.get_seat(allocation.request.feature, index) for index in freed)
        return [replace(seat, version=self.version, grant=None) for seat in seats if seat]

    def _resulting_seat_indexes(self, allocation: SeatAllocation) -> list[int]:
        """Return the numbers of all seats that a checkout and its group hold after ``allocation``.

        These are the seats that the group already holds and does not give up, followed by the newly
        taken seats.
        """
        kept = [
            index
            for index in self._held_seat_indexes(allocation.group_owner)
            if index not in allocation.released_indexes
        ]
        return kept + allocation.seat_indexes

    def _compute_borrow_expiry(self, allocation: SeatAllocation) -> float:
        request = allocation.request
        if not request.for_s:
            return 0.0
        lines = lines_for_seats(
            all_spans(self.config.lines.get(request.feature, ())), allocation.seat_indexes
        )
        return compute_borrow_expiry(request, lines, self.rules, self.wall_s)

    def plan_release(
        self, ids: Iterable[str], reason: str, *, is_replaced: bool = False
    ) -> tuple[list[SeatRecord], list[UsageEvent]]:
        """Return the records that end the checkouts ``ids``, and the events for the log.

        If the owner of a group ends, its seats pass to a sharer that is not in ``ids``. So pass all
        checkouts that end together in a single call, or the seats could pass to one of them.

        Args:
            ids: The ids of the checkouts.
            reason: Why they end, for the log, such as ``EXPIRED``. Empty means that their clients
                have returned them. Only in that case does a LINGER rule apply to the seats.
            is_replaced: True if a new loan or lease takes over the seats. No seats then pass to a
                sharer.
        """
        leaving = {
            each: seat
            for checkout_id in ids
            for each in (checkout_id, SUITE_PREFIX + checkout_id)
            if (seat := self.table.first_seat(each))
        }
        records: list[SeatRecord] = []
        usage = []
        for seat in leaving.values():
            grant = require_grant(seat)
            passed_on = (
                ()
                if is_replaced
                else self.groups.plan_ownership_transfer(seat, leaving, self.version)
            )
            linger_s = self.rules.linger_s(seat.feature) if self.rules and not reason else 0.0
            after = lingering_grant(grant, linger_s) if linger_s else None
            # The seats that pass to a sharer are not freed. ``passed_on`` has a record for each of
            # them, and a last record that is not a seat.
            freed = self.table.plan_release(grant.id, self.version, after)[len(passed_on[:-1]) :]
            records += passed_on + freed
            if not _is_internal(grant):
                feature = get_feature(seat)
                seats = 0 if is_group_member(seat) else len(freed)
                event = seat_event("IN", feature, grant, seq=seat.seq, seats=seats, reason=reason)
                usage.append(event)
        return records, usage

    def find_license_line(self, seat: SeatRecord) -> PoolLine | None:
        """Return the license line of a checkout's seats; None if the pool has no license lines."""
        grant = require_grant(seat)
        owner = self.groups.owner(grant.group) if is_group_member(seat) else seat
        return self._find_effective_line(
            get_feature(seat), grant.version, self._held_seat_indexes(owner)
        )

    def _find_effective_line(
        self, feature: str, version: str, indexes: list[int]
    ) -> PoolLine | None:
        """Return the license line whose end date and VENDOR_STRING apply to the seats ``indexes``.

        The seats may belong to several lines. Of the lines that are valid now and cover
        ``version``, the line that ends first is returned. If no such line has any of the seats,
        another line of the feature stands in. The result is None if the feature has no lines.
        """
        lines = self.config.lines.get(feature, ())
        if len(lines) < 2:
            return lines[0] if lines else None
        valid = [
            span
            for span in all_spans(lines)
            if span.line.is_valid_at(self.wall_s) and covers_version(span.line, version)
        ]
        if own := lines_for_seats(valid, sorted(indexes)):
            return min(own, key=_until_s)
        # A new license may have renumbered the seats. Take the valid line that ends last, or the
        # invalid line that ends last if no line is valid for this version.
        return max([span.line for span in valid] or lines, key=_until_s)

    def _held_seat_indexes(self, first: SeatRecord | None) -> list[int]:
        return (
            [seat.index for seat in self.table.seats_held_by(require_grant(first).id)]
            if first
            else []
        )


def _with_group_and_expiry(grant: SeatGrant, group: str, license_ends: float) -> SeatGrant:
    client = {k: v for k, v in grant.holder_with_metadata.items() if k not in {"_group", "_ends"}}
    return replace(grant, holder_json=encode_holder(client, group, license_ends))


def _is_internal(grant: SeatGrant) -> bool:
    """Whether ``grant`` is an entry of the server's own bookkeeping, and not a lease or loan.

    The seat table also uses `SeatGrant` objects for places in a queue, lingering seats and removed
    checkout ids. When such an entry ends, no return is logged.
    """
    return grant.id.startswith((QUEUED_PREFIX, LINGER_PREFIX, REMOVED_PREFIX))

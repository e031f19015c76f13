"""Decide whether a checkout gets seats now, and which seats. Changes nothing.

`eligibility` has said which seats the checkout could take in an empty pool. This module also takes
into account who holds seats now. A checkout shares the seats of its group (DUP_GROUP) if it can.
Otherwise it must pass MAX, BORROW_LOWWATER and RESERVE, and leave enough seats for the checkouts
ahead of it in the queue.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import chain
from math import inf

from palclient.licenses.versions import version_key
from palserver.licensing.allocation.eligibility import (
    describe_seat_requirements,
    find_eligible_seats,
    licensed_spans,
)
from palserver.licensing.allocation.free_seats import FreeSeatCounter, SeatAvailability
from palserver.licensing.allocation.seat_selector import (
    SeatRelocation,
    SeatSelector,
    borrow_shortfall_s,
    line_covers_grant,
)
from palserver.licensing.rules.borrowing import (
    can_take_over,
    check_borrow_lowwater,
    compute_borrow_expiry,
    is_same_user_and_host,
)
from palserver.licensing.rules.option_rules import OptionRules
from palserver.licensing.tracking.queue import QUEUED_PREFIX, CheckoutWaitQueue
from palserver.licensing.tracking.seat_counts import HeldSeatCounts
from palserver.licensing.tracking.sharing import (
    MAX_REGROUPED_MEMBERS,
    SUITE_PREFIX,
    SharingGroupIndex,
    borrowed_group_name,
    get_feature,
    group_name,
)
from palserver.model import timing
from palserver.model.fast_dataclass import fast_dataclass
from palserver.model.license_lines import (
    PoolLine,
    SeatSpan,
    count_seats,
    covers_version,
    has_overlapping_orders,
    lines_for_seats,
)
from palserver.model.node_config import NodeConfig
from palserver.model.problems import ApiResponse, problem_response
from palserver.model.requests import Checkout
from palserver.model.seats import SeatGrant, SeatRecord, SeatTable, require_grant


@fast_dataclass
class SeatAllocation:
    """The plan of which seats of one feature a checkout gets, and of what changes for others.

    A checkout of a suite's component has two such plans: one for the component's seats, and one for
    the suite's seats.

    Attributes:
        indexes: The numbers of the seats that the checkout takes. The list is empty if the checkout
            only shares seats that its group already holds.
        group: The name of the checkout's group under DUP_GROUP; empty if it shares no seats.
        owner: If the checkout joins an existing group, the first seat record of that group's owner.
            Otherwise None.
        left: The numbers of the seats that the group gives up. For example, a group gives up its
            seat for version 1.0 when it takes a seat for 2.0 instead.
        moves: The moves of other holders that free the seats in ``indexes``.
        regrouped: The records of other checkouts that must be stored anew as sharers in ``group``,
            for example because the group's name changes.
    """

    request: Checkout
    seat_indexes: list[int]
    group: str = ""
    group_owner: SeatRecord | None = None
    released_indexes: Sequence[int] = ()
    relocations: Sequence[SeatRelocation] = ()
    regrouped_members: Sequence[SeatRecord] = ()

    @property
    def net_new_seats(self) -> int:
        """The number of seats that the checkout takes, minus the seats that its group gives up.

        Nothing is subtracted unless the checkout joins an existing group.
        """
        return len(self.seat_indexes) - (len(self.released_indexes) if self.group_owner else 0)


@fast_dataclass
class SeatAllocator:
    """Finds the seats for a checkout, given the holders and the queue at the time ``wall_s``.

    ``counts`` says how many seats are held under each MAX, RESERVE and LINGER rule. It is None if
    the options file has no such rule.
    """

    config: NodeConfig
    rules: OptionRules | None
    table: SeatTable
    counts: HeldSeatCounts | None
    queue: CheckoutWaitQueue
    groups: SharingGroupIndex
    wall_s: float

    def plan(
        self, request: Checkout, eligible: Mapping[str, list[SeatSpan]]
    ) -> list[SeatAllocation] | ApiResponse:
        """Choose the seats that a new checkout gets now, or return the refusal.

        The list has one `SeatAllocation` for the feature's seats. If these seats are licensed through a
        suite, it has a second `SeatAllocation` for the suite's seats.

        ``eligible`` has the seats that the checkout may take, by the name of the suite that
        licenses them; "" stands for no suite. All seats come from one entry. The entry that uses up
        the fewest free seats is chosen, but the winner of rival orders is preferred to its rivals.
        """
        ways = [
            self._allocate_feature_and_suite(request, suite, spans)
            for suite, spans in eligible.items()
        ]
        if len(ways) == 1:
            return ways[0]
        possible = [
            (
                all(span.line.overlap_rank for span in spans)
                or self._uses_non_preferred_order(way[0]),
                sum(allocation.net_new_seats for allocation in way),
                way,
            )
            for way, spans in zip(ways, eligible.values(), strict=True)
            if isinstance(way, list)
        ]
        if possible:
            # For example, the feature by itself takes 1 seat. Through a suite it takes 2, one of
            # the feature and one of the suite, or 1 if the user already shares a seat of the suite.
            # In a tie, the earlier entry of ``eligible`` wins.
            return min(possible, key=lambda each: each[:2])[2]
        # Prefer a refusal that waiting can cure (503, 409) to a final one (403).
        refusals = [way for way in ways if isinstance(way, ApiResponse)]
        return max(refusals, key=lambda refusal: refusal.status)

    def _uses_non_preferred_order(self, allocation: SeatAllocation) -> bool:
        """Whether ``allocation`` gives anybody a seat of a rival, a license line that did not win.

        Both the checkout's own seats and the new seats of holders who make way are looked at.
        """
        filled = [
            *allocation.seat_indexes,
            *(index for seat, index in allocation.relocations if seat.grant),
        ]
        return has_overlapping_orders(
            lines_for_seats(self._licensed_spans(allocation.request.feature), sorted(filled))
        )

    def plan_conversion(
        self, request: Checkout, eligible: Mapping[str, list[SeatSpan]]
    ) -> list[SeatAllocation] | ApiResponse | None:
        """Plan how a checkout takes over the seats of the checkout ``request.replaces`` (B7).

        In this way a lease becomes a loan, a loan becomes a lease, or a loan is extended. No free
        seat is needed for that. ``eligible`` has the seats that ``request`` may take, by suite.

        The result is an `SeatAllocation` for the feature and one for its suite if it has one, or else a
        refusal. None tells the caller to treat ``request`` as an ordinary new checkout. There are
        three such cases:

        - The seats of the replaced checkout cannot be taken over.
        - ``request`` is for a lease that can share the seats of an existing group (DUP_GROUP).
        - ``request`` is for a loan of seats that other programs share, and free seats could be
          borrowed for longer.
        """
        if not request.for_s:
            usual = self.plan(request, eligible)
            if isinstance(usual, list) and not any(
                allocation.net_new_seats for allocation in usual
            ):
                return None
        of_suite = self.table.first_seat(SUITE_PREFIX + request.replaces)
        suite = get_feature(of_suite) if of_suite else ""
        if suite not in eligible:
            return None
        parts = self._split_by_pool(request, suite, eligible[suite])
        if isinstance(parts, ApiResponse):
            return parts
        allocations = []
        for (part, spans), prefix in zip(parts, ("", SUITE_PREFIX), strict=False):
            allocation = self._convert_seats(
                part, spans, self.table.seats_held_by(prefix + request.replaces)
            )
            if not isinstance(allocation, SeatAllocation):
                return allocation
            allocations.append(allocation)
        if request.for_s and any(allocation.regrouped_members for allocation in allocations):
            usual = self.plan(request, eligible)
            if isinstance(usual, list) and self._compute_borrow_expiry(
                usual
            ) > self._compute_borrow_expiry(allocations):
                return None
        return allocations

    def _compute_borrow_expiry(self, allocations: list[SeatAllocation]) -> float:
        """Return when a loan of these seats would end, in seconds since 1970."""
        ends = []
        for each in allocations:
            lines = lines_for_seats(self._licensed_spans(each.request.feature), each.seat_indexes)
            ends.append(compute_borrow_expiry(each.request, lines, self.rules, self.wall_s))
        return min(ends)

    def _convert_seats(
        self, request: Checkout, spans: list[SeatSpan], held: list[SeatRecord]
    ) -> SeatAllocation | ApiResponse | None:
        """Plan how ``request`` takes over the seats ``held`` of the lease or loan that it replaces.

        ``spans`` are the seats of the pool that ``request`` may take. A held seat may be exchanged
        for a free seat, for example if a loan is requested and the seat's license line lacks
        BORROW.

        The result is a refusal if MAX or BORROW_LOWWATER forbids the request. It is None if the
        seats cannot be taken over for another reason.
        """
        feature = request.feature
        if not held or get_feature(held[0]) != feature:
            return None
        grant = require_grant(held[0])
        if not can_take_over(request, grant):
            return None
        licensed = self._licensed_spans(feature)
        if not self._fits_license_after_conversion(request, grant, licensed):
            return None
        # No further seat is taken, so MAX refuses only a holder who is already above its limit.
        if refused := self._check_usage_limits(replace(request, count=0)):
            return refused
        lent = 0 if grant.borrowed_until else request.count
        if refused := self._check_borrow_lowwater(replace(request, count=lent), licensed):
            return refused
        if self.groups.is_shared(held[0]):
            return self._convert_shared_seats(request, spans, grant)
        if request.for_s:
            # An extension needs seats that may be borrowed until the end of the earlier loan.
            request = replace(request, for_s=max(request.for_s, grant.borrowed_until - self.wall_s))
        spans = sorted(spans, key=lambda span: borrow_shortfall_s(span.line, request, self.wall_s))
        own = [seat.index for seat in held]
        choice = self._create_selector(request, licensed, spans, own)
        seats = [
            chain(choice.reusable_seats_in([span]), self.table.free_indexes(feature, span.seats))
            for span in spans
        ]
        found = choice.select(chain(*seats), request.count)
        if found is None:
            return None
        may_share = request.may_share and not request.for_s
        group = self._choose_group_name(request, spans, found[0]) if may_share else ""
        return SeatAllocation(
            request=request, seat_indexes=found[0], relocations=found[1], group=group
        )

    def _fits_license_after_conversion(
        self, request: Checkout, replaced: SeatGrant, licensed: list[SeatSpan]
    ) -> bool:
        """Whether ``request`` can take over the seats of ``replaced`` within the licensed count.

        A new license may have fewer seats than are held. For example, 5 seats are held and the new
        license has 3. The result is then False, because no seat would be free even if the checkout
        ``replaced`` returned its seat.
        """
        owner = self.groups.owner(replaced.group)
        grant = require_grant(owner) if owner else replaced
        # The sharers that stay on these seats may run a higher version.
        versions = [version for version, _ in self.groups.group_usage_by_version(grant)]
        if self.groups.count_members(replaced.group):
            request = replace(request, version=max(request.version, *versions, key=version_key))
        free_seats = FreeSeatCounter(self.table, self.groups, request.feature, licensed, None)
        free_seats.count_as_free(grant)
        return free_seats.get_availability(request).free >= grant.count

    def _convert_shared_seats(
        self, request: Checkout, spans: list[SeatSpan], replaced: SeatGrant
    ) -> SeatAllocation | None:
        """Plan how a loan or lease takes over seats that several checkouts share (DUP_GROUP).

        For example, a user's two programs share one seat, and the first program borrows it.
        ``request`` is then the request for the loan, and ``replaced`` is the first program's lease.
        The loan becomes the owner of the seat, and the second program goes on sharing it.

        ``spans`` are the seats that ``request`` may take. The result is None if the seats cannot be
        taken over, for example because another user shares them.
        """
        owner = self.groups.owner(replaced.group)
        others = self.groups.other_checkouts(replaced)
        if owner is None or require_grant(owner).count != request.count:
            return None
        if len(others) > MAX_REGROUPED_MEMBERS:
            return None
        # A borrowed seat is on one computer only, so only leases of the same user and host may go
        # on sharing it.
        for other in map(require_grant, others):
            if other.borrowed_until or not is_same_user_and_host(request, other):
                return None
        licensed = self._licensed_spans(request.feature)
        held = sorted(seat.index for seat in self.table.seats_held_by(require_grant(owner).id))
        if unfit := [index for index in held if not any(index in e.seats for e in spans)]:
            former = lines_for_seats(licensed, unfit)
            spans = [
                span
                for span in self._filter_spans_for_group(spans, former, others)
                if all(span.line.shared_by == line.shared_by for line in former)
                and all(covers_version(span.line, require_grant(each).version) for each in others)
            ]
        choice = self._create_selector(request, licensed, spans, held, require_grant(owner))
        found = spans and choice.select(
            chain(choice.reusable_seats_in(spans), choice.iter_free_seats()), request.count
        )
        if not found:
            return None
        indexes, moves = found
        # A loan serves any display of its user's computer. A program on a second display could use
        # it while the sharers use the same seat, for which this line demands two seats.
        if any("display" in (line.shared_by or ()) for line in lines_for_seats(spans, indexes)):
            return None
        may_share = request.may_share and not request.for_s
        group = self._choose_group_name(request, spans, indexes) if may_share else ""
        return SeatAllocation(
            request=request,
            seat_indexes=indexes,
            group=group or borrowed_group_name(request.id),
            released_indexes=sorted({*held} - {*indexes}),
            relocations=moves,
            regrouped_members=others,
        )

    def _split_by_pool(
        self, request: Checkout, suite: str, spans: list[SeatSpan]
    ) -> list[tuple[Checkout, list[SeatSpan]]] | ApiResponse:
        """Split a checkout into a request for its feature and a request for the seats of ``suite``.

        Each request is returned with the seats that it may take. The feature's request gets
        ``spans``. An empty ``suite`` means that the feature needs no suite, and the list then has
        only the feature's request. The result is a refusal if the client may not use the suite.
        """
        parts = [(request, spans)]
        if suite:
            whole = replace(request, id=SUITE_PREFIX + request.id, feature=suite, version="0")
            eligible = find_eligible_seats(whole, self.config, self.rules, self.wall_s)
            if isinstance(eligible, ApiResponse):
                return eligible
            sources = {span.line.source for span in spans}
            parts.append((whole, [s for s in eligible.get("", ()) if s.line.source in sources]))
        return parts

    def _allocate_feature_and_suite(
        self, request: Checkout, suite: str, spans: list[SeatSpan]
    ) -> list[SeatAllocation] | ApiResponse:
        """Choose the seats of a checkout's feature, and the seats that it needs of ``suite``.

        The list has an `SeatAllocation` for the feature, with seats from ``spans``, and a second
        `SeatAllocation` for the suite. An empty ``suite`` means that the feature needs no suite, and
        the list then has one entry. The result is a refusal if the checkout cannot get all of these
        seats now.
        """
        parts = self._split_by_pool(request, suite, spans)
        if isinstance(parts, ApiResponse):
            return parts
        allocations = []
        for part in parts:
            allocation = self._allocate_in_pool(*part)
            if isinstance(allocation, ApiResponse):
                return allocation
            allocations.append(allocation)
        return allocations

    def _allocate_in_pool(
        self, request: Checkout, spans: list[SeatSpan]
    ) -> SeatAllocation | ApiResponse:
        """Plan the seats of a checkout in one pool, or return the refusal.

        The checkout shares the seats of its group (DUP_GROUP) if possible, and otherwise takes
        seats of its own.
        """
        sharing: dict[tuple[str, ...], list[SeatSpan]] = {}
        for span in spans if request.may_share and not request.for_s else ():
            if span.line.shared_by is not None:
                sharing.setdefault(span.line.shared_by, []).append(span)
        # A checkout of 3 seats under a MAX of 2 is refused even if its group already holds 3.
        if sharing and (alone := self._check_max_rules(request, None)):
            return alone
        pool = self.config.lines.get(request.feature, ())
        groups = [
            (owner, shared)
            for shared in sharing.values()
            for owner in self.groups.find_joinable_owners(
                request.feature, shared[0].line, pool, request.holder
            )
        ]
        for owner, shared in groups:
            if self._group_seats_suffice(request, owner, shared):
                group = require_grant(owner).group
                return SeatAllocation(
                    request=request, seat_indexes=[], group=group, group_owner=owner
                )
        refused = None
        for owner, shared in groups:
            joined = self._expand_group(request, owner, shared)
            if isinstance(joined, SeatAllocation):
                return joined
            refused = joined
        allocation = self._allocate_new_seats(request, spans)
        if isinstance(allocation, ApiResponse):
            return refused or allocation
        if sharing:
            return replace(
                allocation, group=self._choose_group_name(request, spans, allocation.seat_indexes)
            )
        return allocation

    def _group_seats_suffice(
        self, request: Checkout, owner: SeatRecord, spans: list[SeatSpan]
    ) -> bool:
        """Whether a checkout can share the seats of a group without any change to these seats.

        ``owner`` is a seat record of the group's owner, and ``spans`` are the seats that the
        checkout may use. The group must hold at least as many seats as the checkout asks for. It
        must also already run a version that needs such seats. For example, if the group runs only
        1.0, the result for a checkout of 2.0 is False, even if the group's seat is licensed for
        2.0.
        """
        grant = require_grant(owner)
        others = [span.line for span in self._licensed_spans(request.feature) if span not in spans]
        if request.id.startswith(SUITE_PREFIX) and others:
            # The seat of a suite is recorded without a version. Only its number tells its line.
            seats = self.table.seats_held_by(grant.id)
            return sum(any(e.index in s.seats for s in spans) for e in seats) >= request.count
        # A group that runs 1.0 is counted as a user of 1.0, whichever seat it holds. `_join` must
        # check that the license has room for one more user of 2.0.
        too_old = [line for line in others if not covers_version(line, request.version)]
        return request.count <= sum(
            seats
            for (version, _), seats in self.groups.group_usage_by_version(grant).items()
            if not any(covers_version(line, version) for line in too_old)
        )

    def _expand_group(
        self, request: Checkout, owner: SeatRecord, spans: list[SeatSpan]
    ) -> SeatAllocation | ApiResponse | None:
        """Plan how a checkout joins a group that has too few seats, or seats of too low a version.

        ``owner`` is a seat record of the group's owner. The group takes further seats from
        ``spans``, or exchanges its seats for them. For example, a user runs 1.0 on a seat for 1.0,
        and then starts 2.0. The group gives up its seat, and both programs share a seat for 2.0.

        The result is a refusal if the group cannot get the seats now. It is None if no license line
        suits all checkouts of the group.
        """
        grant = require_grant(owner)
        licensed = self._licensed_spans(request.feature)

        def rank(index: int) -> tuple[object, ...]:
            versions = [version_key(line.version) for line in lines_for_seats(licensed, [index])]
            return any(index in span.seats for span in spans), versions

        held = sorted((e.index for e in self.table.seats_held_by(grant.id)), key=rank, reverse=True)
        offered = held[: request.count]
        # The records of a very large group, as under DUP_GROUP=SITE, do not fit into one write. So
        # that group keeps its name, and its sharers keep their stored end dates.
        is_small = self.groups.count_members(grant.group) <= MAX_REGROUPED_MEMBERS
        sharers = self.groups.members(grant.group) if is_small else []
        if unfit := sorted(index for index in offered if not rank(index)[0]):
            spans = self._filter_spans_for_group(
                spans, lines_for_seats(licensed, unfit), [owner, *sharers]
            )
            if not spans:
                return None
        taken = self._allocate_new_seats(request, spans, grant, offered)
        if isinstance(taken, ApiResponse):
            return taken
        left = [index for index in offered if index not in taken.seat_indexes]
        seats = sorted({*held, *taken.seat_indexes} - {*left})
        group = (is_small and self._choose_group_name(request, licensed, seats)) or grant.group
        return replace(
            taken,
            seat_indexes=[index for index in taken.seat_indexes if index not in held],
            group=group,
            group_owner=owner,
            released_indexes=left,
            regrouped_members=sharers if left or group != grant.group else (),
        )

    def _filter_spans_for_group(
        self, spans: list[SeatSpan], former: list[PoolLine], members: list[SeatRecord]
    ) -> list[SeatSpan]:
        """Return the ``spans`` to which a group of checkouts may move from the lines ``former``.

        ``members`` are the records of the group's checkouts. Their programs keep running, and must
        not notice the move. So a span qualifies only if it has the same VENDOR_STRING as the
        license lines ``former``. If the group shares seats of a suite, the span must also license
        the versions of the components that the programs run.
        """
        of_suite = [e for e in map(require_grant, members) if e.id.startswith(SUITE_PREFIX)]
        return [
            span
            for span in spans
            if all(line.vendor_string == span.line.vendor_string for line in former)
            and all(
                line_covers_grant(span.line, grant, self.table, self.config.lines)
                for grant in of_suite
            )
        ]

    def _choose_group_name(
        self, request: Checkout, spans: list[SeatSpan], indexes: list[int]
    ) -> str:
        """Return a name for a new group in which other checkouts can share the seats ``indexes``.

        An empty result means that no new group can be formed. That is so unless all license lines
        of these seats have one and the same DUP_GROUP. It is also so if the name is already in use.
        """
        lines = lines_for_seats(spans, indexes)
        lowest = min(lines, key=lambda line: version_key(line.version))
        group = group_name(request.feature, lowest, request.holder)
        is_alike = all(line.shared_by == lowest.shared_by for line in lines)
        return group if is_alike and self.groups.owner(group) is None else ""

    def _allocate_new_seats(
        self,
        request: Checkout,
        spans: list[SeatSpan],
        owner: SeatGrant | None = None,
        offered: Sequence[int] = (),
    ) -> SeatAllocation | ApiResponse:
        """Choose the seats of a checkout in one pool, or return the refusal.

        Seats that the checkout's group already holds are chosen first, then seats that linger for
        the checkout's user and host, and then free seats. The checkout is refused if too few seats
        are left, or if MAX, RESERVE or BORROW_LOWWATER forbids it.

        Args:
            request: The checkout.
            spans: The seats that the checkout may take.
            owner: If the checkout joins a group (DUP_GROUP), the grant of that group's owner.
            offered: The numbers of the group's seats that the checkout is to share. A seat that is
                not in ``spans`` is exchanged for a seat that is.
        """
        feature = request.feature
        counts = self.counts
        licensed = self._licensed_spans(feature)
        added = replace(request, count=request.count - len(offered)) if offered else request
        own: list[int] = []
        if refused := self._check_usage_limits(added) or self._check_borrow_lowwater(
            added, licensed
        ):
            return refused
        if counts is not None:
            lingering = counts.lingering_seats(feature, request.holder)
            own = sorted(index for index in lingering if any(index in s.seats for s in spans))
        free_seats = FreeSeatCounter(
            self.table, self.groups, feature, licensed, counts, reusable_indexes=own
        )
        offer = free_seats.get_availability(added)
        if offer.allowed < added.count <= offer.free:
            return self._seats_reserved_error(added, offer, licensed)
        # Set seats aside for the checkouts that were queued earlier. Otherwise a newcomer would
        # take each seat that is returned between their polls. A long queue means a full pool, in
        # which this loop does not run.
        is_open = offer.free > 0 and offer.allowed >= added.count
        for other in self._queued_ahead(request) if is_open else ():
            theirs = free_seats.get_availability(other)
            # A queued checkout that RESERVE holds back does not block the checkouts behind it.
            if theirs.allowed > 0 and not theirs.allowed < other.count <= theirs.free:
                free_seats.set_aside(other, min(other.count, theirs.allowed))
                if (offer := free_seats.get_availability(added)).allowed < added.count:
                    break
        is_allowed = offer.allowed >= added.count
        if owner is not None:
            free_seats.count_as_free(owner)
            is_allowed = is_allowed and free_seats.has_seats_for_version(
                request, offer.reserved_for_others
            )
        choice = self._create_selector(request, licensed, spans, [*offered, *own], owner)
        kept = [index for index in offered if any(index in span.seats for span in spans)]
        seats = chain(kept, own, choice.iter_free_seats(offer.reserved_for_others))
        if is_allowed and (found := choice.select(seats, request.count)):
            return SeatAllocation(request=request, seat_indexes=found[0], relocations=found[1])
        return self._pool_full_error(request, choice)

    def _create_selector(
        self,
        request: Checkout,
        licensed: list[SeatSpan],
        fitting: list[SeatSpan],
        own: list[int],
        owner: SeatGrant | None = None,
    ) -> SeatSelector:
        return SeatSelector(
            table=self.table,
            groups=self.groups,
            lines=self.config.lines,
            feature=request.feature,
            holder=None if request.for_s else request.holder,
            licensed=licensed,
            eligible=fitting,
            reusable_indexes=own,
            joined_group=owner.group if owner else "",
        )

    def _licensed_spans(self, feature: str) -> list[SeatSpan]:
        return licensed_spans(feature, self.config, self.rules, self.wall_s)

    def _pool_full_error(self, request: Checkout, choice: SeatSelector) -> ApiResponse:
        """Return the refusal that says how many seats of a full pool are in use.

        Only seats that fit the request are counted, for example the seats for version 2.0.
        """
        feature = request.feature
        fitting = ""
        total = count_seats(choice.licensed)
        in_use = self.table.seats_in_use(feature)
        if (that_fit := count_seats(choice.eligible, choice.licensed)) < total:
            total = that_fit
            fitting = describe_seat_requirements(request)
            free = sum(self.table.count_free(feature, span.seats) for span in choice.eligible)
            offer = FreeSeatCounter(
                self.table, self.groups, feature, choice.licensed, None
            ).get_availability(request)
            in_use = total - max(0, min(free, offer.free))
        detail = (
            f"{in_use} of {total} seats of {feature!r}{fitting} are in use,"
            f" {self.queue.length(feature)} checkouts are queued; {request.count} were requested."
        )
        return self._retryable_error(
            "seats-taken", detail, feature=feature, in_use=in_use, total=total
        )

    def _seats_reserved_error(
        self, request: Checkout, offer: SeatAvailability, licensed: list[SeatSpan]
    ) -> ApiResponse:
        """Refuse because RESERVE keeps the free seats for others."""
        feature = request.feature
        total = count_seats(licensed)
        line = self.counts.reservations(feature).first_unused_line() if self.counts else 0
        detail = (
            f"{offer.free} seats of {feature!r} are free, {offer.free - offer.allowed} of them"
            f" reserved for others (first by line {line} of the options file);"
            f" {request.count} were requested."
        )
        in_use = self.table.seats_in_use(feature)
        return self._retryable_error(
            "reserved", detail, feature=feature, in_use=in_use, total=total
        )

    def _queued_ahead(self, request: Checkout) -> Iterator[Checkout]:
        """Yield the queued checkouts that are ahead of ``request`` and need seats of its pool.

        A queued checkout is skipped while MAX or RESERVE forbids it, so that it does not hold up
        the checkouts behind it.

        If the pool is a suite, checkouts that are queued for a component of the suite need its
        seats too. Each is yielded as a copy that names the suite as its feature.
        """
        if not self.queue.by_feature:
            return
        pool = request.feature
        own = self._queue_order(request.id.removeprefix(SUITE_PREFIX))
        for feature, entries in self.queue.by_feature.items():
            suites = [line.suite for line in self.config.lines.get(feature, ())]
            for entry in entries.values() if feature == pool or pool in suites else ():
                other = entry.request
                if self._queue_order(other.id) >= own:
                    break
                if not self._is_blocked_by_rules(other, suites if feature == pool else [pool]):
                    yield other if feature == pool else replace(other, feature=pool, version="0")

    def _queue_order(self, checkout_id: str) -> float:
        """Return a checkout's sort key in the queue, lowest first; infinite if it is not queued."""
        place = self.table.first_seat(QUEUED_PREFIX + checkout_id)
        return place.seq if place else inf

    def _is_blocked_by_rules(self, request: Checkout, suites: list[str]) -> bool:
        """Whether a MAX or RESERVE rule keeps the queued checkout ``request`` from getting seats.

        The rules are checked for the requested feature, and for the ``suites`` that license this
        feature. The result is True if the feature is forbidden, or if all of the suites are. The
        name "" in ``suites`` stands for a license without a suite, and never counts as forbidden.
        """
        if self._violates_max_or_reserve(request):
            return True
        return bool(suites) and all(
            suite and self._violates_max_or_reserve(replace(request, feature=suite, version="0"))
            for suite in suites
        )

    def _check_usage_limits(self, request: Checkout) -> ApiResponse | None:
        """Return a refusal if a MAX rule forbids the checkout; otherwise None.

        After a failover or a reread, the master needs a moment to count the held seats for the
        rules of the options file. Until it has finished, a checkout of a feature with a MAX,
        RESERVE or LINGER rule gets a refusal that tells the client to ask again.
        """
        counts = self.counts
        if counts is None:
            return None
        # With only some holders counted, a limit could be exceeded, or a reserved seat given away.
        if not counts.is_complete and counts.rules.needs_counts_for(request.feature):
            detail = "This new master still counts who holds which seats, for its options file."
            return self._retryable_error("overloaded", detail)
        return self._check_max_rules(request, counts)

    def _check_borrow_lowwater(
        self, request: Checkout, licensed: list[SeatSpan]
    ) -> ApiResponse | None:
        if self.rules is None or not request.for_s:
            return None
        total = count_seats(span for span in licensed if not span.line.is_overdraft)
        return check_borrow_lowwater(
            request, total, self.table.count_borrowed(request.feature), self.rules
        )

    def _violates_max_or_reserve(self, request: Checkout) -> bool:
        """Whether the checkout would exceed a MAX rule, or would need seats reserved for others."""
        feature = request.feature
        counts = self.counts
        if counts is None or not counts.rules.has_max_or_reserve(feature):
            return False
        if self._check_max_rules(request, counts):
            return True
        licensed = self._licensed_spans(feature)
        offer = FreeSeatCounter(
            self.table, self.groups, feature, licensed, counts
        ).get_availability(request)
        return offer.allowed < request.count <= offer.free

    def _check_max_rules(
        self, request: Checkout, counts: HeldSeatCounts | None
    ) -> ApiResponse | None:
        """Return a refusal if the checkout would exceed a MAX rule; otherwise None.

        ``counts`` has the seats that are already held under each rule. If it is None, only the
        requested seats are compared with the limit.
        """
        feature = request.feature
        rules = self.rules
        client = request.client
        if rules is None or not rules.has_max_or_reserve(feature):
            return None
        for limit in rules.get_quotas(feature, client).limits:
            has = counts.count_toward_limit(feature, limit, requester=client) if counts else 0
            if has + request.count > limit.seats:
                detail = (
                    f"Line {limit.line} of the options file allows {limit.type} {limit.name}"
                    f" {limit.seats} seats of {feature!r}; {has} are held."
                )
                return self._retryable_error(
                    "over-max", detail, feature=feature, in_use=has, total=limit.seats
                )
        return None

    def _retryable_error(self, name: str, detail: str, **members: object) -> ApiResponse:
        """Return a temporary refusal, whose field ``retry_after_s`` says when to ask again.

        Only a checkout with such a refusal may be put into the queue. ``name`` is the type of the
        refusal, such as ``seats-taken``, and ``detail`` is its message. ``members`` are further
        fields for the body of the reply.
        """
        return problem_response(
            name, detail, **members, retry_after_s=timing.queue_poll_interval_s(self.config.ttl_s)
        )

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
    describe_fitting,
    eligible_seats,
    licensed_spans,
)
from palserver.licensing.allocation.free_seats import FreeSeats, Offer
from palserver.licensing.allocation.seat_selector import Move, SeatChoice, serves, shortfall_s
from palserver.licensing.rules.borrowing import (
    below_lowwater,
    borrowed_until,
    is_same_user_and_host,
    may_take_over,
)
from palserver.licensing.rules.option_rules import OptionRules
from palserver.licensing.tracking.queue import QUEUED_PREFIX, WaitQueue
from palserver.licensing.tracking.seat_counts import SeatCounts
from palserver.licensing.tracking.sharing import (
    REGROUP_LIMIT,
    SUITE_PREFIX,
    Groups,
    feature_of,
    group_name,
    loan_group_name,
)
from palserver.model import timing
from palserver.model.fast_dataclass import fast_dataclass
from palserver.model.license_lines import (
    LicensedLine,
    Span,
    count_seats,
    covers,
    has_rivals,
    lines_at,
)
from palserver.model.node_config import NodeConfig
from palserver.model.problems import Outcome, problem
from palserver.model.requests import Checkout
from palserver.model.seats import Grant, SeatRecord, Table, grant_of


@fast_dataclass
class Allocation:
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
    indexes: list[int]
    group: str = ""
    owner: SeatRecord | None = None
    left: Sequence[int] = ()
    moves: Sequence[Move] = ()
    regrouped: Sequence[SeatRecord] = ()

    @property
    def added(self) -> int:
        """The number of seats that the checkout takes, minus the seats that its group gives up.

        Nothing is subtracted unless the checkout joins an existing group.
        """
        return len(self.indexes) - (len(self.left) if self.owner else 0)


@fast_dataclass
class Allocator:
    """Finds the seats for a checkout, given the holders and the queue at the time ``wall_s``.

    ``counts`` says how many seats are held under each MAX, RESERVE and LINGER rule. It is None if
    the options file has no such rule.
    """

    config: NodeConfig
    rules: OptionRules | None
    table: Table
    counts: SeatCounts | None
    queue: WaitQueue
    groups: Groups
    wall_s: float

    def plan(
        self, request: Checkout, eligible: Mapping[str, list[Span]]
    ) -> list[Allocation] | Outcome:
        """Choose the seats that a new checkout gets now, or return the refusal.

        The list has one `Allocation` for the feature's seats. If these seats are licensed through a
        suite, it has a second `Allocation` for the suite's seats.

        ``eligible`` has the seats that the checkout may take, by the name of the suite that
        licenses them; "" stands for no suite. All seats come from one entry. The entry that uses up
        the fewest free seats is chosen, but the winner of rival orders is preferred to its rivals.
        """
        ways = [self._plan_way(request, suite, spans) for suite, spans in eligible.items()]
        if len(ways) == 1:
            return ways[0]
        possible = [
            (
                all(span.line.rival for span in spans) or self._fills_rival(way[0]),
                sum(allocation.added for allocation in way),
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
        refusals = [way for way in ways if isinstance(way, Outcome)]
        return max(refusals, key=lambda refusal: refusal.status)

    def _fills_rival(self, allocation: Allocation) -> bool:
        """Whether ``allocation`` gives anybody a seat of a rival, a license line that did not win.

        Both the checkout's own seats and the new seats of holders who make way are looked at.
        """
        filled = [*allocation.indexes, *(index for seat, index in allocation.moves if seat.grant)]
        return has_rivals(lines_at(self._licensed(allocation.request.feature), sorted(filled)))

    def plan_conversion(
        self, request: Checkout, eligible: Mapping[str, list[Span]]
    ) -> list[Allocation] | Outcome | None:
        """Plan how a checkout takes over the seats of the checkout ``request.replaces`` (B7).

        In this way a lease becomes a loan, a loan becomes a lease, or a loan is extended. No free
        seat is needed for that. ``eligible`` has the seats that ``request`` may take, by suite.

        The result is an `Allocation` for the feature and one for its suite if it has one, or else a
        refusal. None tells the caller to treat ``request`` as an ordinary new checkout. There are
        three such cases:

        - The seats of the replaced checkout cannot be taken over.
        - ``request`` is for a lease that can share the seats of an existing group (DUP_GROUP).
        - ``request`` is for a loan of seats that other programs share, and free seats could be
          borrowed for longer.
        """
        if not request.for_s:
            usual = self.plan(request, eligible)
            if isinstance(usual, list) and not any(allocation.added for allocation in usual):
                return None
        of_suite = self.table.holding(SUITE_PREFIX + request.replaces)
        suite = feature_of(of_suite) if of_suite else ""
        if suite not in eligible:
            return None
        parts = self._list_parts(request, suite, eligible[suite])
        if isinstance(parts, Outcome):
            return parts
        allocations = []
        for (part, spans), prefix in zip(parts, ("", SUITE_PREFIX), strict=False):
            allocation = self._convert(part, spans, self.table.seats_of(prefix + request.replaces))
            if not isinstance(allocation, Allocation):
                return allocation
            allocations.append(allocation)
        if request.for_s and any(allocation.regrouped for allocation in allocations):
            usual = self.plan(request, eligible)
            if isinstance(usual, list) and self._loan_end(usual) > self._loan_end(allocations):
                return None
        return allocations

    def _loan_end(self, allocations: list[Allocation]) -> float:
        """Return when a loan of these seats would end, in seconds since 1970."""
        ends = []
        for each in allocations:
            lines = lines_at(self._licensed(each.request.feature), each.indexes)
            ends.append(borrowed_until(each.request, lines, self.rules, self.wall_s))
        return min(ends)

    def _convert(
        self, request: Checkout, spans: list[Span], held: list[SeatRecord]
    ) -> Allocation | Outcome | None:
        """Plan how ``request`` takes over the seats ``held`` of the lease or loan that it replaces.

        ``spans`` are the seats of the pool that ``request`` may take. A held seat may be exchanged
        for a free seat, for example if a loan is requested and the seat's license line lacks
        BORROW.

        The result is a refusal if MAX or BORROW_LOWWATER forbids the request. It is None if the
        seats cannot be taken over for another reason.
        """
        feature = request.feature
        if not held or feature_of(held[0]) != feature:
            return None
        grant = grant_of(held[0])
        if not may_take_over(request, grant):
            return None
        licensed = self._licensed(feature)
        if not self._may_keep_count(request, grant, licensed):
            return None
        # No further seat is taken, so MAX refuses only a holder who is already above its limit.
        if refused := self._refuse_by_counts(replace(request, count=0)):
            return refused
        lent = 0 if grant.borrowed_until else request.count
        if refused := self._below_lowwater(replace(request, count=lent), licensed):
            return refused
        if self.groups.is_shared(held[0]):
            return self._convert_shared(request, spans, grant)
        if request.for_s:
            # An extension needs seats that may be borrowed until the end of the earlier loan.
            request = replace(request, for_s=max(request.for_s, grant.borrowed_until - self.wall_s))
        spans = sorted(spans, key=lambda span: shortfall_s(span.line, request, self.wall_s))
        own = [seat.index for seat in held]
        choice = self._offer_choice(request, licensed, spans, own)
        seats = [
            chain(choice.own_in([span]), self.table.free(feature, span.seats)) for span in spans
        ]
        found = choice.complete(chain(*seats), request.count)
        if found is None:
            return None
        may_share = request.may_share and not request.for_s
        group = self._new_group(request, spans, found[0]) if may_share else ""
        return Allocation(request=request, indexes=found[0], moves=found[1], group=group)

    def _may_keep_count(self, request: Checkout, replaced: Grant, licensed: list[Span]) -> bool:
        """Whether ``request`` can take over the seats of ``replaced`` within the licensed count.

        A new license may have fewer seats than are held. For example, 5 seats are held and the new
        license has 3. The result is then False, because no seat would be free even if the checkout
        ``replaced`` returned its seat.
        """
        owner = self.groups.owner(replaced.group)
        grant = grant_of(owner) if owner else replaced
        # The sharers that stay on these seats may run a higher version.
        versions = [version for version, _ in self.groups.uses_of(grant)]
        if self.groups.count_sharers(replaced.group):
            request = replace(request, version=max(request.version, *versions, key=version_key))
        free_seats = FreeSeats(self.table, self.groups, request.feature, licensed, None)
        free_seats.release(grant)
        return free_seats.offer(request).free >= grant.count

    def _convert_shared(
        self, request: Checkout, spans: list[Span], replaced: Grant
    ) -> Allocation | None:
        """Plan how a loan or lease takes over seats that several checkouts share (DUP_GROUP).

        For example, a user's two programs share one seat, and the first program borrows it.
        ``request`` is then the request for the loan, and ``replaced`` is the first program's lease.
        The loan becomes the owner of the seat, and the second program goes on sharing it.

        ``spans`` are the seats that ``request`` may take. The result is None if the seats cannot be
        taken over, for example because another user shares them.
        """
        owner = self.groups.owner(replaced.group)
        others = self.groups.others(replaced)
        if owner is None or grant_of(owner).count != request.count:
            return None
        if len(others) > REGROUP_LIMIT:
            return None
        # A borrowed seat is on one computer only, so only leases of the same user and host may go
        # on sharing it.
        for other in map(grant_of, others):
            if other.borrowed_until or not is_same_user_and_host(request, other):
                return None
        licensed = self._licensed(request.feature)
        held = sorted(seat.index for seat in self.table.seats_of(grant_of(owner).id))
        if unfit := [index for index in held if not any(index in e.seats for e in spans)]:
            former = lines_at(licensed, unfit)
            spans = [
                span
                for span in self._list_seats_for_group(spans, former, others)
                if all(span.line.shared_by == line.shared_by for line in former)
                and all(covers(span.line, grant_of(each).version) for each in others)
            ]
        choice = self._offer_choice(request, licensed, spans, held, grant_of(owner))
        found = spans and choice.complete(chain(choice.own_in(spans), choice.free()), request.count)
        if not found:
            return None
        indexes, moves = found
        # A loan serves any display of its user's computer. A program on a second display could use
        # it while the sharers use the same seat, for which this line demands two seats.
        if any("display" in (line.shared_by or ()) for line in lines_at(spans, indexes)):
            return None
        may_share = request.may_share and not request.for_s
        group = self._new_group(request, spans, indexes) if may_share else ""
        return Allocation(
            request=request,
            indexes=indexes,
            group=group or loan_group_name(request.id),
            left=sorted({*held} - {*indexes}),
            moves=moves,
            regrouped=others,
        )

    def _list_parts(
        self, request: Checkout, suite: str, spans: list[Span]
    ) -> list[tuple[Checkout, list[Span]]] | Outcome:
        """Split a checkout into a request for its feature and a request for the seats of ``suite``.

        Each request is returned with the seats that it may take. The feature's request gets
        ``spans``. An empty ``suite`` means that the feature needs no suite, and the list then has
        only the feature's request. The result is a refusal if the client may not use the suite.
        """
        parts = [(request, spans)]
        if suite:
            whole = replace(request, id=SUITE_PREFIX + request.id, feature=suite, version="0")
            eligible = eligible_seats(whole, self.config, self.rules, self.wall_s)
            if isinstance(eligible, Outcome):
                return eligible
            sources = {span.line.source for span in spans}
            parts.append((whole, [s for s in eligible.get("", ()) if s.line.source in sources]))
        return parts

    def _plan_way(
        self, request: Checkout, suite: str, spans: list[Span]
    ) -> list[Allocation] | Outcome:
        """Choose the seats of a checkout's feature, and the seats that it needs of ``suite``.

        The list has an `Allocation` for the feature, with seats from ``spans``, and a second
        `Allocation` for the suite. An empty ``suite`` means that the feature needs no suite, and
        the list then has one entry. The result is a refusal if the checkout cannot get all of these
        seats now.
        """
        parts = self._list_parts(request, suite, spans)
        if isinstance(parts, Outcome):
            return parts
        allocations = []
        for part in parts:
            allocation = self._allocate(*part)
            if isinstance(allocation, Outcome):
                return allocation
            allocations.append(allocation)
        return allocations

    def _allocate(self, request: Checkout, spans: list[Span]) -> Allocation | Outcome:
        """Plan the seats of a checkout in one pool, or return the refusal.

        The checkout shares the seats of its group (DUP_GROUP) if possible, and otherwise takes
        seats of its own.
        """
        sharing: dict[tuple[str, ...], list[Span]] = {}
        for span in spans if request.may_share and not request.for_s else ():
            if span.line.shared_by is not None:
                sharing.setdefault(span.line.shared_by, []).append(span)
        # A checkout of 3 seats under a MAX of 2 is refused even if its group already holds 3.
        if sharing and (alone := self._over_max(request, None)):
            return alone
        pool = self.config.lines.get(request.feature, ())
        groups = [
            (owner, shared)
            for shared in sharing.values()
            for owner in self.groups.find(request.feature, shared[0].line, pool, request.holder)
        ]
        for owner, shared in groups:
            if self._has_enough(request, owner, shared):
                group = grant_of(owner).group
                return Allocation(request=request, indexes=[], group=group, owner=owner)
        refused = None
        for owner, shared in groups:
            joined = self._join(request, owner, shared)
            if isinstance(joined, Allocation):
                return joined
            refused = joined
        allocation = self._take(request, spans)
        if isinstance(allocation, Outcome):
            return refused or allocation
        if sharing:
            return replace(allocation, group=self._new_group(request, spans, allocation.indexes))
        return allocation

    def _has_enough(self, request: Checkout, owner: SeatRecord, spans: list[Span]) -> bool:
        """Whether a checkout can share the seats of a group without any change to these seats.

        ``owner`` is a seat record of the group's owner, and ``spans`` are the seats that the
        checkout may use. The group must hold at least as many seats as the checkout asks for. It
        must also already run a version that needs such seats. For example, if the group runs only
        1.0, the result for a checkout of 2.0 is False, even if the group's seat is licensed for
        2.0.
        """
        grant = grant_of(owner)
        others = [span.line for span in self._licensed(request.feature) if span not in spans]
        if request.id.startswith(SUITE_PREFIX) and others:
            # The seat of a suite is recorded without a version. Only its number tells its line.
            seats = self.table.seats_of(grant.id)
            return sum(any(e.index in s.seats for s in spans) for e in seats) >= request.count
        # A group that runs 1.0 is counted as a user of 1.0, whichever seat it holds. `_join` must
        # check that the license has room for one more user of 2.0.
        too_old = [line for line in others if not covers(line, request.version)]
        return request.count <= sum(
            seats
            for (version, _), seats in self.groups.uses_of(grant).items()
            if not any(covers(line, version) for line in too_old)
        )

    def _join(
        self, request: Checkout, owner: SeatRecord, spans: list[Span]
    ) -> Allocation | Outcome | None:
        """Plan how a checkout joins a group that has too few seats, or seats of too low a version.

        ``owner`` is a seat record of the group's owner. The group takes further seats from
        ``spans``, or exchanges its seats for them. For example, a user runs 1.0 on a seat for 1.0,
        and then starts 2.0. The group gives up its seat, and both programs share a seat for 2.0.

        The result is a refusal if the group cannot get the seats now. It is None if no license line
        suits all checkouts of the group.
        """
        grant = grant_of(owner)
        licensed = self._licensed(request.feature)

        def rank(index: int) -> tuple[object, ...]:
            versions = [version_key(line.version) for line in lines_at(licensed, [index])]
            return any(index in span.seats for span in spans), versions

        held = sorted((e.index for e in self.table.seats_of(grant.id)), key=rank, reverse=True)
        offered = held[: request.count]
        # The records of a very large group, as under DUP_GROUP=SITE, do not fit into one write. So
        # that group keeps its name, and its sharers keep their stored end dates.
        is_small = self.groups.count_sharers(grant.group) <= REGROUP_LIMIT
        sharers = self.groups.sharers(grant.group) if is_small else []
        if unfit := sorted(index for index in offered if not rank(index)[0]):
            spans = self._list_seats_for_group(spans, lines_at(licensed, unfit), [owner, *sharers])
            if not spans:
                return None
        taken = self._take(request, spans, grant, offered)
        if isinstance(taken, Outcome):
            return taken
        left = [index for index in offered if index not in taken.indexes]
        seats = sorted({*held, *taken.indexes} - {*left})
        group = (is_small and self._new_group(request, licensed, seats)) or grant.group
        return replace(
            taken,
            indexes=[index for index in taken.indexes if index not in held],
            group=group,
            owner=owner,
            left=left,
            regrouped=sharers if left or group != grant.group else (),
        )

    def _list_seats_for_group(
        self, spans: list[Span], former: list[LicensedLine], members: list[SeatRecord]
    ) -> list[Span]:
        """Return the ``spans`` to which a group of checkouts may move from the lines ``former``.

        ``members`` are the records of the group's checkouts. Their programs keep running, and must
        not notice the move. So a span qualifies only if it has the same VENDOR_STRING as the
        license lines ``former``. If the group shares seats of a suite, the span must also license
        the versions of the components that the programs run.
        """
        of_suite = [e for e in map(grant_of, members) if e.id.startswith(SUITE_PREFIX)]
        return [
            span
            for span in spans
            if all(line.vendor_string == span.line.vendor_string for line in former)
            and all(serves(span.line, grant, self.table, self.config.lines) for grant in of_suite)
        ]

    def _new_group(self, request: Checkout, spans: list[Span], indexes: list[int]) -> str:
        """Return a name for a new group in which other checkouts can share the seats ``indexes``.

        An empty result means that no new group can be formed. That is so unless all license lines
        of these seats have one and the same DUP_GROUP. It is also so if the name is already in use.
        """
        lines = lines_at(spans, indexes)
        lowest = min(lines, key=lambda line: version_key(line.version))
        group = group_name(request.feature, lowest, request.holder)
        is_alike = all(line.shared_by == lowest.shared_by for line in lines)
        return group if is_alike and self.groups.owner(group) is None else ""

    def _take(
        self,
        request: Checkout,
        spans: list[Span],
        owner: Grant | None = None,
        offered: Sequence[int] = (),
    ) -> Allocation | Outcome:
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
        licensed = self._licensed(feature)
        added = replace(request, count=request.count - len(offered)) if offered else request
        own: list[int] = []
        if refused := self._refuse_by_counts(added) or self._below_lowwater(added, licensed):
            return refused
        if counts is not None:
            lingering = counts.lingering(feature, request.holder)
            own = sorted(index for index in lingering if any(index in s.seats for s in spans))
        free_seats = FreeSeats(self.table, self.groups, feature, licensed, counts, own=own)
        offer = free_seats.offer(added)
        if offer.allowed < added.count <= offer.free:
            return self._refuse_as_reserved(added, offer, licensed)
        # Set seats aside for the checkouts that were queued earlier. Otherwise a newcomer would
        # take each seat that is returned between their polls. A long queue means a full pool, in
        # which this loop does not run.
        is_open = offer.free > 0 and offer.allowed >= added.count
        for other in self._queued_ahead(request) if is_open else ():
            theirs = free_seats.offer(other)
            # A queued checkout that RESERVE holds back does not block the checkouts behind it.
            if theirs.allowed > 0 and not theirs.allowed < other.count <= theirs.free:
                free_seats.promise(other, min(other.count, theirs.allowed))
                if (offer := free_seats.offer(added)).allowed < added.count:
                    break
        is_allowed = offer.allowed >= added.count
        if owner is not None:
            free_seats.release(owner)
            is_allowed = is_allowed and free_seats.fits_version(request, offer.kept)
        choice = self._offer_choice(request, licensed, spans, [*offered, *own], owner)
        kept = [index for index in offered if any(index in span.seats for span in spans)]
        seats = chain(kept, own, choice.free(offer.kept))
        if is_allowed and (found := choice.complete(seats, request.count)):
            return Allocation(request=request, indexes=found[0], moves=found[1])
        return self._refuse_as_taken(request, choice)

    def _offer_choice(
        self,
        request: Checkout,
        licensed: list[Span],
        fitting: list[Span],
        own: list[int],
        owner: Grant | None = None,
    ) -> SeatChoice:
        return SeatChoice(
            table=self.table,
            groups=self.groups,
            lines=self.config.lines,
            feature=request.feature,
            holder=None if request.for_s else request.holder,
            licensed=licensed,
            fitting=fitting,
            own=own,
            joined=owner.group if owner else "",
        )

    def _licensed(self, feature: str) -> list[Span]:
        return licensed_spans(feature, self.config, self.rules, self.wall_s)

    def _refuse_as_taken(self, request: Checkout, choice: SeatChoice) -> Outcome:
        """Return the refusal that says how many seats of a full pool are in use.

        Only seats that fit the request are counted, for example the seats for version 2.0.
        """
        feature = request.feature
        fitting = ""
        total = count_seats(choice.licensed)
        in_use = self.table.in_use(feature)
        if (that_fit := count_seats(choice.fitting, choice.licensed)) < total:
            total = that_fit
            fitting = describe_fitting(request)
            free = sum(self.table.count_free(feature, span.seats) for span in choice.fitting)
            offer = FreeSeats(self.table, self.groups, feature, choice.licensed, None).offer(
                request
            )
            in_use = total - max(0, min(free, offer.free))
        detail = (
            f"{in_use} of {total} seats of {feature!r}{fitting} are in use,"
            f" {self.queue.length(feature)} checkouts are queued; {request.count} were requested."
        )
        return self._refuse_for_now(
            "seats-taken", detail, feature=feature, in_use=in_use, total=total
        )

    def _refuse_as_reserved(self, request: Checkout, offer: Offer, licensed: list[Span]) -> Outcome:
        """Refuse because RESERVE keeps the free seats for others."""
        feature = request.feature
        total = count_seats(licensed)
        line = self.counts.reservations(feature).first_keeping() if self.counts else 0
        detail = (
            f"{offer.free} seats of {feature!r} are free, {offer.free - offer.allowed} of them"
            f" reserved for others (first by line {line} of the options file);"
            f" {request.count} were requested."
        )
        in_use = self.table.in_use(feature)
        return self._refuse_for_now("reserved", detail, feature=feature, in_use=in_use, total=total)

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
        own = self._queued_at(request.id.removeprefix(SUITE_PREFIX))
        for feature, entries in self.queue.by_feature.items():
            suites = [line.suite for line in self.config.lines.get(feature, ())]
            for entry in entries.values() if feature == pool or pool in suites else ():
                other = entry.request
                if self._queued_at(other.id) >= own:
                    break
                if not self._is_blocked(other, suites if feature == pool else [pool]):
                    yield other if feature == pool else replace(other, feature=pool, version="0")

    def _queued_at(self, checkout_id: str) -> float:
        """Return a checkout's sort key in the queue, lowest first; infinite if it is not queued."""
        place = self.table.holding(QUEUED_PREFIX + checkout_id)
        return place.seq if place else inf

    def _is_blocked(self, request: Checkout, suites: list[str]) -> bool:
        """Whether a MAX or RESERVE rule keeps the queued checkout ``request`` from getting seats.

        The rules are checked for the requested feature, and for the ``suites`` that license this
        feature. The result is True if the feature is forbidden, or if all of the suites are. The
        name "" in ``suites`` stands for a license without a suite, and never counts as forbidden.
        """
        if self._is_held_back(request):
            return True
        return bool(suites) and all(
            suite and self._is_held_back(replace(request, feature=suite, version="0"))
            for suite in suites
        )

    def _refuse_by_counts(self, request: Checkout) -> Outcome | None:
        """Return a refusal if a MAX rule forbids the checkout; otherwise None.

        After a failover or a reread, the master needs a moment to count the held seats for the
        rules of the options file. Until it has finished, a checkout of a feature with a MAX,
        RESERVE or LINGER rule gets a refusal that tells the client to ask again.
        """
        counts = self.counts
        if counts is None:
            return None
        # With only some holders counted, a limit could be exceeded, or a reserved seat given away.
        if not counts.is_complete and counts.rules.needs_counts_of(request.feature):
            detail = "This new master still counts who holds which seats, for its options file."
            return self._refuse_for_now("overloaded", detail)
        return self._over_max(request, counts)

    def _below_lowwater(self, request: Checkout, licensed: list[Span]) -> Outcome | None:
        if self.rules is None or not request.for_s:
            return None
        total = count_seats(span for span in licensed if not span.line.is_overdraft)
        return below_lowwater(request, total, self.table.borrowed(request.feature), self.rules)

    def _is_held_back(self, request: Checkout) -> bool:
        """Whether the checkout would exceed a MAX rule, or would need seats reserved for others."""
        feature = request.feature
        counts = self.counts
        if counts is None or not counts.rules.is_counting(feature):
            return False
        if self._over_max(request, counts):
            return True
        licensed = self._licensed(feature)
        offer = FreeSeats(self.table, self.groups, feature, licensed, counts).offer(request)
        return offer.allowed < request.count <= offer.free

    def _over_max(self, request: Checkout, counts: SeatCounts | None) -> Outcome | None:
        """Return a refusal if the checkout would exceed a MAX rule; otherwise None.

        ``counts`` has the seats that are already held under each rule. If it is None, only the
        requested seats are compared with the limit.
        """
        feature = request.feature
        rules = self.rules
        client = request.client
        if rules is None or not rules.is_counting(feature):
            return None
        for limit in rules.kind(feature, client).limits:
            has = counts.limited(feature, limit, besides=client) if counts else 0
            if has + request.count > limit.seats:
                detail = (
                    f"Line {limit.line} of the options file allows {limit.type} {limit.name}"
                    f" {limit.seats} seats of {feature!r}; {has} are held."
                )
                return self._refuse_for_now(
                    "over-max", detail, feature=feature, in_use=has, total=limit.seats
                )
        return None

    def _refuse_for_now(self, name: str, detail: str, **members: object) -> Outcome:
        """Return a temporary refusal, whose field ``retry_after_s`` says when to ask again.

        Only a checkout with such a refusal may be put into the queue. ``name`` is the type of the
        refusal, such as ``seats-taken``, and ``detail`` is its message. ``members`` are further
        fields for the body of the reply.
        """
        return problem(name, detail, **members, retry_after_s=timing.poll_s(self.config.ttl_s))

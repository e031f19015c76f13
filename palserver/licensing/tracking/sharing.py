"""DUP_GROUP: the checkouts of a group together take as many seats as the largest of them.

A *group* is the checkouts that agree in user, host or display, as the license line demands. Its
largest checkout, the *owner*, holds the seats. Each other checkout is a *sharer*, and has one
record in the seat table that counts as no seat. For example, checkouts of 3, 1 and 1 seats by one
user take 3 seats: one owner and two sharers.

The records of the owner and the sharers carry the name of their group, so the next master finds the
groups in the seat table. When the owner ends, its seats pass directly to the largest sharer. So the
seats are never free while a sharer uses them.

A sharer may run a higher version than the owner. The seat table counts a shared seat for its
owner's version, and `SharingGroupIndex.uses` counts it for the highest version that runs on it.

When a user borrows a shared seat, the loan becomes the owner, and the user's other programs go on
sharing the seat. No further checkout may join that group during the loan. Servers of older releases
do not know this rule, so the group gets a name that they do not look for (`borrowed_group_name`).
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from hashlib import sha256

from palclient.licenses.options.names import qualify_display
from palclient.licenses.versions import version_key
from palserver.licensing.tracking.lingering import is_lingering
from palserver.model.license_lines import PoolLine, covers_version
from palserver.model.occupancy import SeatRequirement
from palserver.model.seats import (
    GROUP_DIGITS,
    Record,
    RecordVersion,
    SeatGrant,
    SeatRecord,
    SeatTable,
    require_grant,
)

MEMBER_POOL_PREFIX = "guests of "
"""The prefix that marks a record of the seat table as a sharer, which takes no seat itself.

It stands before the feature's name, as in ``guests of DRAW``. No real feature has a blank in its
name. The text is stored, so it must not change.
"""

SUITE_PREFIX = "suite:"
"""Prefix of a checkout id in the records of a suite's seats.

The checkout ``a`` of a component holds the component's seats as ``a``, and the suite's seats as
``suite:a``.
"""

MAX_REGROUPED_MEMBERS = 100
"""The most sharers that one decision gives a new group name or end date.

Each of them needs a new record, and all records of a decision must fit into one write.
"""


def group_name(feature: str, line: PoolLine, holder: Mapping[str, object]) -> str:
    """Return the name of the group in which this holder shares seats of a license line.

    The name is a hash of the feature, the line's version and suite, and the holder's fields that
    DUP_GROUP compares, such as the user. It is empty if the line has no DUP_GROUP.

    For a group with seats of several lines, pass the line with the lowest version.
    """
    if line.shared_by is None:
        return ""
    # Servers of older releases let any checkout up to this version join the group. If a group with
    # a seat for 1.0 were named after a line for 2.0, users could run 2.0 on that seat.
    key = ascii((feature, line.version, line.suite, _sharing_key(line.shared_by, holder)))
    return sha256(key.encode()).hexdigest()[:GROUP_DIGITS]


def group_name_after_relocation(
    feature: str, grant: SeatGrant, to: PoolLine, pool: Iterable[PoolLine]
) -> str:
    """Return the name of a lease's group after the lease ``grant`` has moved to the line ``to``.

    Each group's name was computed from one of the feature's license lines, which are in ``pool``.
    The name stays if that line has the same DUP_GROUP as ``to``, and a version no higher than
    ``to`` has. Otherwise a new name is computed from ``to``.

    The result is empty if the lease is in no group, or if ``to`` has no DUP_GROUP.
    """
    lower = (e for e in pool if e.shared_by == to.shared_by and covers_version(to, e.version))
    if not grant.group or any(grant.group == group_name(feature, e, grant.holder) for e in lower):
        return grant.group
    return group_name(feature, to, grant.holder)


def borrowed_group_name(loan_id: str) -> str:
    """Return a name for the group of checkouts that go on sharing a seat after it is borrowed.

    New checkouts must not join this group. They look for a name that is computed from their user,
    host or display, so this name is computed from the loan's id instead.
    """
    return sha256(loan_id.encode()).hexdigest()[:GROUP_DIGITS]


def _sharing_key(
    shared_by: Sequence[str], holder: Mapping[str, object]
) -> list[tuple[str, object]]:
    """Return the holder's values for the fields in ``shared_by``, such as ``[("user", "ann")]``.

    Checkouts share seats if these values are equal. Many computers have a display named ``:0``. So
    if the display is compared and the host is not, ``:0`` on the host pc1 becomes ``pc1:0``.
    """
    if "display" in shared_by and "host" not in shared_by:
        display = qualify_display(str(holder.get("display", "")), str(holder.get("host", "")))
        holder = {**holder, "display": display}
    return [(name, holder.get(name, "")) for name in shared_by]


def get_suite(table: SeatTable, grant: SeatGrant) -> str:
    """Return the name of the suite in which this checkout also holds seats; empty if none."""
    seat = table.first_seat(SUITE_PREFIX + grant.id)
    return get_feature(seat) if seat else ""


def get_feature(seat: SeatRecord) -> str:
    """Return the feature that the checkout of this record uses.

    For a sharer, ``seat.feature`` begins with `MEMBER_POOL_PREFIX`, which is removed here.
    """
    return seat.feature.removeprefix(MEMBER_POOL_PREFIX)


def is_group_member(seat: SeatRecord) -> bool:
    """Whether this record is of a checkout that holds no seats, but shares those of its group."""
    return seat.feature.startswith(MEMBER_POOL_PREFIX)


class _GroupsByHolderIndex:
    """An index that finds the groups of one pool by the user, host or display of their owners.

    ``shared_by`` says which of these three fields the license's DUP_GROUP compares.
    """

    def __init__(self, shared_by: tuple[str, ...]) -> None:
        self.shared_by = shared_by
        self._groups: dict[str, tuple[str, ...]] = {}

    def get(self, holder: Mapping[str, object]) -> tuple[str, ...]:
        return self._groups.get(self._key(holder), ())

    def toggle(self, owner: SeatGrant) -> None:
        """Add the group of this owner to the index, or remove the group if it is already there."""
        key = self._key(owner.holder_with_metadata)
        if groups := {*self._groups.pop(key, ())} ^ {owner.group}:
            self._groups[key] = tuple(sorted(groups))

    def _key(self, holder: Mapping[str, object]) -> str:
        return repr([value for _, value in _sharing_key(self.shared_by, holder)])


class SharingGroupIndex:
    """An index of the seat table for shared seats: the owner and the sharers of each group."""

    def __init__(self, table: SeatTable) -> None:
        self._table = table
        self._owners: dict[str, SeatRecord] = {}
        # The sharers' ids by group, and then by count and version, so that no lookup needs a scan.
        self._members: dict[str, dict[tuple[int, str], dict[str, None]]] = {}
        # By pool: what `uses` adds to the table's count, and subtracts from it.
        self._version_corrections = defaultdict[str, Counter[SeatRequirement]](Counter)
        self._by_holder: dict[str, _GroupsByHolderIndex] = {}
        for seat in table.held_checkouts() if table.has_groups else ():
            if seat.grant and (group := seat.grant.group):
                self._add(group, seat, seat.grant)
        self._adjust_version_counts(self._members, 1)

    def owner(self, group: str) -> SeatRecord | None:
        """Return the first seat record of a group's owner; None if there is no such group."""
        known = self._owners.get(group)
        return known and self._table.first_seat(require_grant(known).id)

    def members(self, group: str) -> list[SeatRecord]:
        """Return the records of the checkouts that use the seats of this group's owner."""
        ids = (each for ids in self._members.get(group, {}).values() for each in ids)
        return [seat for each in ids if (seat := self._table.first_seat(each))]

    def count_members(self, group: str) -> int:
        """Return how many sharers a group has."""
        return sum(map(len, self._members.get(group, {}).values()))

    def other_checkouts(self, grant: SeatGrant) -> list[SeatRecord]:
        """Return a record of each other checkout that uses the same seats as this one."""
        members = [self.owner(grant.group), *self.members(grant.group)]
        return [seat for seat in members if seat and require_grant(seat).id != grant.id]

    def find_joinable_owners(
        self,
        feature: str,
        line: PoolLine,
        pool: Iterable[PoolLine],
        holder: Mapping[str, object],
    ) -> list[SeatRecord]:
        """Return the owners of the groups that ``holder`` may join under the DUP_GROUP of ``line``.

        For example, with ``DUP_GROUP=U`` these are the groups of the same user. ``pool`` has all
        license lines of the feature. Groups whose seats are borrowed, or belong to another suite
        than ``line``, are left out.
        """
        lines = [each for each in pool if each.suite == line.suite]
        alike = [each for each in lines if each.shared_by == line.shared_by]
        names: Iterable[str]
        if line.shared_by is not None and len(alike) == len(lines):
            names = self._get_holder_index(feature, line.shared_by).get(holder)
        else:
            # One line may share by user and another by host. A search by the owner's fields could
            # then find a group of the wrong kind, so look the groups up by their names.
            names = dict.fromkeys(group_name(feature, each, holder) for each in alike)
        return [
            owner
            for owner in filter(None, map(self.owner, names))
            if not require_grant(owner).borrowed_until
            and get_suite(self._table, require_grant(owner)) == line.suite
        ]

    def _get_holder_index(self, feature: str, shared_by: tuple[str, ...]) -> _GroupsByHolderIndex:
        """Return an index that finds a feature's groups by their owner's user, host or display.

        ``shared_by`` says which of these three fields are compared. The index is built on first
        use, and then cached.
        """
        index = self._by_holder.get(feature)
        if index is None or index.shared_by != shared_by:
            index = self._by_holder[feature] = _GroupsByHolderIndex(shared_by)
            for owner in self._owners.values():
                if owner.feature == feature:
                    index.toggle(require_grant(owner))
        return index

    def pool_usage_by_version(self, feature: str) -> Counter[SeatRequirement]:
        """Count the held seats of a pool by version, and by whether they are borrowed.

        A shared seat counts for the highest version that any checkout runs on it.
        """
        uses = Counter(self._table.count_by_requirement(feature))
        uses.update(self._version_corrections.get(feature, ()))
        return uses

    def group_usage_by_version(self, owner: SeatGrant) -> Counter[SeatRequirement]:
        """Count a group's seats by the highest version that runs on each; ``owner`` holds them.

        The keys of the result are pairs ``(version, is borrowed)``. For example, the owner runs 1.0
        on two seats, and a sharer runs 2.0 on one of them. The result then has one seat for 1.0 and
        one seat for 2.0.
        """
        members = [(owner.count, owner.version), *self._members.get(owner.group, ())]
        uses = Counter[SeatRequirement]()
        for count, version in sorted(members, key=lambda e: version_key(e[1]), reverse=True):
            if (more := count - uses.total()) > 0:
                uses[version, bool(owner.borrowed_until)] += more
        return uses

    def is_shared(self, seat: SeatRecord) -> bool:
        """Whether another checkout uses the same seats as this one."""
        return require_grant(seat).group in self._members

    def build_member_record(
        self, grant: SeatGrant, feature: str, version: RecordVersion, seq: int
    ) -> SeatRecord:
        """Return a record for a checkout that holds no seats, but shares the seats of its group."""
        pool = MEMBER_POOL_PREFIX + feature
        index = next(self._table.free_indexes(pool))
        return SeatRecord(feature=pool, index=index, version=version, seq=seq, grant=grant)

    def plan_ownership_transfer(
        self, owner: SeatRecord, leaving: Collection[str], version: RecordVersion
    ) -> tuple[SeatRecord, ...]:
        """Return the records that pass the seats of an ending checkout to its largest sharer.

        ``owner`` is a seat record of the ending checkout. ``leaving`` has the ids of all checkouts
        that end together with it, and none of these can get the seats.

        The result has one record for each seat that passes. A last record deletes the entry that
        listed the new owner as a sharer. The result is empty if no sharer stays, or if the ending
        checkout owns no group.
        """
        grant = require_grant(owner)
        sharers = self._members.get(grant.group)
        if not sharers or not self._is_owner(grant):
            return ()
        kinds = sorted(sharers, key=lambda kind: (kind[0], version_key(kind[1])), reverse=True)
        ids = (each for kind in kinds for each in reversed(sharers[kind]))
        heir = self._table.first_seat(next((each for each in ids if each not in leaving), ""))
        if heir is None:
            return ()
        seats = self._table.seats_held_by(grant.id)[: require_grant(heir).count]
        return (
            *[replace(seat, version=version, seq=heir.seq, grant=heir.grant) for seat in seats],
            # Keep the owner's ``seq`` in some record. The next master continues from the highest
            # ``seq`` in the table, and would otherwise give the same fencing token again.
            replace(heir, version=version, seq=max(heir.seq, owner.seq), grant=None),
        )

    def update(self, records: Iterable[Record]) -> None:
        """Update each group's owner and sharers for new records, before the table gets them."""
        seats = [record for record in records if isinstance(record, SeatRecord)]
        begun = [(e.grant.group, e, e.grant) for e in seats if e.grant and e.grant.group]
        if not (begun or self._owners or self._members):
            return
        before = [self._table.get_seat(e.feature, e.index) for e in seats]
        ended = [(e.grant.group, e, e.grant) for e in before if e and e.grant and e.grant.group]
        changed = {group for group, _, _ in (*ended, *begun)}
        self._adjust_version_counts(changed, -1)
        for each in ended:
            self._remove(*each)
        for each in begun:
            self._add(*each)
        self._adjust_version_counts(changed, 1)

    def _adjust_version_counts(self, groups: Iterable[str], sign: int) -> None:
        """Adjust the count of held seats by version for groups whose sharers run a higher version.

        The seat table counts a shared seat for its owner's version. The seat must count for the
        highest version that runs on it, so this object keeps corrections to the table's count. For
        example, a sharer runs 2.0 on the seat of an owner who runs 1.0. The correction is then +1
        for 2.0 and -1 for 1.0.

        ``sign`` is 1 to add the corrections for ``groups``, and -1 to remove them.
        """
        for group in groups:
            if group in self._members and (owner := self._owners.get(group)):
                grant = require_grant(owner)
                corrections = self._version_corrections[owner.feature]
                for use, seats in (
                    *self.group_usage_by_version(grant).items(),
                    (grant.requirement, -grant.count),
                ):
                    corrections[use] += sign * seats
                    if not corrections[use]:
                        del corrections[use]

    def _is_owner(self, grant: SeatGrant) -> bool:
        known = self._owners.get(grant.group)
        return known is not None and require_grant(known).id == grant.id

    def _add(self, group: str, seat: SeatRecord, grant: SeatGrant) -> None:
        if is_group_member(seat):
            kind = grant.count, grant.version
            self._members.setdefault(group, {}).setdefault(kind, {})[grant.id] = None
        elif not is_lingering(grant):
            if group not in self._owners and seat.feature in self._by_holder:
                self._by_holder[seat.feature].toggle(grant)
            self._owners[group] = seat

    def _remove(self, group: str, seat: SeatRecord, grant: SeatGrant) -> None:
        if is_group_member(seat):
            sharers = self._members[group]
            kind = grant.count, grant.version
            del sharers[kind][grant.id]
            if not sharers[kind]:
                del sharers[kind]
            if not sharers:
                del self._members[group]
        elif self._is_owner(grant):
            del self._owners[group]
            if seat.feature in self._by_holder:
                self._by_holder[seat.feature].toggle(grant)

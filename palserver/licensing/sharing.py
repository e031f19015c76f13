"""DUP_GROUP: the checkouts of a group together take as many seats as the largest of them.

The largest checkout, the *owner*, holds the seats. Each other one, a *guest*, has one record in a
pool beside the real one. All carry the name of their group, so the next master finds them in the
table. When the owner leaves, its seats pass to the largest guest in the same write. So they are
never free while a guest uses them.

A guest may run a higher version than the owner. The table counts a seat for its owner's version, so
`Groups.uses` corrects that count.

A loan owns a group only if it has taken over the seat that its user's other programs were sharing.
No further checkout joins that group during the loan. It has a name of its own (`loan_group_name`),
since older servers join any group that has the usual name.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from hashlib import sha256

from palclient.licenses.options.names import full_display
from palclient.licenses.versions import version_key
from palserver.licensing.lingering import is_lingering
from palserver.model.license_lines import LicensedLine, covers
from palserver.model.occupancy import Use
from palserver.model.seats import GROUP_DIGITS, Grant, Record, SeatRecord, Table, Version, grant_of

GUEST_POOL_PREFIX = "guests of "
"""Prefix of the feature in a guest's record. No feature of a license file contains a blank."""

SUITE_PREFIX = "suite:"
"""Prefix of the id under which the checkout of a component holds seats of its suite."""

FOLLOWERS_LIMIT = 100
"""How many guests can be given another group or end at once. Their records must fit one write."""


def group_name(feature: str, line: LicensedLine, holder: Mapping[str, object]) -> str:
    """Return the group in which this holder shares seats of ``line``; empty if it has none.

    Older servers admit each checkout up to the line's version to a group of this name. So a group
    is named by the lowest line of its seats, and is renamed when it moves to a lower line.
    """
    if line.shared_by is None:
        return ""
    key = ascii((feature, line.version, line.suite, _members(line.shared_by, holder)))
    return sha256(key.encode()).hexdigest()[:GROUP_DIGITS]


def name_after_move(
    feature: str, grant: Grant, to: LicensedLine, pool: Iterable[LicensedLine]
) -> str:
    """Return the group of a lease that moves to the line ``to``; empty if it then has none."""
    lower = (e for e in pool if e.shared_by == to.shared_by and covers(to, e.version))
    if not grant.group or any(grant.group == group_name(feature, e, grant.holder) for e in lower):
        return grant.group
    return group_name(feature, to, grant.holder)


def loan_group_name(loan_id: str) -> str:
    """Return the name of the group that stays on the seats of a loan."""
    return sha256(loan_id.encode()).hexdigest()[:GROUP_DIGITS]


def _members(shared_by: Sequence[str], holder: Mapping[str, object]) -> list[tuple[str, object]]:
    """Return the members of a holder in which the checkouts of one group agree."""
    if "display" in shared_by and "host" not in shared_by:
        display = full_display(str(holder.get("display", "")), str(holder.get("host", "")))
        holder = {**holder, "display": display}
    return [(name, holder.get(name, "")) for name in shared_by]


def suite_of(table: Table, grant: Grant) -> str:
    """Return the suite of which a checkout also holds seats; empty if there is none."""
    seat = table.holding(SUITE_PREFIX + grant.id)
    return feature_of(seat) if seat else ""


def feature_of(seat: SeatRecord) -> str:
    """Return the feature that a checkout uses, also if it is a guest."""
    return seat.feature.removeprefix(GUEST_POOL_PREFIX)


def is_guest(seat: SeatRecord) -> bool:
    """Whether this record stands for a checkout that uses the seats of another."""
    return seat.feature.startswith(GUEST_POOL_PREFIX)


class _GroupsByHolder:
    """The groups of one pool, by what their owners have in the members that DUP_GROUP names."""

    def __init__(self, shared_by: tuple[str, ...]) -> None:
        self.shared_by = shared_by
        self._groups: dict[str, tuple[str, ...]] = {}

    def of(self, holder: Mapping[str, object]) -> tuple[str, ...]:
        return self._groups.get(self._key(holder), ())

    def flip(self, owner: Grant) -> None:
        """Add the group of this owner, or take the group out if it was there."""
        key = self._key(owner.client)
        if groups := {*self._groups.pop(key, ())} ^ {owner.group}:
            self._groups[key] = tuple(sorted(groups))

    def _key(self, holder: Mapping[str, object]) -> str:
        return repr([value for _, value in _members(self.shared_by, holder)])


class Groups:
    """An index of the seat table: the owner and the guests of each group."""

    def __init__(self, table: Table) -> None:
        self._table = table
        self._owners: dict[str, SeatRecord] = {}
        # The ids by group, count and version, so that no question about a group needs a scan.
        self._guests: dict[str, dict[tuple[int, str], dict[str, None]]] = {}
        # By pool: what `uses` adds to the table's count, and subtracts from it.
        self._corrections = defaultdict[str, Counter[Use]](Counter)
        self._by_holder: dict[str, _GroupsByHolder] = {}
        for seat in table.held() if table.has_groups else ():
            if seat.grant and (group := seat.grant.group):
                self._add(group, seat, seat.grant)
        self._correct(self._guests, 1)

    def owner(self, group: str) -> SeatRecord | None:
        """Return the first seat that this group holds."""
        known = self._owners.get(group)
        return known and self._table.holding(grant_of(known).id)

    def guests(self, group: str) -> list[SeatRecord]:
        """Return the records of the checkouts that use the seats of this group's owner."""
        ids = (each for ids in self._guests.get(group, {}).values() for each in ids)
        return [seat for each in ids if (seat := self._table.holding(each))]

    def count_guests(self, group: str) -> int:
        """Return how many guests a group has."""
        return sum(map(len, self._guests.get(group, {}).values()))

    def others(self, grant: Grant) -> list[SeatRecord]:
        """Return a record of each other checkout that uses the same seats as this one."""
        members = [self.owner(grant.group), *self.guests(grant.group)]
        return [seat for seat in members if seat and grant_of(seat).id != grant.id]

    def find(
        self,
        feature: str,
        line: LicensedLine,
        pool: Iterable[LicensedLine],
        holder: Mapping[str, object],
    ) -> list[SeatRecord]:
        """Return the owners of the groups that a holder may join under the DUP_GROUP of ``line``.

        A name contains a version that the license may no longer have, so groups are found by their
        holders. But if the lines of the ``pool`` differ in DUP_GROUP, only its name tells by which
        letters a group shares: by holder, a user could join a group of one host and several users.
        """
        lines = [each for each in pool if each.suite == line.suite]
        alike = [each for each in lines if each.shared_by == line.shared_by]
        names: Iterable[str]
        if line.shared_by is not None and len(alike) == len(lines):
            names = self._index(feature, line.shared_by).of(holder)
        else:
            names = dict.fromkeys(group_name(feature, each, holder) for each in alike)
        return [
            owner
            for owner in filter(None, map(self.owner, names))
            if not grant_of(owner).borrowed_until
            and suite_of(self._table, grant_of(owner)) == line.suite
        ]

    def _index(self, feature: str, shared_by: tuple[str, ...]) -> _GroupsByHolder:
        """Return the groups of a pool by holder. The first call of a term scans the pool."""
        index = self._by_holder.get(feature)
        if index is None or index.shared_by != shared_by:
            index = self._by_holder[feature] = _GroupsByHolder(shared_by)
            for owner in self._owners.values():
                if owner.feature == feature:
                    index.flip(grant_of(owner))
        return index

    def uses(self, feature: str) -> Counter[Use]:
        """Return the held seats of a pool, each under the highest version that runs on it."""
        uses = Counter(self._table.uses(feature))
        uses.update(self._corrections.get(feature, ()))
        return uses

    def uses_of(self, owner: Grant) -> Counter[Use]:
        """Return the same for the seats of one checkout, with its guests.

        Two seats for version 1.0 and a guest with one seat for 2.0 need one seat of each version.
        """
        members = [(owner.count, owner.version), *self._guests.get(owner.group, ())]
        uses = Counter[Use]()
        for count, version in sorted(members, key=lambda e: version_key(e[1]), reverse=True):
            if (more := count - uses.total()) > 0:
                uses[version, bool(owner.borrowed_until)] += more
        return uses

    def is_shared(self, seat: SeatRecord) -> bool:
        """Whether another checkout uses the same seats as this one."""
        return grant_of(seat).group in self._guests

    def guest_record(self, grant: Grant, feature: str, version: Version, seq: int) -> SeatRecord:
        """Return the record that makes a checkout a guest."""
        pool = GUEST_POOL_PREFIX + feature
        index = next(self._table.free(pool))
        return SeatRecord(feature=pool, index=index, version=version, seq=seq, grant=grant)

    def handed_over(
        self, owner: SeatRecord, leaving: Collection[str], version: Version
    ) -> tuple[SeatRecord, ...]:
        """Return the records that pass seats to the largest guest that stays, if there is one.

        The last record frees the guest's own.
        """
        grant = grant_of(owner)
        guests = self._guests.get(grant.group)
        if not guests or not self._is_owner(grant):
            return ()
        kinds = sorted(guests, key=lambda kind: (kind[0], version_key(kind[1])), reverse=True)
        ids = (each for kind in kinds for each in reversed(guests[kind]))
        heir = self._table.holding(next((each for each in ids if each not in leaving), ""))
        if heir is None:
            return ()
        seats = self._table.seats_of(grant.id)[: grant_of(heir).count]
        return (
            *[replace(seat, version=version, seq=heir.seq, grant=heir.grant) for seat in seats],
            # Keep the owner's ``seq`` in a record: a table that is loaded takes its highest ``seq``
            # for the last fencing token that was given.
            replace(heir, version=version, seq=max(heir.seq, owner.seq), grant=None),
        )

    def update(self, records: Iterable[Record]) -> None:
        """Note what these records will change. Call this before the table has them."""
        seats = [record for record in records if isinstance(record, SeatRecord)]
        before = [
            self._table.seat(e.feature, e.index) for e in seats if self._owners or self._guests
        ]
        ended = [(e.grant.group, e, e.grant) for e in before if e and e.grant and e.grant.group]
        begun = [(e.grant.group, e, e.grant) for e in seats if e.grant and e.grant.group]
        changed = {group for group, _, _ in (*ended, *begun)}
        self._correct(changed, -1)
        for each in ended:
            self._drop(*each)
        for each in begun:
            self._add(*each)
        self._correct(changed, 1)

    def _correct(self, groups: Iterable[str], sign: int) -> None:
        """Add to the corrections what these groups differ from their owners; or take it back."""
        for group in groups:
            if group in self._guests and (owner := self._owners.get(group)):
                grant = grant_of(owner)
                corrections = self._corrections[owner.feature]
                for use, seats in (*self.uses_of(grant).items(), (grant.use, -grant.count)):
                    corrections[use] += sign * seats
                    if not corrections[use]:
                        del corrections[use]

    def _is_owner(self, grant: Grant) -> bool:
        known = self._owners.get(grant.group)
        return known is not None and grant_of(known).id == grant.id

    def _add(self, group: str, seat: SeatRecord, grant: Grant) -> None:
        if is_guest(seat):
            kind = grant.count, grant.version
            self._guests.setdefault(group, {}).setdefault(kind, {})[grant.id] = None
        elif not is_lingering(grant):
            if group not in self._owners and seat.feature in self._by_holder:
                self._by_holder[seat.feature].flip(grant)
            self._owners[group] = seat

    def _drop(self, group: str, seat: SeatRecord, grant: Grant) -> None:
        if is_guest(seat):
            guests = self._guests[group]
            kind = grant.count, grant.version
            del guests[kind][grant.id]
            if not guests[kind]:
                del guests[kind]
            if not guests:
                del self._guests[group]
        elif self._is_owner(grant):
            del self._owners[group]
            if seat.feature in self._by_holder:
                self._by_holder[seat.feature].flip(grant)

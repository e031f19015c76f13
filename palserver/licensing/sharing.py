"""DUP_GROUP: the checkouts of a group together take as many seats as the largest of them.

The largest checkout, the *owner*, holds the seats. Each other one, a *guest*, has one record in a
pool beside the real one. All carry the name of their group, so the next master finds them in the
table. When the owner leaves, its seats pass to the largest guest in the same write. So they are
never free while a guest uses them.

A loan owns a group only if it has taken over the seat that its user's other programs were sharing.
That group has a name of its own (`loan_group_name`), so no further checkout joins it.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import replace
from hashlib import sha256

from palclient.licenses.options.names import full_display
from palserver.licensing.lingering import is_lingering
from palserver.model.license_lines import LicensedLine
from palserver.model.seats import GROUP_DIGITS, Grant, Record, SeatRecord, Table, Version, grant_of

GUEST_POOL_PREFIX = "guests of "
"""Prefix of the feature in a guest's record. No feature of a license file contains a blank."""

SUITE_PREFIX = "suite:"
"""Prefix of the id under which the checkout of a component holds seats of its suite."""


def group_name(feature: str, line: LicensedLine, holder: Mapping[str, object]) -> str:
    """Return the group in which this holder shares seats of ``line``; empty if it has none."""
    if line.shared_by and "display" in line.shared_by and "host" not in line.shared_by:
        display = full_display(str(holder.get("display", "")), str(holder.get("host", "")))
        holder = {**holder, "display": display}
    return _digest(feature, line, holder)


def loan_group_name(loan_id: str) -> str:
    """Return the name of the group that stays on the seats of a loan."""
    return sha256(loan_id.encode()).hexdigest()[:GROUP_DIGITS]


def _digest(feature: str, line: LicensedLine, holder: Mapping[str, object]) -> str:
    if line.shared_by is None:
        return ""
    members = [(name, holder.get(name, "")) for name in line.shared_by]
    key = ascii((feature, line.version, line.suite, members))
    return sha256(key.encode()).hexdigest()[:GROUP_DIGITS]


def feature_of(seat: SeatRecord) -> str:
    """Return the feature that a checkout uses, also if it is a guest."""
    return seat.feature.removeprefix(GUEST_POOL_PREFIX)


def is_guest(seat: SeatRecord) -> bool:
    """Whether this record stands for a checkout that uses the seats of another."""
    return seat.feature.startswith(GUEST_POOL_PREFIX)


class Groups:
    """An index of the seat table: the owner and the guests of each group."""

    def __init__(self, table: Table) -> None:
        self._table = table
        self._owners: dict[str, str] = {}
        # The ids by group and count, so that the largest guest is found without a scan.
        self._guests: dict[str, dict[int, dict[str, None]]] = {}
        for seat in table.held() if table.has_groups else ():
            if seat.grant and (group := seat.grant.group):
                self._add(group, seat, seat.grant)

    def owner(self, group: str) -> SeatRecord | None:
        """Return the first seat that this group holds."""
        return self._table.holding(self._owners[group]) if group in self._owners else None

    def guests(self, group: str) -> list[SeatRecord]:
        """Return the records of the checkouts that use the seats of this group's owner."""
        ids = (each for ids in self._guests.get(group, {}).values() for each in ids)
        return [seat for each in ids if (seat := self._table.holding(each))]

    def others(self, grant: Grant) -> list[SeatRecord]:
        """Return a record of each other checkout that uses the same seats as this one."""
        members = [self.owner(grant.group), *self.guests(grant.group)]
        return [seat for seat in members if seat and grant_of(seat).id != grant.id]

    def name_for(self, feature: str, line: LicensedLine, holder: Mapping[str, object]) -> str:
        """Return `group_name`, or the name that release 0.2 gave to the same holder's seats."""
        name = group_name(feature, line, holder)
        if name and name not in self._owners and "display" in (line.shared_by or ()):
            owner = self.owner(earlier := _digest(feature, line, holder))
            if owner and group_name(feature, line, grant_of(owner).holder) == name:
                return earlier
        return name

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
        if not guests or self._owners.get(grant.group) != grant.id:
            return ()
        ids = (each for count in sorted(guests, reverse=True) for each in reversed(guests[count]))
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
        for seat in seats if self._owners or self._guests else ():
            known = self._table.seat(seat.feature, seat.index)
            if known and known.grant and (group := known.grant.group):
                self._drop(group, known, known.grant)
        for seat in seats:
            if seat.grant and (group := seat.grant.group):
                self._add(group, seat, seat.grant)

    def _add(self, group: str, seat: SeatRecord, grant: Grant) -> None:
        if is_guest(seat):
            self._guests.setdefault(group, {}).setdefault(grant.count, {})[grant.id] = None
        elif not is_lingering(grant):
            self._owners[group] = grant.id

    def _drop(self, group: str, seat: SeatRecord, grant: Grant) -> None:
        if is_guest(seat):
            guests = self._guests[group]
            del guests[grant.count][grant.id]
            if not guests[grant.count]:
                del guests[grant.count]
            if not guests:
                del self._guests[group]
        elif self._owners.get(group) == grant.id:
            del self._owners[group]

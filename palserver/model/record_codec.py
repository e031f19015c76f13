"""Serialize seat table records as JSON.

This format is stored in ``seats.db`` and etcd, so all future releases must be able to read it.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from palserver.model.limits import MAX_JSON_INTEGER
from palserver.model.seats import (
    CheckoutTombstone,
    Record,
    RecordVersion,
    SeatRecord,
    interned,
    new_grant,
)

_TOMBSTONE_TYPES = (str, int, int)
_FREE_TYPES = (str, int, int, int, int)
_HELD_TYPES = (*_FREE_TYPES, str, str, int, str, float, float, str)
_BORROWED_TYPES = (*_HELD_TYPES, float)
_SEAT_TYPES = {_FREE_TYPES, _HELD_TYPES, _BORROWED_TYPES}


def record_to_json(record: Record) -> list[object]:
    """Serialize a seat record or tombstone for storage. The inverse of `record_from_json`.

    Arrays parse twice as fast as objects, which matters when loading 100,000 seats at startup.
    """
    term, op = record.version
    if isinstance(record, CheckoutTombstone):
        return [record.id, term, op]
    fields: list[object] = [record.feature, record.index, term, op, record.seq]
    grant = record.grant
    if grant is not None:
        fields += (grant.id, grant.version, grant.count, grant.holder_json)
        fields += (float(grant.ttl_s), float(grant.granted_at), grant.nonce)
        if grant.borrowed_until:
            fields.append(float(grant.borrowed_until))
    return fields


def record_from_json(value: object) -> Record:
    """Deserialize a stored array into a tombstone or seat record, depending on its item types.

    A tombstone is ``[id, term, op]``, and a seat is ``[feature, index, term, op, seq, ...]``.
    Raises ValueError for anything else.
    """
    if isinstance(value, list):
        types = tuple(map(type, value))
        # A bitwise OR range-checks all the integers in a single comparison.
        if types == _TOMBSTONE_TYPES and 0 <= value[1] | value[2] <= MAX_JSON_INTEGER:
            return CheckoutTombstone(id=value[0], version=RecordVersion(value[1], value[2]))
        is_seat = types in _SEAT_TYPES
        if is_seat and 0 <= value[1] | value[2] | value[3] | value[4] <= MAX_JSON_INTEGER:
            return _decode_seat(*value)
    raise ValueError(f"Invalid seat table record: {value!r:.200}")


def records_to_json(records: Iterable[Record]) -> list[object]:
    """Serialize records compactly. The inverse of `records_from_json`.

    A seat that differs from the previous one only in its index is written as just that index, so a
    checkout of a thousand seats stores its holder once.
    """
    values: list[object] = []
    previous = None
    for record in records:
        if isinstance(record, CheckoutTombstone):
            values.append(record_to_json(record))
            previous = None
        else:
            fields = record.seq, record.version, record.feature, record.grant
            values.append(record.index if fields == previous else record_to_json(record))
            previous = fields
    return values


def records_from_json(values: Iterable[object]) -> tuple[Record, ...]:
    """Deserialize the output of `records_to_json`. Raises ValueError if it is malformed.

    A bare integer stands for a copy of the previous seat with that index.
    """
    records: list[Record] = []
    previous: Record | None = None
    for value in values:
        if (
            type(value) is int
            and isinstance(previous, SeatRecord)
            and 0 <= value <= MAX_JSON_INTEGER
        ):
            previous = SeatRecord(
                feature=previous.feature,
                index=value,
                version=previous.version,
                seq=previous.seq,
                grant=previous.grant,
            )
        else:
            previous = record_from_json(value)
        records.append(previous)
    return tuple(records)


def _decode_seat(
    feature: str, index: int, term: int, op: int, seq: int, *grant_fields: Any
) -> SeatRecord:
    """Build a seat record from the items of its stored array.

    A free seat has no ``grant_fields``. A borrowed seat has one extra: its expiry time.
    """
    grant = None
    if grant_fields:
        checkout_id, version, count, holder_json, ttl_s, granted_at, nonce, *extra = grant_fields
        grant = new_grant(
            checkout_id,
            version=version,
            count=count,
            holder_json=holder_json,
            ttl_s=ttl_s,
            granted_at=granted_at,
            nonce=nonce,
            borrowed_until=extra[0] if extra else 0.0,
        )
    return SeatRecord(
        feature=interned(feature),
        index=index,
        version=RecordVersion(term, op),
        seq=seq,
        grant=grant,
    )

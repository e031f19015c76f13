"""Write the records of the seat table as JSON, and read them back.

This is a stored format: ``seats.db`` and etcd have it, so every later release must read it.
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

_DEAD_TYPES = (str, int, int)
_FREE_TYPES = (str, int, int, int, int)
_HELD_TYPES = (*_FREE_TYPES, str, str, int, str, float, float, str)
_BORROWED_TYPES = (*_HELD_TYPES, float)
_SEAT_TYPES = {_FREE_TYPES, _HELD_TYPES, _BORROWED_TYPES}


def record_to_json(record: Record) -> list[object]:
    """Return the record as a JSON array; `record_from_json` reads it back.

    A table of 100,000 seats is read at a start. Arrays take half as long as objects.
    """
    term, op = record.version
    if isinstance(record, CheckoutTombstone):
        return [record.id, term, op]
    seat: list[object] = [record.feature, record.index, term, op, record.seq]
    grant = record.grant
    if grant is not None:
        seat += (grant.id, grant.version, grant.count, grant.holder_json)
        seat += (float(grant.ttl_s), float(grant.granted_at), grant.nonce)
        if grant.borrowed_until:
            seat.append(float(grant.borrowed_until))
    return seat


def record_from_json(value: object) -> Record:
    """Read what `record_to_json` wrote.

    Raises:
        ValueError: It is something else.
    """
    if isinstance(value, list):
        types = tuple(map(type, value))
        if types == _DEAD_TYPES and 0 <= value[1] | value[2] <= MAX_JSON_INTEGER:
            return CheckoutTombstone(id=value[0], version=RecordVersion(value[1], value[2]))
        is_seat = types in _SEAT_TYPES
        if is_seat and 0 <= value[1] | value[2] | value[3] | value[4] <= MAX_JSON_INTEGER:
            return _seat(*value)
    raise ValueError(f"Not a record of the seat table: {value!r:.200}")


def records_to_json(records: Iterable[Record]) -> list[object]:
    """Return the records as a JSON array; `records_from_json` reads it back.

    A seat that equals the one before it but for its index is written as this index. So the holder
    of a thousand seats is written once.
    """
    values: list[object] = []
    last = None
    for record in records:
        if isinstance(record, CheckoutTombstone):
            values.append(record_to_json(record))
            last = None
        else:
            shared = record.seq, record.version, record.feature, record.grant
            values.append(record.index if shared == last else record_to_json(record))
            last = shared
    return values


def records_from_json(values: Iterable[object]) -> tuple[Record, ...]:
    """Read what `records_to_json` wrote. Raises ValueError if it is something else."""
    records: list[Record] = []
    last: Record | None = None
    for value in values:
        if type(value) is int and isinstance(last, SeatRecord) and 0 <= value <= MAX_JSON_INTEGER:
            last = SeatRecord(
                feature=last.feature,
                index=value,
                version=last.version,
                seq=last.seq,
                grant=last.grant,
            )
        else:
            last = record_from_json(value)
        records.append(last)
    return tuple(records)


def _seat(feature: str, index: int, term: int, op: int, seq: int, *granted: Any) -> SeatRecord:
    grant = None
    if granted:
        checkout_id, version, count, holder_json, ttl_s, granted_at, nonce, *until = granted
        grant = new_grant(
            checkout_id,
            version=version,
            count=count,
            holder_json=holder_json,
            ttl_s=ttl_s,
            granted_at=granted_at,
            nonce=nonce,
            borrowed_until=until[0] if until else 0.0,
        )
    return SeatRecord(
        feature=interned(feature),
        index=index,
        version=RecordVersion(term, op),
        seq=seq,
        grant=grant,
    )

"""Factories for the seat table records that servers store."""

import json

from palserver.model.seats import CheckoutTombstone, RecordVersion, SeatGrant, SeatRecord


def make_seat(index, op, holder=None, holder_json="{}"):
    """Return the record that operation number ``op`` writes for a seat. No holder frees it."""
    grant = holder and SeatGrant(
        id=holder, version="1", count=2, holder_json=holder_json, ttl_s=9.0, granted_at=1.0
    )
    return SeatRecord(feature="F", index=index, version=RecordVersion(1, op), seq=op, grant=grant)


def make_user_seat(user, op=1):
    """Return a record that grants seat 0 of feature F to this user on host pc."""
    return make_seat(0, op, holder=user, holder_json=json.dumps({"user": user, "host": "pc"}))


def make_tombstone(checkout_id, op):
    """Return the record with which operation number ``op`` marks a checkout as checked in."""
    return CheckoutTombstone(id=checkout_id, version=RecordVersion(1, op))

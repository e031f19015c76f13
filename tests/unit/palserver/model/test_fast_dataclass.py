"""Classes made with `fast_dataclass` compare, hash and print like dataclasses."""

from __future__ import annotations

from dataclasses import replace

from palserver.model.seats import CheckoutTombstone, RecordVersion


def test_equality_hash_and_repr_use_all_fields() -> None:
    value = CheckoutTombstone(id="a", version=RecordVersion(1, 2))
    assert {value, replace(value)} == {value}
    unequal_values: list[object] = [
        replace(value, id="b"),
        replace(value, version=RecordVersion(1, 3)),
        None,
    ]
    assert value not in unequal_values
    assert repr(value) == "CheckoutTombstone(id='a', version=RecordVersion(term=1, op=2))"

"""The values of a node compare, hash and print like dataclasses."""

from __future__ import annotations

from dataclasses import replace

from palserver.model.seats import CheckoutTombstone, RecordVersion


def test_a_value_is_determined_by_all_its_members() -> None:
    value = CheckoutTombstone(id="a", version=RecordVersion(1, 2))
    assert {value, replace(value)} == {value}
    others: list[object] = [
        replace(value, id="b"),
        replace(value, version=RecordVersion(1, 3)),
        None,
    ]
    assert value not in others
    assert repr(value) == "CheckoutTombstone(id='a', version=RecordVersion(term=1, op=2))"

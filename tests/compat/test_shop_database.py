"""A shop.db that the example shop of 0.4.0 has written opens in today's shop, and the reverse."""

import json
import runpy
from datetime import timedelta

import pytest

from examples import shop as example
from palclient.licenses.file.reader import read_license_file
from tests.compat.releases import examples

A, B, C = (f"{number:012X}" for number in (0xA1, 0xB2, 0xC3))


def test_the_sales_of_0_4_0_go_on(local_license, tmp_path, monkeypatch):
    released = runpy.run_path(str(examples("a2207699") / "shop.py"))
    old = released["Shop"](database := str(tmp_path / "shop.db"), local_license.key)
    key, blocked = old.sell("17", "Müller & Söhne", 2), old.sell("18", "Example Ltd")
    for computer in (C, A):
        old.activate(key, computer)
    old.release(key, C)
    old.activate(key, B)
    old.block(blocked)
    before = {each: json.loads(old.show(each)) for each in (key, blocked)}

    shop = example.Shop(database, local_license.key)
    for each, sale in before.items():
        assert sale.items() <= json.loads(shop.show(each)).items()
    assert shop.sell("17", "Müller & Söhne", 2) == key
    with pytest.raises(example.Refused, match="no longer valid"):
        shop.activate_online(blocked, A)
    # The computers have licenses for the whole term, and keep their places for as long.
    later = example._today() + timedelta(300)
    monkeypatch.setattr(example, "_today", lambda: later)
    with pytest.raises(example.Refused, match="as many computers"):
        shop.activate_online(key, C)
    [line] = read_license_file(shop.activate_online(key, A).encode()).features
    assert str(line.expiry) == before[key]["last_day"]

    shop.deactivate(key, B)
    assert C in old.activate(key, C)
    assert old.sell("19", "Example Ltd") != key

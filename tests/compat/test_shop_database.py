"""A shop.db that the shop of a release has written opens in the current shop, and the reverse."""

import json
import runpy
import shutil
from datetime import UTC, datetime, timedelta

import pytest

from examples import shop as example
from palclient.licenses.file.reader import read_license_file
from tests.support.processes.servers import DAY_S
from tests.support.publisher_clock import freeze_issuing_clock
from tests.support.releases import KEY_RELEASES, STORED_FIXTURES_DIR, release_examples_dir

A, B, C = (f"{number:012X}" for number in (0xA1, 0xB2, 0xC3))


def test_the_sales_of_0_4_0_go_on(local_license, tmp_path, monkeypatch):
    released = runpy.run_path(str(release_examples_dir("a2207699") / "shop.py"))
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
    with pytest.raises(example.RequestRejected, match="no longer valid"):
        shop.activate_online(blocked, A)
    # The computers have licenses for the whole term, and keep their places for as long.
    later = example._today() + timedelta(300)
    monkeypatch.setattr(example, "_today", lambda: later)
    with pytest.raises(example.RequestRejected, match="maximum number"):
        shop.activate_online(key, C)
    [line] = read_license_file(shop.activate_online(key, A).encode()).features
    assert str(line.expiry) == before[key]["last_day"]

    shop.deactivate(key, B)
    assert C in old.activate(key, C)
    assert old.sell("19", "Example Ltd") != key


def test_the_subscriptions_of_0_5_0_go_on_and_cover_all_versions(local_license, tmp_path):
    released = runpy.run_path(str(release_examples_dir("4c794396") / "shop.py"))
    old = released["Shop"](database := str(tmp_path / "shop.db"), local_license.key)
    key = old.subscribe("17", "Müller & Söhne", 1, example._today() + timedelta(60))
    old.activate_online(key, C)
    old.release(key, C)
    old.activate_online(key, B)
    old.deactivate(key, B)
    old.activate_online(key, A)
    before = json.loads(old.show(key))

    shop = example.Shop(database, local_license.key)
    assert json.loads(shop.find("17")) == [before | {"last_asked": {}}]
    for computer, words in ((B, "maximum number"), (C, "moved to another")):
        with pytest.raises(example.RequestRejected, match=words):
            shop.activate_online(key, computer)
    [line] = read_license_file(shop.activate_online(key, A).encode()).features
    assert line.version == example.ALL_VERSIONS
    assert A in released["Shop"](database, local_license.key).activate_online(key, A)


@pytest.mark.parametrize("commit", KEY_RELEASES)
def test_the_stored_subscriptions_go_on(commit, local_license, tmp_path, monkeypatch):
    """``store_subscriber.py`` has left a row in each table. The release's shop then continues."""
    stored = STORED_FIXTURES_DIR / commit / "subscriber"
    facts = json.loads((stored / "facts.json").read_text())
    freeze_issuing_clock(monkeypatch.setattr, wall_s := facts["wall_s"] + DAY_S)
    today = datetime.fromtimestamp(wall_s, UTC).date()
    monkeypatch.setattr(example, "_today", lambda: today)
    database = str(shutil.copy(stored / "shop.db", tmp_path))
    shop = example.Shop(database, local_license.key)
    for sale in facts["sales"].values():
        assert sale.items() <= json.loads(shop.show(sale["key"])).items()
    last_asked = json.loads(shop.show(facts["sales"]["subscription"]["key"]))["last_asked"]
    assert last_asked.get(A) == (None if commit == "4c794396" else str(today - timedelta(1)))

    def activate(shop, name, computer):
        text = shop.activate_online(facts["sales"][name]["key"], computer)
        [line] = read_license_file(text.encode()).features
        return line.version, str(line.expiry)

    bought = ("2.0", facts["sales"]["sale"]["last_day"])
    assert activate(shop, "sale", A) == bought
    assert activate(shop, "subscription", A)[1] == str(today + timedelta(30))
    for name, computer, words in (
        ("subscription", B, "maximum number"),
        ("subscription", C, "moved to another computer"),
        ("blocked", A, "no longer valid"),
    ):
        with pytest.raises(example.RequestRejected, match=words):
            activate(shop, name, computer)
    shop.deactivate(facts["sales"]["subscription"]["key"], A)

    old = runpy.run_path(str(release_examples_dir(commit) / "shop.py"))["Shop"]
    monkeypatch.setitem(old.show.__globals__, "_today", lambda: today)
    assert activate(old(database, local_license.key), "sale", A) == bought
    version = "1.0" if commit == "4c794396" else example.ALL_VERSIONS
    assert activate(old(database, local_license.key), "subscription", B)[0] == version

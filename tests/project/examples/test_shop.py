"""The example shop over HTTP, with the program's function and a real checkout."""
# ruff: noqa: F811 - fixtures

import io
import json
import ssl
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import date, timedelta
from functools import partial

import httpx
import pytest
import trustme
import uvicorn

from examples import activation
from examples import shop as example
from palclient import ActivationRefused, ConfigError, checkout, computer_id, install_license
from palclient.licenses.file.reader import read_license_file
from tests.support.fixtures.example_shop import (
    activation_url,  # noqa: F401 - a fixture
    serve_shop,
    shop,  # noqa: F401 - a fixture
)
from tests.support.processes.children import WAIT_TIMEOUT_S

A, B, C = (f"{number:012X}" for number in (0xA1, 0xB2, 0xC3))


@pytest.fixture
def activate(activation_url):
    return partial(activation.activate, url=activation_url)


def test_a_key_as_people_type_it_gives_a_dated_license(shop, activate, local_license):
    key = shop.sell("17", "Müller & Söhne")
    text = activate(key.lower().replace("-", " \N{EN DASH} "), computer_id())
    install_license(text, **local_license.arguments)
    with checkout("SKETCH", version="1.0", **local_license.arguments) as lease:
        assert lease.vendor_string == "Müller & Söhne"
        assert str(lease.license_expires) == json.loads(shop.show(key))["last_day"]


def test_a_known_computer_is_not_counted_again(shop, activate):
    key = shop.sell("17", "Example Ltd", 2)
    for computer in (A, A.lower(), B, A):
        assert f"HOSTID={computer.upper()}" in activate(key, computer)
    with pytest.raises(ActivationRefused, match="maximum number"):
        activate(key, C)


def test_support_releases_a_limited_number_of_computers(shop):
    key = shop.sell("17", "Example Ltd")
    with pytest.raises(example.RequestRejected, match="not in use"):
        shop.release(key, A)
    for computer in (A, B, C):
        shop.activate(key, computer)
        shop.release(key, computer)
    shop.activate(key, A)
    with pytest.raises(example.RequestRejected, match="No more computers"):
        shop.release(key, A)


def test_the_same_key_delivers_a_renewal(shop, local_license, monkeypatch):
    key, later = shop.sell("17", "Example Ltd"), example._today() + timedelta(days=400)
    install_license(shop.activate(key, computer_id()), **local_license.arguments)
    monkeypatch.setattr(example, "_today", lambda: later)
    local_license.move_clock(days=400)
    with pytest.raises(example.RequestRejected, match="renew it"):
        shop.activate(key, computer_id())
    shop.renew(key, later + example.TERM)
    with pytest.raises(example.RequestRejected, match="is valid until"):
        shop.renew(key, later)
    install_license(shop.activate(key, computer_id()), **local_license.arguments)
    with checkout("SKETCH", **local_license.arguments) as lease:
        assert lease.license_expires == later + example.TERM


def test_what_the_shop_refuses_is_told_to_the_user(shop, activate):
    key, blocked = shop.sell("17", "Example Ltd"), shop.sell("18", "Example Ltd")
    shop.block(blocked)
    for typed, computer, words in (
        (blocked, A, "no longer valid"),
        ("' OR 1=1 --", A, "not recognized"),
        (key * 100, A, "too long"),
        (key, "ANY", "not a valid computer ID"),
    ):
        with pytest.raises(ActivationRefused, match=words):
            activate(typed, computer)
    assert json.loads(shop.show(key))["in_use_on"] == []


def test_a_malformed_request_and_a_wrong_address_are_no_refusals(activation_url):
    with httpx.Client(timeout=WAIT_TIMEOUT_S) as client:
        for body in (b"", b"[]", b"{}", b"\xff", b"[" * 1000):
            assert client.post(activation_url, content=body).status_code == 400
    with pytest.raises(json.JSONDecodeError):
        activation.activate("KEY", A, url=f"{activation_url}d")


def test_a_sale_that_could_not_be_activated_is_refused(shop):
    with pytest.raises(ConfigError, match="double quotes"):
        shop.sell("17", 'The "Example" Ltd')
    with pytest.raises(example.RequestRejected, match="at least one"):
        shop.sell("17", "Example Ltd", 0)


def test_concurrent_requests_get_no_more_than_was_sold(shop, activation_url, monkeypatch):
    """Each request waits after counting, so that any two without a lock would count the same."""
    count, together = example._read_sale, threading.Barrier(8)

    def count_and_wait(db, key):
        found = count(db, key)
        threading.Event().wait(0.05)
        return found

    monkeypatch.setattr(example, "_read_sale", count_and_wait)
    with ThreadPoolExecutor(8) as pool, httpx.Client(timeout=WAIT_TIMEOUT_S) as client:
        [key] = set(pool.map(lambda _: shop.sell("17", "Example Ltd", 2), range(8)))

        def ask(number):
            together.wait(WAIT_TIMEOUT_S)
            return client.post(
                activation_url, json={"key": key, "computer_id": f"{number:012X}"}
            ).status_code

        assert sorted(pool.map(ask, range(1, 9))) == [200] * 2 + [403] * 6
        first, _ = json.loads(shop.show(key))["in_use_on"]
        releases = [pool.submit(shop.release, key, first) for _ in range(4)]
        assert sum(each.exception() is None for each in releases) == 1
    assert json.loads(shop.show(key))["releases_left"] == example.MAX_RELEASES - 1


@pytest.fixture
def pass_days(monkeypatch):
    def pass_days(days):
        later = example._today() + timedelta(days)
        monkeypatch.setattr(example, "_today", lambda: later)

    return pass_days


def days_left(text):
    [line] = read_license_file(text.encode()).features
    return (line.expiry - example._today()).days


def subscribe(shop, days=365):
    return shop.subscribe("17", "Example Ltd", 1, example._today() + timedelta(days))


def test_a_subscription_gets_30_days_and_at_most_14_after_the_paid_time(shop, pass_days):
    key = subscribe(shop, 60)
    assert days_left(shop.activate_online(key, A)) == 30
    pass_days(50)
    assert days_left(shop.activate_online(key, A)) == 24
    pass_days(10)
    assert days_left(shop.activate_online(key, A)) == 14
    shop.renew(key, date.max)
    assert days_left(shop.activate_online(key, A)) == 30
    assert "31-dec-9999" in shop.activate(key, A)


@pytest.mark.parametrize("activate", [example.Shop.activate_online, example.Shop.activate])
def test_the_days_of_grace_reach_who_first_asks_in_them(shop, pass_days, activate):
    key, end = subscribe(shop, 60), example._today() + timedelta(74)
    pass_days(63)
    # The first answer may have been lost.
    assert [days_left(activate(shop, key, A)) for _ in range(2)] == [11, 11]
    pass_days(11)
    assert days_left(activate(shop, key, A)) == 0
    pass_days(1)
    with pytest.raises(example.RequestRejected, match=f"expired on {end}"):
        activate(shop, key, A)


def test_a_bought_key_has_no_days_of_grace(shop, pass_days):
    key = shop.sell("17", "Example Ltd")
    pass_days(365)
    assert days_left(shop.activate_online(key, A)) == 0
    pass_days(1)
    with pytest.raises(example.RequestRejected, match="expired on"):
        shop.activate_online(key, A)


def test_the_sale_decides_on_the_term_and_no_request_does(shop, activation_url):
    subscribed, bought = subscribe(shop, 100), shop.sell("18", "Example Ltd")
    assert shop.sell("17", "Example Ltd") == subscribed
    assert subscribe(shop) == subscribed
    for key, days in ((subscribed, 30), (bought, 365)):
        for renews in (True, False):
            asked = {"key": key, "computer_id": A, "renews": renews}
            assert days_left(httpx.post(activation_url, json=asked).json()["license"]) == days
    assert days_left(shop.activate(subscribed, A)) == 114


def test_a_place_is_free_when_its_last_license_has_ended(shop, pass_days):
    key = subscribe(shop)
    shop.activate_online(key, A)
    pass_days(30)
    with pytest.raises(example.RequestRejected, match="maximum number"):
        shop.activate_online(key, B)
    pass_days(1)
    shop.activate(key, B)
    # A short license does not shorten the place of the license that support has mailed.
    shop.activate_online(key, B)
    pass_days(31)
    with pytest.raises(example.RequestRejected, match="maximum number"):
        shop.activate_online(key, A)


@pytest.mark.parametrize("sell", [subscribe, lambda shop: shop.sell("17", "Example Ltd")])
def test_only_support_gives_a_released_computer_its_place_back(shop, sell):
    shop.activate_online(key := sell(shop), A)
    shop.release(key, A)
    shop.deactivate(key, A)
    with pytest.raises(example.RequestRejected, match="moved to another"):
        shop.activate_online(key, A)
    assert json.loads(shop.show(key))["in_use_on"] == []
    shop.activate(key, A)
    assert A in shop.activate_online(key, A)


def test_deactivations_are_limited_in_a_year_and_a_repeated_one_counts_once(
    shop, activation_url, pass_days
):
    key = subscribe(shop, 1000)
    for computer in (A, B, C):
        shop.activate_online(key, computer)
        activation.deactivate(key, computer, activation_url)
        shop.deactivate(key, computer)
    shop.activate_online(key, A)
    with pytest.raises(ActivationRefused, match="transfer limit"):
        activation.deactivate(key, A, activation_url)
    shop.release(key, A)
    pass_days(366)
    shop.activate_online(key, B)
    shop.deactivate(key, B)
    assert json.loads(shop.show(key))["in_use_on"] == []


def test_support_upgrades_a_key(shop):
    shop.upgrade(key := shop.sell("17", "Example Ltd"), "2.0")
    with pytest.raises(ConfigError, match="version"):
        shop.upgrade(key, "two")
    assert "SKETCH acme 2.0 " in shop.activate_online(key, A)
    with pytest.raises(example.RequestRejected, match="in the past"):
        shop.subscribe("18", "Example Ltd", 1, date(2020, 1, 1))


def test_a_bought_key_covers_the_version_of_its_day_of_sale(shop, monkeypatch):
    before = shop.sell("17", "Example Ltd")
    monkeypatch.setattr(example, "VERSION", "2.0")
    assert "SKETCH acme 1.0 " in shop.activate_online(before, A)
    assert "SKETCH acme 2.0 " in shop.activate_online(shop.sell("18", "Example Ltd"), A)


@pytest.mark.parametrize("activate", [example.Shop.activate_online, example.Shop.activate])
def test_a_subscription_covers_all_versions(shop, local_license, activate):
    shop.upgrade(key := subscribe(shop), "2.0")
    install_license(activate(shop, key, computer_id()), **local_license.arguments)
    for version in ("1", "3.0", "2040.1", "20400131"):
        with checkout("SKETCH", version=version, **local_license.arguments) as lease:
            assert lease.valid


def test_support_finds_a_sale_by_its_order_or_customer(shop):
    keys = [shop.sell("17", "Müller & Söhne"), shop.sell("170", "Anna MÜLLER")]
    for text, found in (("17", keys[:1]), ("müller", keys), ("%", []), ("' OR 1=1 --", [])):
        assert json.loads(shop.find(text)) == [json.loads(shop.show(key)) for key in found]
    assert "Müller & Söhne" in shop.find("17")
    with pytest.raises(example.RequestRejected, match="not recognized"):
        shop.activate_online("17", A)


def test_support_sees_when_each_computer_last_asked(shop, pass_days):
    key, other = shop.sell("17", "Example Ltd", 3), shop.sell("18", "Example Ltd")
    first = str(example._today())
    for each, computer in ((key, A), (key, B), (other, A)):
        shop.activate_online(each, computer)
    shop.activate(key, C)
    pass_days(5)
    shop.block(key)
    for computer in (A.lower(), "00000000FFFF"):
        with pytest.raises(example.RequestRejected, match="no longer valid"):
            shop.activate_online(key, computer)
    assert json.loads(shop.show(key))["last_asked"] == {A: str(example._today()), B: first}
    assert json.loads(shop.show(other))["last_asked"] == {A: first}


@pytest.mark.parametrize("name", ["Łukasz 𠮷", "Müller €"])
def test_names_survive_a_legacy_code_page(local_license, tmp_path, monkeypatch, name):
    def run(*words):
        monkeypatch.setattr(sys, "argv", ["shop.py", *words])
        monkeypatch.setattr(sys, "stdout", io.TextIOWrapper(io.BytesIO(), "cp1252"))
        example.main()
        sys.stdout.flush()
        return sys.stdout.buffer.getvalue()

    monkeypatch.chdir(tmp_path)
    local_license.key.save("publisher.pem")
    key = run("sell", "17", name, "1").decode()
    assert json.loads(run("show", key).decode("cp1252"))["customer"] == name
    assert json.loads(run("find", "17").decode("cp1252"))[0]["customer"] == name
    install_license(run("activate", key, computer_id()), **local_license.arguments)
    with checkout("SKETCH", **local_license.arguments) as lease:
        assert lease.vendor_string == name


def test_the_commands(local_license, tmp_path, monkeypatch, capsys):
    def run(*words):
        monkeypatch.setattr(sys, "argv", ["shop.py", *words])
        example.main()
        return capsys.readouterr().out.strip()

    monkeypatch.chdir(tmp_path)
    local_license.key.save("publisher.pem")
    key = run("subscribe", "17", "Example Ltd", "2", "2140-01-31")
    bought = run("sell", "18", "Other Ltd", "1")
    run("renew", key, "2410-02-28")
    with pytest.raises(SystemExit, match="--shorten"):
        run("renew", key, "2140-02-28")
    run("renew", key, "2140-02-28", "--shorten")
    assert run("renew", key, "2140-02-29") == run("upgrade", bought, "2") == "Done."
    assert "14-mar-2140" in run("activate", key, A)
    assert run("release", key, A) == run("block", key) == "Done."
    assert "is blocked" in run("renew", key, "2140-02-29")
    assert "is blocked" in run("upgrade", key, "1.0")
    assert json.loads(run("find", "example")) == [json.loads(run("show", key))]
    with pytest.raises(SystemExit, match="no longer valid"):
        run("activate", key, A)
    served = {}
    monkeypatch.setattr(uvicorn, "run", lambda _app, **where: served.update(where))
    run("serve", "8000")
    assert served == {"host": "127.0.0.1", "port": 8000}


@pytest.mark.parametrize("has_truststore", [True, False])
def test_the_program_trusts_the_authorities_of_the_computer(shop, monkeypatch, has_truststore):
    if has_truststore and sys.platform != "linux":
        pytest.skip("truststore asks the system itself there")
    if not has_truststore:
        monkeypatch.setitem(sys.modules, "truststore", None)
    monkeypatch.setenv("NO_PROXY", "127.0.0.1")
    company, key = trustme.CA(), subscribe(shop)
    certificate = company.issue_cert("127.0.0.1").private_key_and_cert_chain_pem
    with certificate.tempfile() as pem, serve_shop(shop, ssl_certfile=pem) as plain:
        activation_url = plain.replace("http:", "https:")
        with pytest.raises(httpx.ConnectError, match="CERTIFICATE_VERIFY_FAILED"):
            activation.activate(key, A, activation_url)
        # The store of the system, which no variable names. httpx would heed SSL_CERT_FILE.
        store = ssl.get_default_verify_paths()._replace(cafile="the system's")
        monkeypatch.setattr(ssl, "get_default_verify_paths", lambda: store)
        authority = company.cert_pem.bytes().decode()
        monkeypatch.setattr(
            ssl.SSLContext,
            "set_default_verify_paths",
            lambda context: context.load_verify_locations(cadata=authority),
        )
        assert A in activation.activate(key, A, activation_url)

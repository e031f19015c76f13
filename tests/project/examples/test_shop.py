"""Test the example shop, directly and over HTTP with the example activation client."""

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
from tests.support.fixtures.example_shop import serve_shop
from tests.support.processes.children import WAIT_TIMEOUT_S
from tests.support.stubs.faulty_servers import StubServer
from tests.support.systems import needs_posix
from tests.support.transport.tls import create_lax_ca, server_context, with_tls

COMPUTER_A, COMPUTER_B, COMPUTER_C = (f"{number:012X}" for number in (0xA1, 0xB2, 0xC3))


@pytest.fixture
def activate(activation_url):
    """A function that activates a license key at the running shop over HTTP."""
    return partial(activation.activate, url=activation_url)


def test_loosely_typed_key_activates_license_with_customer_and_expiry(
    shop, activate, local_license
):
    key = shop.sell("17", "Müller & Söhne")
    text = activate(key.lower().replace("-", " \N{EN DASH} "), computer_id())
    install_license(text, **local_license.arguments)
    with checkout("SKETCH", version="1.0", **local_license.arguments) as lease:
        assert lease.vendor_string == "Müller & Söhne"
        assert str(lease.license_expires) == json.loads(shop.show(key))["last_day"]


def test_reactivating_same_computer_does_not_count_toward_limit(shop, activate):
    key = shop.sell("17", "Example Ltd", computers=2)
    for computer in (COMPUTER_A, COMPUTER_A.lower(), COMPUTER_B, COMPUTER_A):
        assert f"HOSTID={computer.upper()}" in activate(key, computer)
    with pytest.raises(ActivationRefused, match="maximum number"):
        activate(key, COMPUTER_C)


def test_support_can_release_at_most_three_computers_per_key(shop):
    key = shop.sell("17", "Example Ltd")
    with pytest.raises(example.RequestRejected, match="not in use"):
        shop.release(key, COMPUTER_A)
    for computer in (COMPUTER_A, COMPUTER_B, COMPUTER_C):
        shop.activate(key, computer)
        shop.release(key, computer)
    shop.activate(key, COMPUTER_A)
    with pytest.raises(example.RequestRejected, match="No more computers"):
        shop.release(key, COMPUTER_A)


def test_expired_key_activates_again_after_renewal(shop, local_license, monkeypatch):
    key = shop.sell("17", "Example Ltd")
    # A purchased key lasts one year, so it has expired by then.
    later = example._today() + timedelta(days=400)
    install_license(shop.activate(key, computer_id()), **local_license.arguments)
    monkeypatch.setattr(example, "_today", lambda: later)
    local_license.move_clock(days=400)
    with pytest.raises(example.RequestRejected, match="renew it"):
        shop.activate(key, computer_id())

    shop.renew(key, later + example.TERM)
    # An older payment that arrives late must not shorten the renewed term.
    with pytest.raises(example.RequestRejected, match="is valid until"):
        shop.renew(key, later)

    install_license(shop.activate(key, computer_id()), **local_license.arguments)
    with checkout("SKETCH", **local_license.arguments) as lease:
        assert lease.license_expires == later + example.TERM


def test_rejected_activation_raises_with_shop_message(shop, activate):
    key = shop.sell("17", "Example Ltd")
    blocked = shop.sell("18", "Example Ltd")
    shop.block(blocked)
    for typed_key, computer, message in (
        (blocked, COMPUTER_A, "no longer valid"),
        ("' OR 1=1 --", COMPUTER_A, "not recognized"),
        (key * 100, COMPUTER_A, "too long"),
        (key, "ANY", "not a valid computer ID"),
    ):
        with pytest.raises(ActivationRefused, match=message):
            activate(typed_key, computer)
    assert json.loads(shop.show(key))["in_use_on"] == []


def test_malformed_request_or_wrong_url_is_not_activation_refusal(activation_url):
    """Only the shop's decision to refuse a key may raise ``ActivationRefused``."""
    with httpx.Client(timeout=WAIT_TIMEOUT_S) as client:
        for body in (b"", b"[]", b"{}", b"\xff", b"[" * 1000):
            assert client.post(activation_url, content=body).status_code == 400
    # A mistyped URL gets an error page that is not JSON.
    with pytest.raises(json.JSONDecodeError):
        activation.activate("KEY", COMPUTER_A, url=f"{activation_url}d")


def test_activation_works_with_gateway_root_and_unwritable_key_log(tmp_path, monkeypatch):
    root = create_lax_ca()
    root.cert_pem.write_to_path(tmp_path / "root.pem")
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "root.pem"))
    monkeypatch.setenv("SSLKEYLOGFILE", str(tmp_path / "missing" / "keys.log"))
    monkeypatch.setitem(sys.modules, "truststore", None)

    def send_license(connection):
        connection.read_request()
        connection.send(b'HTTP/1.1 200 OK\r\nContent-Length: 16\r\n\r\n{"license": "L"}')

    with StubServer(with_tls(server_context(root.issue_cert("127.0.0.1")), send_license)) as server:
        assert activation.activate("KEY", COMPUTER_A, f"https://127.0.0.1:{server.port}/") == "L"


def test_sale_with_invalid_customer_name_or_zero_computers_is_rejected(shop):
    with pytest.raises(ConfigError, match="double quotes"):
        shop.sell("17", 'The "Example" Ltd')
    with pytest.raises(example.RequestRejected, match="at least one"):
        shop.sell("17", "Example Ltd", computers=0)


@pytest.mark.long(each_python=True)
def test_concurrent_sales_activations_and_releases_are_atomic(shop, activation_url, monkeypatch):
    """Each request pauses after reading the sale, so missing locking would show as a race."""
    read_sale = example._read_sale
    barrier = threading.Barrier(8)

    def slow_read_sale(db, key):
        sale = read_sale(db, key)
        threading.Event().wait(0.05)
        return sale

    monkeypatch.setattr(example, "_read_sale", slow_read_sale)
    with ThreadPoolExecutor(8) as pool, httpx.Client(timeout=WAIT_TIMEOUT_S) as client:
        # Repeating an order yields one key, which allows two computers.
        [key] = set(pool.map(lambda _: shop.sell("17", "Example Ltd", computers=2), range(8)))

        def post_activation(number):
            barrier.wait(WAIT_TIMEOUT_S)
            return client.post(
                activation_url, json={"key": key, "computer_id": f"{number:012X}"}
            ).status_code

        # Eight computers compete for the two activations.
        assert sorted(pool.map(post_activation, range(1, 9))) == [200] * 2 + [403] * 6

        # Concurrent releases of the same computer count once.
        first, _ = json.loads(shop.show(key))["in_use_on"]
        releases = [pool.submit(shop.release, key, first) for _ in range(4)]
        assert sum(future.exception() is None for future in releases) == 1
    assert json.loads(shop.show(key))["releases_left"] == example.MAX_RELEASES - 1


@pytest.fixture
def advance_days(monkeypatch):
    """A function that moves the shop's date forward."""

    def advance_days(days):
        later = example._today() + timedelta(days)
        monkeypatch.setattr(example, "_today", lambda: later)

    return advance_days


def days_left(license_text):
    [line] = read_license_file(license_text.encode()).features
    return (line.expiry - example._today()).days


def subscribe(shop, days=365):
    """Return the key of a one-computer subscription that is paid for ``days`` from today."""
    return shop.subscribe(
        "17", "Example Ltd", computers=1, last_day=example._today() + timedelta(days)
    )


def test_subscription_license_lasts_30_days_capped_by_grace_period(shop, advance_days):
    """60 days are paid, plus 14 days of grace, so no license lasts beyond day 74 until renewal."""
    key = subscribe(shop, days=60)
    assert days_left(shop.activate_online(key, COMPUTER_A)) == 30
    advance_days(50)
    assert days_left(shop.activate_online(key, COMPUTER_A)) == 24
    advance_days(10)
    assert days_left(shop.activate_online(key, COMPUTER_A)) == 14
    shop.renew(key, date.max)
    assert days_left(shop.activate_online(key, COMPUTER_A)) == 30
    # Offline activation covers the whole paid term.
    assert "31-dec-9999" in shop.activate(key, COMPUTER_A)


@pytest.mark.parametrize("activate", [example.Shop.activate_online, example.Shop.activate])
def test_first_activation_during_grace_period_gets_remaining_days(shop, advance_days, activate):
    """The subscription is paid for 60 days, followed by a 14-day grace period."""
    key = subscribe(shop, days=60)
    end = example._today() + timedelta(74)
    advance_days(63)
    # A retry gets the same result, since the first response may have been lost.
    assert [days_left(activate(shop, key, COMPUTER_A)) for _ in range(2)] == [11, 11]
    advance_days(11)
    assert days_left(activate(shop, key, COMPUTER_A)) == 0
    advance_days(1)
    with pytest.raises(example.RequestRejected, match=f"expired on {end}"):
        activate(shop, key, COMPUTER_A)


def test_one_year_purchase_has_no_grace_period(shop, advance_days):
    key = shop.sell("17", "Example Ltd")
    advance_days(365)
    assert days_left(shop.activate_online(key, COMPUTER_A)) == 0
    advance_days(1)
    with pytest.raises(example.RequestRejected, match="expired on"):
        shop.activate_online(key, COMPUTER_A)


def test_license_duration_depends_on_sale_not_on_request(shop, activation_url):
    """Online activation gives 30 days for a subscription, and a year for a purchase.

    A client cannot change that by sending a different ``renews`` flag.
    """
    subscription_key = subscribe(shop, days=100)
    purchased_key = shop.sell("18", "Example Ltd")
    # Repeating the subscription's order number returns its key, and changes nothing.
    assert shop.sell("17", "Example Ltd") == subscription_key
    assert subscribe(shop) == subscription_key

    for key, days in ((subscription_key, 30), (purchased_key, 365)):
        for renews in (True, False):
            body = {"key": key, "computer_id": COMPUTER_A, "renews": renews}
            assert days_left(httpx.post(activation_url, json=body).json()["license"]) == days

    # Offline activation covers the 100 paid days and 14 days of grace.
    assert days_left(shop.activate(subscription_key, COMPUTER_A)) == 114


def test_activation_slot_is_freed_when_its_last_license_expires(shop, advance_days):
    """The key allows one computer. Online licenses last 30 days, offline ones the whole term."""
    key = subscribe(shop)
    shop.activate_online(key, COMPUTER_A)
    advance_days(30)
    with pytest.raises(example.RequestRejected, match="maximum number"):
        shop.activate_online(key, COMPUTER_B)
    advance_days(1)
    shop.activate(key, COMPUTER_B)
    # A later 30-day license must not free the slot while the offline license is still valid.
    shop.activate_online(key, COMPUTER_B)
    advance_days(31)
    with pytest.raises(example.RequestRejected, match="maximum number"):
        shop.activate_online(key, COMPUTER_A)


@pytest.mark.parametrize("sell", [subscribe, lambda shop: shop.sell("17", "Example Ltd")])
def test_released_computer_can_be_reactivated_only_by_support(shop, sell):
    """Support staff call ``release`` and ``activate``. Applications call ``activate_online``."""
    key = sell(shop)
    shop.activate_online(key, COMPUTER_A)
    shop.release(key, COMPUTER_A)
    # The user's own deactivation must not lift the ban on the released computer.
    shop.deactivate(key, COMPUTER_A)
    with pytest.raises(example.RequestRejected, match="moved to another"):
        shop.activate_online(key, COMPUTER_A)
    assert json.loads(shop.show(key))["in_use_on"] == []

    shop.activate(key, COMPUTER_A)
    assert COMPUTER_A in shop.activate_online(key, COMPUTER_A)


def test_deactivations_are_limited_to_three_per_year_ignoring_repeats(
    shop, activation_url, advance_days
):
    key = subscribe(shop, days=1000)
    for computer in (COMPUTER_A, COMPUTER_B, COMPUTER_C):
        shop.activate_online(key, computer)
        # Deactivate over HTTP, then repeat it directly, like a retry after a lost response.
        activation.deactivate(key, computer, activation_url)
        shop.deactivate(key, computer)

    # The fourth deactivation is refused, so only support can release the computer.
    shop.activate_online(key, COMPUTER_A)
    with pytest.raises(ActivationRefused, match="transfer limit"):
        activation.deactivate(key, COMPUTER_A, activation_url)
    shop.release(key, COMPUTER_A)

    # A year later, the user can deactivate again.
    advance_days(366)
    shop.activate_online(key, COMPUTER_B)
    shop.deactivate(key, COMPUTER_B)
    assert json.loads(shop.show(key))["in_use_on"] == []


def test_upgrade_sets_license_version_and_rejects_invalid_version(shop):
    key = shop.sell("17", "Example Ltd")
    shop.upgrade(key, "2.0")
    with pytest.raises(ConfigError, match="version"):
        shop.upgrade(key, "two")
    assert "SKETCH acme 2.0 " in shop.activate_online(key, COMPUTER_A)


def test_subscription_ending_in_past_is_rejected(shop):
    with pytest.raises(example.RequestRejected, match="in the past"):
        shop.subscribe("18", "Example Ltd", computers=1, last_day=date(2020, 1, 1))


def test_purchased_key_covers_version_current_at_time_of_sale(shop, monkeypatch):
    earlier_key = shop.sell("17", "Example Ltd")
    monkeypatch.setattr(example, "VERSION", "2.0")
    assert "SKETCH acme 1.0 " in shop.activate_online(earlier_key, COMPUTER_A)
    assert "SKETCH acme 2.0 " in shop.activate_online(shop.sell("18", "Example Ltd"), COMPUTER_A)


@pytest.mark.parametrize("activate", [example.Shop.activate_online, example.Shop.activate])
def test_subscription_covers_all_versions(shop, local_license, activate):
    key = subscribe(shop)
    shop.upgrade(key, "2.0")
    install_license(activate(shop, key, computer_id()), **local_license.arguments)
    for version in ("1", "3.0", "2040.1", "20400131"):
        with checkout("SKETCH", version=version, **local_license.arguments) as lease:
            assert lease.valid


def test_find_matches_exact_order_number_or_part_of_customer_name(shop):
    # The arguments are the order number and the customer's name.
    keys = [shop.sell("17", "Müller & Söhne"), shop.sell("170", "Anna MÜLLER")]
    for query, expected_keys in (
        ("17", keys[:1]),
        ("müller", keys),
        # SQL wildcards and injected SQL are matched literally.
        ("%", []),
        ("' OR 1=1 --", []),
    ):
        assert json.loads(shop.find(query)) == [json.loads(shop.show(key)) for key in expected_keys]

    # The JSON output does not escape non-ASCII names.
    assert "Müller & Söhne" in shop.find("17")
    # An order number cannot be used as a license key.
    with pytest.raises(example.RequestRejected, match="not recognized"):
        shop.activate_online("17", COMPUTER_A)


def test_show_reports_last_online_request_of_each_activated_computer(shop, advance_days):
    """Rejected requests count too, but offline activations and unknown computers do not."""
    key = shop.sell("17", "Example Ltd", computers=3)
    other_key = shop.sell("18", "Example Ltd")
    first_day = str(example._today())
    for license_key, computer in ((key, COMPUTER_A), (key, COMPUTER_B), (other_key, COMPUTER_A)):
        shop.activate_online(license_key, computer)
    shop.activate(key, COMPUTER_C)
    advance_days(5)
    shop.block(key)
    for computer in (COMPUTER_A.lower(), "00000000FFFF"):
        with pytest.raises(example.RequestRejected, match="no longer valid"):
            shop.activate_online(key, computer)
    assert json.loads(shop.show(key))["last_asked"] == {
        COMPUTER_A: str(example._today()),
        COMPUTER_B: first_day,
    }
    assert json.loads(shop.show(other_key))["last_asked"] == {COMPUTER_A: first_day}


@pytest.mark.parametrize("name", ["Łukasz 𠮷", "Müller €"])
def test_customer_name_survives_cp1252_stdout(local_license, tmp_path, monkeypatch, name):
    """Non-ASCII names must stay intact in JSON and licenses that are printed on Windows."""

    def run_shop(*args):
        """Run a command with stdout in the cp1252 encoding, and return the bytes it printed."""
        monkeypatch.setattr(sys, "argv", ["shop.py", *args])
        monkeypatch.setattr(sys, "stdout", io.TextIOWrapper(io.BytesIO(), "cp1252"))
        example.main()
        sys.stdout.flush()
        return sys.stdout.buffer.getvalue()

    monkeypatch.chdir(tmp_path)
    local_license.key.save("publisher.pem")
    # Order 17 is for one computer.
    key = run_shop("sell", "17", name, "1").decode()
    assert json.loads(run_shop("show", key).decode("cp1252"))["customer"] == name
    assert json.loads(run_shop("find", "17").decode("cp1252"))[0]["customer"] == name

    install_license(run_shop("activate", key, computer_id()), **local_license.arguments)
    with checkout("SKETCH", **local_license.arguments) as lease:
        assert lease.vendor_string == name


def test_command_line_supports_every_shop_operation(local_license, tmp_path, monkeypatch, capsys):
    """Smoke test: run each subcommand of shop.py, from selling a key to blocking it."""

    def run_shop(*args):
        """Run a subcommand, and return its output."""
        monkeypatch.setattr(sys, "argv", ["shop.py", *args])
        example.main()
        return capsys.readouterr().out.strip()

    monkeypatch.chdir(tmp_path)
    local_license.key.save("publisher.pem")

    # The arguments are the order number, customer, number of computers and last paid day.
    key = run_shop("subscribe", "17", "Example Ltd", "2", "2140-01-31")
    purchased_key = run_shop("sell", "18", "Other Ltd", "1")

    # Correcting a mistyped year shortens the term, which needs --shorten.
    run_shop("renew", key, "2410-02-28")
    with pytest.raises(SystemExit, match="--shorten"):
        run_shop("renew", key, "2140-02-28")
    run_shop("renew", key, "2140-02-28", "--shorten")
    assert (
        run_shop("renew", key, "2140-02-29") == run_shop("upgrade", purchased_key, "2") == "Done."
    )

    # The license includes the 14-day grace period.
    assert "14-mar-2140" in run_shop("activate", key, COMPUTER_A)

    # A blocked key can still be changed and looked up, but not activated.
    assert run_shop("release", key, COMPUTER_A) == run_shop("block", key) == "Done."
    assert "is blocked" in run_shop("renew", key, "2140-02-29")
    assert "is blocked" in run_shop("upgrade", key, "1.0")
    assert json.loads(run_shop("find", "example")) == [json.loads(run_shop("show", key))]
    with pytest.raises(SystemExit, match="no longer valid"):
        run_shop("activate", key, COMPUTER_A)

    # The web server listens only on loopback.
    server_options = {}
    monkeypatch.setattr(uvicorn, "run", lambda _app, **options: server_options.update(options))
    run_shop("serve", "8000")
    assert server_options == {"host": "127.0.0.1", "port": 8000}


@pytest.mark.parametrize("has_truststore", [True, False])
def test_activation_client_trusts_system_certificate_store(shop, monkeypatch, has_truststore):
    if has_truststore and sys.platform != "linux":
        pytest.skip("truststore uses native APIs on this system")
    if not has_truststore:
        monkeypatch.setitem(sys.modules, "truststore", None)
    monkeypatch.setenv("NO_PROXY", "127.0.0.1")
    company_ca = trustme.CA()
    key = subscribe(shop)
    certificate = company_ca.issue_cert("127.0.0.1").private_key_and_cert_chain_pem
    with certificate.tempfile() as pem, serve_shop(shop, ssl_certfile=pem) as http_url:
        activation_url = http_url.replace("http:", "https:")
        with pytest.raises(httpx.ConnectError, match="CERTIFICATE_VERIFY_FAILED"):
            activation.activate(key, COMPUTER_A, activation_url)
        # Add the CA to a stub system store. SSL_CERT_FILE would prove nothing, since httpx reads
        # it too. truststore loads the default paths if `cafile` has any nonempty value.
        store = ssl.get_default_verify_paths()._replace(cafile="the system's")
        monkeypatch.setattr(ssl, "get_default_verify_paths", lambda: store)
        ca_pem = company_ca.cert_pem.bytes().decode()
        monkeypatch.setattr(
            ssl.SSLContext,
            "set_default_verify_paths",
            lambda context: context.load_verify_locations(cadata=ca_pem),
        )
        assert COMPUTER_A in activation.activate(key, COMPUTER_A, activation_url)


@needs_posix("file modes")
@pytest.mark.usefixtures("shop")
def test_only_owner_can_read_new_or_existing_database(local_license, tmp_path):
    database = tmp_path / "shop.db"
    assert database.stat().st_mode & 0o777 == 0o600
    database.chmod(0o644)
    example.Shop(str(database), local_license.key)
    assert database.stat().st_mode & 0o777 == 0o600

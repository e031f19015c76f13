"""Each option takes effect in each call that accepts it, both blocking and asynchronous."""

from collections.abc import Coroutine
from functools import partial

import pytest

import palclient
from palclient import AsyncClient, CheckoutDenied, Client, Holder, SeatsTaken, TriadUnavailable
from palclient.client import async_client
from palclient.issuing import PublisherKey
from tests.support.fixtures.user_settings import write_ini_file
from tests.support.simulated.clients import SERVERNAME, TTL_S
from tests.support.simulated.redirects import ONE_SEAT

pytestmark = pytest.mark.usefixtures("settings_environ", "isolated_default_clients")


@pytest.fixture(autouse=True)
def _run_coroutines_on_virtual_clock(scenario, monkeypatch):
    async def run(*arguments):
        return scenario.simulation.run_flow(*arguments)

    monkeypatch.setattr(async_client, "run", run)


def result_of(result):
    """Return the result of a blocking or asynchronous call."""
    if not isinstance(result, Coroutine):
        return result
    with pytest.raises(StopIteration) as exc_info:
        result.send(None)
    return exc_info.value.value


def seconds_until_error(scenario, error_type, call):
    """Expect ``call`` to raise, and return its simulated duration, with a tolerance of 0.3 s."""
    started_at = scenario.simulation.now
    with pytest.raises(error_type):
        result_of(call())
    return pytest.approx(scenario.simulation.now - started_at, abs=0.3)


def drop_responses(scenario, seconds=3600):
    """Lose all server responses for this long. Requests still arrive."""
    computer = scenario.simulation.current_process.computer
    computer.network_fault = "drop-responses"
    computer.network_fault_until = scenario.simulation.now + seconds


@pytest.fixture(params=[Client, AsyncClient])
def client(request, scenario):
    return request.param(**scenario.admin.client_options)


@pytest.fixture(params=["checkout", "acheckout", "seat", "Client", "AsyncClient"])
def checkout(request, scenario):
    """Return a checkout function for each public entry point, such as ``seat`` or ``Client``."""
    entry_point = getattr(palclient, request.param)

    def checkout(settings=None, **options):
        """Check out feature F, and return the lease.

        A client class takes ``settings`` in its constructor, and a function takes them together
        with ``options``.
        """
        settings = scenario.admin.client_options | (settings or {})
        call = (
            entry_point(**settings).checkout
            if isinstance(entry_point, type)
            else partial(entry_point, **settings)
        )
        lease = result_of(call("F", **options))
        # `palclient.seat` returns a handle. The simulation needs the shared lease behind it.
        scenario.simulation.track_lease(lease._shared.lease if request.param == "seat" else lease)
        return lease

    return checkout


def test_checkout_honors_version(checkout):
    with pytest.raises(CheckoutDenied, match="version"):
        checkout(version="99")


def test_checkout_honors_count_ttl_and_reacquire(scenario, checkout):
    lease = checkout(count=2, ttl=TTL_S - 5, reacquire="never")
    assert scenario.old_server.seats_in_use() == 2
    assert lease.grant.ttl_s == TTL_S - 5
    # The lease stays lost after the network recovers.
    drop_responses(scenario, TTL_S)
    assert scenario.stays_valid_over_time(lease) is False
    assert lease.valid is False


def test_checkout_honors_wait_and_timeout(scenario, checkout):
    # Fill the pool.
    scenario.checkout(count=2)
    assert seconds_until_error(scenario, SeatsTaken, lambda: checkout(wait=4)) == 4
    drop_responses(scenario)
    assert seconds_until_error(scenario, TriadUnavailable, lambda: checkout(timeout=3)) == 3


def test_checkout_honors_offline_option(scenario, checkout):
    # One of the two seats is borrowed, and the other is in use.
    scenario.client.borrow("F", for_s=600)
    other_lease = scenario.checkout(offline="never")
    with pytest.raises(SeatsTaken):
        checkout(offline="never")
    other_lease.checkin()
    assert checkout(offline="prefer").is_borrowed


def test_checkout_honors_key_and_config_search_options(scenario, checkout):
    """``publisher_keys``, ``access_key``, ``app``, ``ini_names`` and ``servers`` take effect."""
    # Only ``app`` and ``ini_names`` lead to this copy, which does not have the access key.
    write_ini_file(
        scenario.directory / "site", scenario.admin.ini_path.read_bytes(), "Sketch/own.ini"
    )
    scenario.admin.secure_server(has_tls=False)
    # Responses cannot be verified with another publisher's key.
    with pytest.raises(TriadUnavailable):
        checkout({"publisher_keys": [PublisherKey.generate().public]}, timeout=0)
    # Let the seat of that attempt expire.
    scenario.simulation.advance(2 * TTL_S)
    for search_options in ({"app": "Sketch", "ini_names": ["own.ini"]}, {"servers": SERVERNAME}):
        assert checkout(
            {"ini": None, "access_key": scenario.admin.access_key, **search_options}
        ).valid


def test_checkout_honors_license_file_and_trial_file(scenario, checkout):
    # Creates trial.lic.
    scenario.make_client_with_trial()
    assert checkout({"license_file": scenario.directory / "trial.lic"}).is_trial
    scenario.old_server.is_down = True
    assert checkout({"trial_file": scenario.directory / "trial.lic"}, timeout=0).is_trial


def test_borrow_honors_version_count_and_duration(scenario, client):
    with pytest.raises(CheckoutDenied, match="version"):
        result_of(client.borrow("F", for_s=600, version="99"))
    borrowed_seat = result_of(client.borrow("F", for_s=600, count=2))
    assert borrowed_seat.count == 2
    assert borrowed_seat.until.timestamp() == pytest.approx(scenario.simulation.wall_s + 600, abs=2)


@pytest.mark.parametrize("method_name, arguments", [("checkout", {}), ("borrow", {"for_s": 600})])
def test_checkout_and_borrow_honor_holder_option(scenario, client, method_name, arguments):
    # Fill the pool, because the denial names the requesting user.
    scenario.checkout(count=2)
    holder = Holder(user="guest", host="pc", display="", pid=1, app="sketch")
    with pytest.raises(SeatsTaken, match="user 'guest'"):
        result_of(getattr(client.with_options(holder=holder), method_name)("F", **arguments))


@pytest.mark.parametrize("method_name", ["usage", "borrow", "return_borrowed"])
@pytest.mark.parametrize("is_default", [False, True])
def test_client_call_uses_explicit_or_default_timeout(scenario, client, method_name, is_default):
    result_of(client.borrow("F", for_s=600))
    arguments = {"usage": {}, "borrow": {"feature": "F", "for_s": 900}}.get(
        method_name, {"feature": "F"}
    )
    call = getattr(client.with_options(timeout=5), method_name)
    drop_responses(scenario)
    call = partial(call, **arguments, timeout=None if is_default else 3)
    assert seconds_until_error(scenario, TriadUnavailable, call) == (5 if is_default else 3)


def test_status_honors_timeout(scenario, client):
    drop_responses(scenario)
    started_at = scenario.simulation.now
    assert result_of(client.status(timeout=0.5)).master is None
    assert scenario.simulation.now - started_at == pytest.approx(0.5, abs=0.1)


@pytest.mark.parametrize(
    "method_name, arguments", [("borrow", {"for_s": 900}), ("return_borrowed", {})]
)
def test_lease_borrow_and_return_honor_timeout(scenario, client, method_name, arguments):
    lease = scenario.simulation.track_lease(result_of(client.checkout("F")))
    borrowed_seat = result_of(lease.borrow(for_s=600))
    assert borrowed_seat.until.timestamp() == pytest.approx(scenario.simulation.wall_s + 600, abs=2)
    drop_responses(scenario)
    call = partial(getattr(lease, method_name), timeout=3, **arguments)
    assert seconds_until_error(scenario, TriadUnavailable, call) == 3


def test_refresh_honors_wait_and_timeout(scenario, client):
    lease = scenario.simulation.track_lease(result_of(client.checkout("F", timeout=5)))
    # The new server is full, so the refresh must queue.
    scenario.admin.redirect_to_new_server(ONE_SEAT).checkout("other-user", for_s=3600)
    assert seconds_until_error(scenario, SeatsTaken, lambda: lease.refresh(wait=6)) == 6
    drop_responses(scenario)
    assert seconds_until_error(scenario, TriadUnavailable, lambda: lease.refresh(timeout=3)) == 3
    # The default is the timeout of the checkout.
    assert seconds_until_error(scenario, TriadUnavailable, lease.refresh) == 5


def test_checkin_without_wait_returns_immediately(scenario, client):
    lease = scenario.simulation.track_lease(result_of(client.checkout("F")))
    drop_responses(scenario)
    started_at = scenario.simulation.now
    result_of(lease.checkin(wait=False))
    assert scenario.simulation.now == started_at
    assert lease.valid is False


@pytest.mark.parametrize("called_on", ["lease", "client"])
@pytest.mark.parametrize("reacquire", ["auto", "never"])
def test_borrow_follows_redirect_only_if_lease_may_reacquire(
    scenario, client, called_on, reacquire
):
    lease = scenario.simulation.track_lease(
        result_of(client.with_options(reacquire=reacquire).checkout("F"))
    )
    new_server = scenario.admin.redirect_to_new_server(ONE_SEAT)
    scenario.old_server.is_down = True
    borrow = lease.borrow if called_on == "lease" else partial(client.borrow, "F")
    if reacquire == "auto":
        result_of(borrow(for_s=600))
    else:
        with pytest.raises(TriadUnavailable):
            result_of(borrow(for_s=600, timeout=2))
    assert new_server.seats_in_use() == lease.is_borrowed == (reacquire == "auto")

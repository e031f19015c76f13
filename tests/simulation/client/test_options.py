"""Each option takes effect in each call that accepts it, both blocking and asynchronous."""
# ruff: noqa: F811 - fixtures

from collections.abc import Coroutine
from functools import partial

import pytest

import palclient
from palclient import AsyncClient, CheckoutDenied, Client, Holder, SeatsTaken, TriadUnavailable
from palclient.client import async_client
from palclient.issuing import PublisherKey
from tests.support.fixtures.user_settings import environ, write_ini_file  # noqa: F401 - a fixture
from tests.support.simulated.clients import SERVERNAME, TTL_S
from tests.support.simulated.migration import isolated_default_clients  # noqa: F401 - a fixture
from tests.support.simulated.redirects import ONE_SEAT, scenario  # noqa: F401 - a fixture

pytestmark = pytest.mark.usefixtures("isolated_default_clients")


@pytest.fixture(autouse=True)
def _run_coroutines_on_the_virtual_clock(scenario, monkeypatch):
    async def run(*arguments):
        return scenario.simulation.run_flow(*arguments)

    monkeypatch.setattr(async_client, "run", run)


def finish(result):
    """Return the result of a blocking or asynchronous call."""
    if not isinstance(result, Coroutine):
        return result
    with pytest.raises(StopIteration) as end:
        result.send(None)
    return end.value.value


def time_failure(scenario, error, call):
    began = scenario.simulation.now
    with pytest.raises(error):
        finish(call())
    return pytest.approx(scenario.simulation.now - began, abs=0.3)


def cut_off(scenario, seconds=3600):
    """Drop the responses of the servers."""
    computer = scenario.simulation.current_process.computer
    computer.network_fault, computer.network_fault_until = (
        "drop-responses",
        scenario.simulation.now + seconds,
    )


@pytest.fixture(params=[Client, AsyncClient])
def client(request, scenario):
    return request.param(**scenario.admin.client_options)


@pytest.fixture(params=["checkout", "acheckout", "seat", "Client", "AsyncClient"])
def checkout(request, scenario):
    """Return a function that checks out with the client's ``settings`` and the call's options."""
    entry = getattr(palclient, request.param)

    def checkout(settings=None, **options):
        settings = scenario.admin.client_options | (settings or {})
        call = entry(**settings).checkout if isinstance(entry, type) else partial(entry, **settings)
        lease = finish(call("F", **options))
        scenario.simulation.track_lease(lease._shared.lease if request.param == "seat" else lease)
        return lease

    return checkout


def test_version_count_ttl_and_reacquire_of_a_checkout(scenario, checkout):
    with pytest.raises(CheckoutDenied, match="version"):
        checkout(version="99")
    lease = checkout(count=2, ttl=TTL_S - 5, reacquire="never")
    assert scenario.old_server.seats_in_use() == 2
    assert lease.grant.ttl_s == TTL_S - 5
    cut_off(scenario, TTL_S)
    assert scenario.stays_valid_over_time(lease) is False
    assert lease.valid is False


def test_wait_and_timeout_of_a_checkout(scenario, checkout):
    scenario.checkout(count=2)
    assert time_failure(scenario, SeatsTaken, lambda: checkout(wait=4)) == 4
    cut_off(scenario)
    assert time_failure(scenario, TriadUnavailable, lambda: checkout(timeout=3)) == 3


def test_offline_of_a_checkout(scenario, checkout):
    scenario.client.borrow("F", for_s=600)
    other = scenario.checkout(offline="never")
    with pytest.raises(SeatsTaken):
        checkout(offline="never")
    other.checkin()
    assert checkout(offline="prefer").is_borrowed


def test_the_search_and_the_keys_of_a_checkout(scenario, checkout):
    write_ini_file(
        scenario.directory / "site", scenario.admin.ini_path.read_bytes(), "Sketch/own.ini"
    )
    scenario.admin.secure_server(has_tls=False)
    with pytest.raises(TriadUnavailable):
        checkout({"publisher_keys": [PublisherKey.generate().public]}, timeout=0)
    scenario.simulation.advance(2 * TTL_S)
    for search in ({"app": "Sketch", "ini_names": ["own.ini"]}, {"servers": SERVERNAME}):
        assert checkout({"ini": None, "access_key": scenario.admin.access_key, **search}).valid


def test_the_local_files_of_a_checkout(scenario, checkout):
    scenario.make_client_with_trial()
    assert checkout({"license_file": scenario.directory / "trial.lic"}).is_trial
    scenario.old_server.is_down = True
    assert checkout({"trial_file": scenario.directory / "trial.lic"}, timeout=0).is_trial


def test_the_options_of_borrowing(scenario, client):
    with pytest.raises(CheckoutDenied, match="version"):
        finish(client.borrow("F", for_s=600, version="99"))
    loan = finish(client.borrow("F", for_s=600, count=2))
    assert loan.count == 2
    assert loan.until.timestamp() == pytest.approx(scenario.simulation.wall_s + 600, abs=2)


@pytest.mark.parametrize("name, arguments", [("checkout", {}), ("borrow", {"for_s": 600})])
def test_the_holder_of_a_call(scenario, client, name, arguments):
    scenario.checkout(count=2)
    holder = Holder(user="guest", host="pc", display="", pid=1, app="sketch")
    with pytest.raises(SeatsTaken, match="user 'guest'"):
        finish(getattr(client.with_options(holder=holder), name)("F", **arguments))


@pytest.mark.parametrize("name", ["usage", "borrow", "return_borrowed"])
@pytest.mark.parametrize("is_default", [False, True])
def test_the_timeout_of_a_clients_call(scenario, client, name, is_default):
    finish(client.borrow("F", for_s=600))
    arguments = {"usage": {}, "borrow": {"feature": "F", "for_s": 900}}.get(name, {"feature": "F"})
    call = getattr(client.with_options(timeout=5), name)
    cut_off(scenario)
    call = partial(call, **arguments, timeout=None if is_default else 3)
    assert time_failure(scenario, TriadUnavailable, call) == (5 if is_default else 3)


def test_the_timeout_of_status(scenario, client):
    cut_off(scenario)
    began = scenario.simulation.now
    assert finish(client.status(timeout=0.5)).master is None
    assert scenario.simulation.now - began == pytest.approx(0.5, abs=0.1)


@pytest.mark.parametrize("name, arguments", [("borrow", {"for_s": 900}), ("return_borrowed", {})])
def test_the_timeout_of_a_leases_call(scenario, client, name, arguments):
    lease = scenario.simulation.track_lease(finish(client.checkout("F")))
    loan = finish(lease.borrow(for_s=600))
    assert loan.until.timestamp() == pytest.approx(scenario.simulation.wall_s + 600, abs=2)
    cut_off(scenario)
    assert (
        time_failure(
            scenario, TriadUnavailable, lambda: getattr(lease, name)(timeout=3, **arguments)
        )
        == 3
    )


def test_the_options_of_refresh_and_checkin(scenario, client):
    lease = scenario.simulation.track_lease(finish(client.checkout("F", timeout=5)))
    scenario.admin.redirect_to_new_server(ONE_SEAT).checkout("theirs", for_s=3600)
    assert time_failure(scenario, SeatsTaken, lambda: lease.refresh(wait=6)) == 6
    cut_off(scenario)
    assert time_failure(scenario, TriadUnavailable, lambda: lease.refresh(timeout=3)) == 3
    assert time_failure(scenario, TriadUnavailable, lease.refresh) == 5
    began = scenario.simulation.now
    finish(lease.checkin(wait=False))
    assert scenario.simulation.now == began
    assert lease.valid is False


@pytest.mark.parametrize("through", ["lease", "client"])
@pytest.mark.parametrize("reacquire", ["auto", "never"])
def test_borrowing_moves_a_lease_to_other_servers_only_if_it_reacquires(
    scenario, client, through, reacquire
):
    lease = scenario.simulation.track_lease(
        finish(client.with_options(reacquire=reacquire).checkout("F"))
    )
    new, scenario.old_server.is_down = scenario.admin.redirect_to_new_server(ONE_SEAT), True
    borrow = lease.borrow if through == "lease" else partial(client.borrow, "F")
    if reacquire == "auto":
        finish(borrow(for_s=600))
    else:
        with pytest.raises(TriadUnavailable):
            finish(borrow(for_s=600, timeout=2))
    assert new.seats_in_use() == lease.is_borrowed == (reacquire == "auto")

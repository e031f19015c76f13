"""Checkouts, usage and status calls follow a redirect within their timeout."""

from functools import partial

import pytest

import palclient
from palclient import PalError, SeatsTaken, TriadUnavailable, Waiting
from palclient.core.flow import FailureKind
from palclient.issuing import Feature
from tests.simulation.client.helpers import replace_license
from tests.support.simulated.clients import SERVERNAME, TTL_S, SimulatedHttpRequest
from tests.support.simulated.redirects import ONE_SEAT, TWO_SEATS, drop_checkout_responses

pytestmark = pytest.mark.usefixtures("isolated_default_clients")


@pytest.mark.parametrize("timeout", [0, 10])
@pytest.mark.parametrize("change", ["move", "rename", "secure", "key"])
def test_checkout_applies_changed_settings_within_same_call(scenario, change, timeout):
    # Make the client load the old settings.
    scenario.checkout().checkin()
    if change == "move":
        scenario.admin.redirect_to_new_server(ONE_SEAT)
        scenario.old_server.is_down = True
    elif change == "rename":
        scenario.admin.rename_server()
    else:
        scenario.admin.secure_server(has_tls=change == "secure")
    started_at = scenario.simulation.now
    lease = scenario.checkout(timeout=timeout)

    assert scenario.simulation.now - started_at < 1
    assert scenario.admin.server.seats_in_use() == 1
    assert scenario.events_of(palclient.Acquired)[-1].lease_id == lease.id
    assert scenario.stays_valid_over_time(lease)


def test_checkout_timeout_error_names_new_server(scenario):
    scenario.checkout().checkin()
    scenario.admin.redirect_to_new_server(ONE_SEAT).is_down = True
    scenario.old_server.is_down = True
    started_at = scenario.simulation.now
    with pytest.raises(
        TriadUnavailable, match=f"now points to 27000@{scenario.admin.hostnames[0]}"
    ):
        scenario.checkout(timeout=4)
    assert scenario.simulation.now - started_at == pytest.approx(4, abs=0.1)


@pytest.mark.parametrize("is_redirected", [True, False])
def test_queued_checkout_survives_server_failure_only_if_redirected(scenario, is_redirected):
    scenario.old_server.checkout("other-user", count=2, for_s=3600)
    scenario.call_later(5, lambda: setattr(scenario.old_server, "is_down", True))
    if is_redirected:
        scenario.call_later(9, lambda: scenario.admin.redirect_to_new_server(ONE_SEAT))
        assert scenario.checkout(wait=None).valid is True
        assert scenario.admin.server.seats_in_use() == 1
    else:
        with pytest.raises(TriadUnavailable, match="stopped responding"):
            scenario.checkout(wait=None)
    assert scenario.events_of(Waiting)


def test_checkout_raises_seats_taken_if_new_server_is_full(scenario):
    scenario.checkout().checkin()
    scenario.admin.redirect_to_new_server(ONE_SEAT).checkout("other-user")
    scenario.old_server.is_down = True
    with pytest.raises(PalError) as exc_info:
        scenario.checkout(scenario.client)
    assert isinstance(exc_info.value, SeatsTaken)
    # The client keeps its old settings until the new server grants a request.
    assert str(scenario.client.config.servername) == SERVERNAME


@pytest.mark.parametrize("call", ["refresh", "borrow"])
def test_timed_out_refresh_or_borrow_returns_seat_to_new_server(scenario, monkeypatch, call):
    """The new server grants a seat, but its responses are lost. The call must not leak it."""
    lease = scenario.checkout()
    new_server = scenario.admin.redirect_to_new_server(TWO_SEATS)
    drop_times = drop_checkout_responses(monkeypatch, scenario.admin.hostnames[0])
    # Unlike a refresh, a borrow follows the redirect only if the old server fails it.
    scenario.old_server.is_down = call == "borrow"
    operation = lease.refresh if call == "refresh" else partial(lease.borrow, for_s=600)
    with pytest.raises(TriadUnavailable):
        operation(timeout=3)

    scenario.simulation.advance(1)
    assert drop_times
    assert new_server.seats_in_use() == 0
    assert lease.valid is True


@pytest.mark.parametrize("call", ["usage", "status"])
@pytest.mark.parametrize("change", ["move", "rename"])
@pytest.mark.parametrize("failure_mode", ["refused", "silent"])
def test_usage_and_status_follow_redirect_within_timeout(
    scenario, monkeypatch, call, change, failure_mode
):
    # Make the client load the old settings.
    getattr(scenario.client, call)()
    if change == "move":
        scenario.admin.redirect_to_new_server(ONE_SEAT)
        scenario.old_server.is_down = True
    else:
        scenario.admin.rename_server()
    if failure_mode == "silent":
        # Requests to the old address hang instead of being refused.
        original_fail = SimulatedHttpRequest.fail

        def fail_only_by_timeout(exchange, at, kind, **kwargs):
            if kind is FailureKind.TIMED_OUT:
                original_fail(exchange, at, kind, **kwargs)

        monkeypatch.setattr(SimulatedHttpRequest, "fail", fail_only_by_timeout)
    started_at = scenario.simulation.now
    report = getattr(scenario.client, call)(timeout=2)
    if call == "status":
        assert report.master
    else:
        assert report[0].feature == "F"

    assert scenario.simulation.now - started_at < 1
    assert scenario.client.config.servername.endpoints[0].host == scenario.admin.hostnames[0]


def test_status_lists_unreachable_new_server_without_switching_to_it(scenario):
    scenario.client.status()
    scenario.admin.redirect_to_new_server(ONE_SEAT).is_down = True
    scenario.old_server.is_down = True
    [node] = scenario.client.status().nodes
    config = scenario.client.config

    assert node.endpoint.host == scenario.admin.hostnames[0]
    assert str(config.servername) == SERVERNAME


@pytest.mark.parametrize("call", ["checkout", "borrow"])
def test_call_denied_by_old_server_is_retried_on_new_server(scenario, call):
    # Make the client load the old settings, and fill the old server's pool.
    scenario.client.usage()
    scenario.old_server.checkout("other-user", count=2, for_s=3600)
    new_server = scenario.admin.redirect_to_new_server(ONE_SEAT)
    if call == "checkout":
        scenario.checkout()
    else:
        scenario.client.borrow("F", for_s=600)
    assert new_server.seats_in_use() == 1


def test_unreachable_new_server_takes_precedence_over_old_servers_denial(scenario):
    """The old server is full, and the new one is down. Running clients must act like new ones.

    A client with a trial uses it, and any other reports the outage instead of the full pool.
    """
    trial_client = scenario.make_client_with_trial()
    # Make both clients load the old settings.
    trial_client.usage()
    scenario.client.usage()
    scenario.old_server.checkout("other-user", count=2, for_s=3600)
    scenario.admin.redirect_to_new_server(ONE_SEAT).is_down = True

    assert scenario.checkout(trial_client, timeout=2).is_trial
    # FLEXnet error -4: all seats are in use.
    with pytest.raises(
        TriadUnavailable, match=rf"previous servers \({SERVERNAME}\) failed with: F: .*-4"
    ):
        scenario.checkout(timeout=2)


def test_trial_lease_does_not_block_checkout_from_renamed_server(scenario):
    replace_license(scenario, scenario.old_server, Feature("G", seats=2))
    client = scenario.make_client_with_trial()
    # The server has no feature F, so this lease uses the trial.
    scenario.checkout(client)
    scenario.admin.rename_server()
    assert scenario.simulation.track_lease(client.checkout("G")).valid


def test_trial_lease_does_not_block_checkin_to_renamed_server(scenario):
    replace_license(scenario, scenario.old_server, Feature("G", seats=2))
    client = scenario.make_client_with_trial()

    # The server has no feature F, so this lease uses the trial.
    scenario.checkout(client)
    lease = scenario.simulation.track_lease(client.checkout("G"))
    scenario.admin.rename_server()
    lease.checkin()
    assert not scenario.admin.checkouts_by_pid(scenario.old_server)


def test_error_says_if_timeout_was_too_short_to_follow_redirect(scenario):
    # Make the client load the old settings, then redirect it to a full server.
    scenario.checkout().checkin()
    scenario.admin.redirect_to_new_server(ONE_SEAT).checkout("other-user", for_s=3600)
    scenario.old_server.is_down = True
    # This denial makes the client aware of the new server, without switching to it.
    with pytest.raises(SeatsTaken):
        scenario.checkout()
    scenario.simulation.advance(10)
    with pytest.raises(TriadUnavailable, match="before the client could switch"):
        scenario.checkout(timeout=0.003)


def test_checkout_with_short_timeout_follows_redirect(scenario):
    scenario.checkout().checkin()
    new_server = scenario.admin.redirect_to_new_server(ONE_SEAT)
    scenario.old_server.is_down = True
    assert scenario.checkout(timeout=0.1).valid is True
    assert new_server.seats_in_use() == 1


@pytest.mark.long(each_python=True)
def test_checkout_follows_at_most_three_redirects(app):
    """Every server denies the checkout, and the INI file points to yet another after each denial.

    The client must give up instead of following the changes until its timeout.
    """
    admin = app.scenario.admin
    new_servers = []

    def redirect_after_denial():
        if not new_servers or new_servers[-1].read_debug_log().count("DENIED"):
            new_servers.append(admin.redirect_to_new_server(ONE_SEAT))

    app.checkout().checkin()
    app.simulation.after_request = redirect_after_denial

    # No server has three seats.
    with pytest.raises(PalError):
        app.scenario.checkout(count=3, timeout=30)
    assert sum("DENIED" in server.read_debug_log() for server in new_servers) == 3


@pytest.mark.long(each_python=True)
def test_redirect_does_not_restart_queue_wait(app):
    """A queued checkout moves to another full server after 20 s. It must wait 40 s in total."""

    def redirect():
        app.server.is_down = True
        assert app.scenario.admin.redirect_to_new_server(ONE_SEAT).checkout("other-user") == 201

    assert app.server.checkout("other-user", count=2) == 201
    app.scenario.call_later(20, redirect)
    started_at = app.simulation.now
    with pytest.raises(SeatsTaken):
        app.scenario.checkout(wait=40, timeout=10)
    assert app.simulation.now - started_at == pytest.approx(40, abs=1)


@pytest.mark.parametrize("redirect_after_s", [0, 1, 2, 3])
def test_checkout_notices_redirect_faster_than_background_polling(app, redirect_after_s):
    """A lost lease polls the INI file every four seconds, but a blocked call polls every second."""
    app.scenario.checkout()
    app.server.is_down = True
    app.simulation.advance(TTL_S + 5)
    app.scenario.call_later(
        redirect_after_s + 0.1, lambda: app.scenario.admin.redirect_to_new_server(TWO_SEATS)
    )
    started_at = app.simulation.now

    assert app.scenario.checkout(timeout=30).valid
    assert app.simulation.now - started_at < redirect_after_s + 1.5

"""Open leases follow a redirect in the background."""

import shutil

import pytest

import palclient
from palclient import LeaseLost, Reacquired, Waiting
from palclient.client.sessions import session
from palclient.issuing import Feature, PublisherKey, Server, issue_license
from tests.simulation.client.helpers import logged_warnings, replace_license
from tests.support.simulated.clients import SERVERNAME, TTL_S, SimulatedHttpRequest
from tests.support.simulated.redirects import (
    IDLE_TIMEOUT_S,
    ONE_SEAT,
    TWO_SEATS,
    drop_checkout_responses,
)

pytestmark = pytest.mark.usefixtures("isolated_default_clients")


def make_simulated_close_later(scenario):
    """Return a replacement for `ClusterSession.close_later` that runs as a simulation task."""

    def close_later(cluster_session):
        scenario.simulation.add_task(
            scenario.simulation.current_process,
            cluster_session.close_flow(),
            cluster_session.transport,
            lambda *_: None,
        )

    return close_later


@pytest.mark.parametrize("redirect_after_s", [0, 50])
def test_lease_moves_to_new_server_when_old_server_is_down(scenario, redirect_after_s):
    lease = scenario.checkout()
    original_id = lease.id
    scenario.old_server.is_down = True
    scenario.simulation.advance(redirect_after_s)
    new_server = scenario.admin.redirect_to_new_server(ONE_SEAT)
    assert scenario.stays_valid_over_time(lease)

    [event] = scenario.events_of(Reacquired)
    assert event.lease_id == original_id
    assert event.same_seat is False
    assert lease.id == original_id
    assert new_server.seats_in_use() == 1
    assert scenario.client.config.servername.endpoints[0].host == scenario.admin.hostnames[0]

    lease.checkin()
    assert new_server.seats_in_use() == 0


def test_moved_lease_returns_old_seat_when_old_server_recovers(scenario):
    """An outage of half a TTL moves the lease. Its old seat must be freed before it expires."""
    lease = scenario.checkout()
    new_server = scenario.admin.redirect_to_new_server(ONE_SEAT)
    scenario.old_server.is_down = True
    scenario.simulation.advance(TTL_S / 2)
    scenario.old_server.is_down = False
    scenario.simulation.advance(3)

    assert lease.valid is True
    assert scenario.old_server.seats_in_use() == 0
    assert new_server.seats_in_use() == 1


@pytest.mark.parametrize("change", ["rename_server", "secure_server"])
@pytest.mark.parametrize("reacquire", ["auto", "never"])
def test_lease_keeps_grant_when_server_is_renamed_or_secured(scenario, change, reacquire):
    lease = scenario.checkout(reacquire=reacquire)
    grant = lease.grant
    getattr(scenario.admin, change)()

    assert scenario.stays_valid_over_time(lease)
    assert lease.grant == grant
    assert scenario.old_server.seats_in_use() == 1
    assert scenario.events_of(Reacquired) == []
    assert len(scenario.events_of(palclient.Recovered)) == 1


def test_lease_with_reacquire_never_does_not_follow_redirect(scenario):
    lease = scenario.checkout(reacquire="never")
    new_server = scenario.admin.redirect_to_new_server(ONE_SEAT)
    scenario.old_server.is_down = True
    assert scenario.stays_valid_over_time(lease) is False
    assert new_server.seats_in_use() == 0


@pytest.mark.long(each_python=True)
def test_lost_lease_tries_both_servers_while_new_pool_is_full(scenario):
    lease = scenario.checkout(scenario.make_client_with_trial())
    new_server = scenario.admin.redirect_to_new_server(ONE_SEAT)
    new_server.checkout("other-user", for_s=3600)
    scenario.old_server.is_down = True
    scenario.simulation.advance(2 * TTL_S)
    with pytest.raises(LeaseLost) as exc_info:
        lease.ensure_held()
    assert exc_info.value.cause == "seats-taken"
    assert lease.is_trial is False

    # The old server recovers first.
    scenario.old_server.is_down = False
    scenario.simulation.advance(10)
    assert lease.valid is True
    assert scenario.old_server.seats_in_use() == 1

    # In a second outage, the new server's seat becomes free first.
    scenario.old_server.is_down = True
    scenario.simulation.advance(2 * TTL_S)
    new_server.checkin("other-user")
    scenario.simulation.advance(5)
    assert lease.valid is True
    assert lease.is_local is False
    assert new_server.seats_in_use() == 1


def test_lost_responses_from_new_server_do_not_take_second_seat(scenario, monkeypatch):
    lease = scenario.checkout()
    new_server = scenario.admin.redirect_to_new_server(TWO_SEATS)
    scenario.old_server.is_down = True
    original_respond = SimulatedHttpRequest.respond
    drop_times = []

    def drop_checkout_responses_for_8_s(exchange, at, reply):
        if exchange.pending.request.method == "PUT" and (not drop_times or at < drop_times[0] + 8):
            drop_times.append(at)
        else:
            original_respond(exchange, at, reply)

    monkeypatch.setattr(SimulatedHttpRequest, "respond", drop_checkout_responses_for_8_s)

    def check_at_most_one_seat():
        assert new_server.seats_in_use() <= 1

    scenario.simulation.after_request = check_at_most_one_seat

    assert scenario.stays_valid_over_time(lease)
    assert len(drop_times) > 1
    assert new_server.seats_in_use() == 1


def test_reactivated_idle_lease_queues_on_new_server(scenario):
    lease = scenario.checkout()
    # Start the idle timer, and let the lease release its seat.
    lease.touch()
    scenario.simulation.advance(IDLE_TIMEOUT_S + 5)

    new_server = scenario.admin.redirect_to_new_server(ONE_SEAT)
    scenario.old_server.is_down = True
    new_server.checkout("other-user", for_s=3600)

    # The user is active again, but the new server's only seat is taken.
    with lease.busy():
        scenario.simulation.advance(TTL_S)
        new_server.checkin("other-user")
        # The freed seat goes to the queued lease, not to a newcomer.
        assert new_server.checkout("third-user") == "seats-taken"
        assert scenario.events_of(Waiting)
        scenario.simulation.advance(6)
        assert lease.valid


@pytest.mark.long(each_python=True)
@pytest.mark.parametrize("is_lost", [False, True])
def test_seat_calls_share_one_lease_across_redirect(scenario, is_lost):
    def use_shared_seat():
        lease = scenario.simulation.track_lease(
            palclient.seat("F", **scenario.admin.client_options)
        )
        scenario.simulation.track_lease(lease._shared.lease)
        return lease

    first_lease = use_shared_seat()
    scenario.old_server.is_down = is_lost
    scenario.simulation.advance(2 * TTL_S)
    new_server = scenario.admin.redirect_to_new_server(TWO_SEATS)
    assert use_shared_seat().id == first_lease.id
    # Only a lost lease moves immediately.
    assert new_server.seats_in_use() == int(is_lost)

    scenario.old_server.is_down = True
    assert scenario.stays_valid_over_time(first_lease)
    assert use_shared_seat().id == first_lease.id
    assert new_server.seats_in_use() == 1


@pytest.mark.parametrize("change", ["move", "secure", "move and fail"])
def test_reactivated_lease_uses_trial_only_if_new_server_is_also_down(scenario, change):
    """While the lease is idle, its server is replaced or starts to require TLS and a key.

    The lease must try the new settings before it falls back to the trial.
    """
    lease = scenario.checkout(scenario.make_client_with_trial())
    # Start the idle timer, and let the lease release its seat.
    lease.touch()
    scenario.simulation.advance(IDLE_TIMEOUT_S + 5)

    if change == "secure":
        scenario.admin.secure_server()
    else:
        scenario.admin.redirect_to_new_server(ONE_SEAT).is_down = change == "move and fail"
        scenario.old_server.is_down = True

    # New activity makes the lease reclaim a seat.
    lease.touch()
    scenario.simulation.advance(30)
    is_trial_by_event = [event.grant.is_trial for event in scenario.events_of(Reacquired)]

    assert lease.valid is True
    assert is_trial_by_event == [change == "move and fail"]


@pytest.mark.filterwarnings("ignore::ResourceWarning")
def test_lease_garbage_collected_during_move_frees_new_seat(scenario, monkeypatch):
    other_lease = scenario.checkout()
    only_reference = [scenario.client.checkout("F")]
    original_respond = SimulatedHttpRequest.respond
    scenario.old_server.is_down = True
    scenario.simulation.advance(TTL_S / 2)

    # This pending check-in keeps the old session from noticing garbage-collected leases.
    other_lease.checkin(wait=False)
    new_server = scenario.admin.redirect_to_new_server(ONE_SEAT)

    def drop_lease_and_respond(*args):
        only_reference.clear()
        original_respond(*args)

    monkeypatch.setattr(SimulatedHttpRequest, "respond", drop_lease_and_respond)
    scenario.simulation.advance(10)
    assert only_reference == []
    assert new_server.seats_in_use() == 0


def test_lease_does_not_move_to_cloned_server_without_its_feature(scenario):
    """A clone has the old cluster ID, but no feature F. The lease must wait for the old server."""
    lease = scenario.checkout()
    cloned_server = scenario.admin.redirect_to_new_server(ONE_SEAT)
    scenario.old_server.is_down = True

    # License the new server only for G, and copy the old one's state, including its cluster ID.
    cloned_server.stop()
    server_key = PublisherKey.load(cloned_server.settings.server_key).public
    servers = [Server(name="127.0.0.1", hostid="ANY", port=27000, key=server_key)]
    license_fields = {
        "vendor": cloned_server.vendor,
        "servers": servers,
        "features": [Feature("G", seats=1)],
    }
    cloned_server.license.write_text(
        issue_license(scenario.simulation.publisher_key, **license_fields)
    )
    scenario.old_server.stop()
    shutil.copytree(
        scenario.directory / "state", cloned_server.license.parent / "state", dirs_exist_ok=True
    )
    scenario.old_server.start()
    cloned_server.start()
    scenario.simulation.advance(TTL_S * 0.6)
    scenario.old_server.is_down = False
    assert scenario.stays_valid_over_time(lease) is True
    assert str(scenario.client.config.servername) == SERVERNAME


def test_second_redirect_cancels_queued_request_on_first_target(scenario):
    lease = scenario.checkout()
    # Start the idle timer, and let the lease release its seat.
    lease.touch()
    scenario.simulation.advance(IDLE_TIMEOUT_S + 5)

    first_target = scenario.admin.redirect_to_new_server(ONE_SEAT)
    scenario.old_server.is_down = True
    first_target.checkout("other-user", for_s=3600)

    # The user is active again, so the lease queues for the first target's only seat.
    with lease.busy():
        scenario.simulation.advance(20)
        second_target = scenario.admin.redirect_to_new_server(ONE_SEAT)
        scenario.simulation.advance(6)
        assert lease.valid is True
        assert second_target.seats_in_use() == 1
        # If the lease were still queued there, it would get this seat.
        first_target.checkin("other-user")
        assert first_target.seats_in_use() == 0


@pytest.mark.parametrize("abandon_reason", ["old servers are back", "checkin", "close"])
def test_abandoned_move_returns_unconfirmed_seat_to_new_server(
    scenario, monkeypatch, abandon_reason
):
    """The new server grants a seat, but the response is lost. Then the move becomes unnecessary."""
    lease = scenario.checkout()
    new_server = scenario.admin.redirect_to_new_server(TWO_SEATS)
    drop_times = drop_checkout_responses(monkeypatch, scenario.admin.hostnames[0])
    scenario.old_server.is_down = True
    scenario.simulation.advance(TTL_S / 2)
    assert drop_times
    assert new_server.seats_in_use() == 1

    if abandon_reason == "close":
        monkeypatch.setattr(
            session.ClusterSession, "close_later", make_simulated_close_later(scenario)
        )
        scenario.client.close()
    elif abandon_reason == "checkin":
        lease.checkin(wait=False)
    else:
        scenario.old_server.is_down = False
    scenario.simulation.advance(12)
    assert new_server.seats_in_use() == 0
    assert lease.valid == (abandon_reason == "old servers are back")


def test_full_pool_on_new_server_is_logged_once_for_all_leases(scenario, caplog):
    leases = [scenario.checkout(), scenario.checkout()]
    scenario.admin.redirect_to_new_server(ONE_SEAT).checkout("other-user", for_s=3600)
    scenario.old_server.is_down = True
    scenario.simulation.advance(2 * TTL_S)
    assert len([warning for warning in logged_warnings(caplog) if "now points to" in warning]) == 1
    for lease in leases:
        # FLEXnet error -4: all seats are in use.
        with pytest.raises(LeaseLost, match=r"now points to .*\(-4\)"):
            lease.ensure_held()


def test_lost_lease_uses_trial_if_old_server_is_full_and_new_is_down(
    scenario,
):
    lease = scenario.checkout(scenario.make_client_with_trial())
    scenario.simulation.advance(1)

    # The lease expires while the computer sleeps, and another user takes both seats.
    scenario.simulation.suspend_clients(3 * TTL_S)
    assert scenario.old_server.checkout("other-user", count=2, for_s=3600) == 201
    scenario.admin.redirect_to_new_server(ONE_SEAT).is_down = True
    scenario.simulation.advance(15)

    assert lease.valid is True
    assert lease.is_trial is True


def test_lease_with_short_ttl_follows_redirect_before_expiry(scenario):
    lease = scenario.checkout(ttl=6)
    scenario.old_server.is_down = True
    scenario.simulation.advance(lease.expires_in() - 1.5)
    new_server = scenario.admin.redirect_to_new_server(ONE_SEAT)
    assert scenario.stays_valid_over_time(lease, seconds=3) is True
    assert new_server.seats_in_use() == 1


def test_every_reactivated_lease_queues_on_full_new_server(scenario):
    leases = [scenario.checkout(), scenario.checkout()]
    # Start the idle timers, and let both leases release their seats.
    for lease in leases:
        lease.touch()
    scenario.simulation.advance(IDLE_TIMEOUT_S + 5)

    new_server = scenario.admin.redirect_to_new_server(ONE_SEAT)
    scenario.old_server.is_down = True
    new_server.checkout("other-user", for_s=3600)

    # New activity makes both leases request the only seat, which is taken.
    for lease in leases:
        lease.touch()
    scenario.simulation.advance(15)

    assert {event.lease_id for event in scenario.events_of(Waiting)} == {
        lease.id for lease in leases
    }


def test_unresponsive_new_server_gets_one_checkout_not_one_per_feature(scenario, monkeypatch):
    """Three leases must move to a new server, which grants seats but whose responses are lost.

    The client must not tie up a seat of every feature there with checkouts that it cannot confirm.
    """
    replace_license(scenario, scenario.old_server, *(Feature(name, seats=1) for name in "ABC"))
    for name in "ABC":
        scenario.simulation.track_lease(scenario.client.checkout(name))

    replace_license(
        scenario,
        scenario.admin.redirect_to_new_server(ONE_SEAT),
        *(Feature(name, seats=1) for name in "ABC"),
    )
    drop_checkout_responses(monkeypatch, scenario.admin.hostnames[0])
    scenario.old_server.is_down = True
    scenario.simulation.advance(TTL_S * 0.8)

    assert sum(scenario.admin.checkouts_by_pid(scenario.admin.server).values()) == 1


def test_seat_recovers_lost_shared_lease_using_callers_ini_file(scenario):
    """Two ``seat()`` calls share a lease through two INI files. Only the second is redirected.

    Once the lease is lost, a call with the second file must recover it on the new server.
    """

    def use_shared_seat(ini):
        lease = scenario.simulation.track_lease(
            palclient.seat("F", **scenario.admin.client_options | {"ini": ini})
        )
        scenario.simulation.track_lease(lease._shared.lease)
        return lease

    other_ini = scenario.directory / "other.ini"
    other_ini.write_text(scenario.admin.ini_path.read_text())
    first_lease = use_shared_seat(other_ini)
    assert use_shared_seat(scenario.admin.ini_path).id == first_lease.id

    new_server = scenario.admin.redirect_to_new_server(TWO_SEATS)
    scenario.old_server.is_down = True
    scenario.simulation.advance(2 * TTL_S)
    assert use_shared_seat(scenario.admin.ini_path).id == first_lease.id
    assert first_lease.valid is True
    assert new_server.seats_in_use() == 1


@pytest.mark.long(each_python=True)
def test_denied_move_holds_back_only_leases_with_same_seat_count(app, request_log):
    """On a new one-seat server, denied two-seat leases must not block a one-seat lease.

    They must also share their retries, instead of each polling the server.
    """
    admin = app.scenario.admin
    # Start on a server with enough seats for all four leases.
    app.server.is_down = True
    old_server = admin.redirect_to_new_server({"seats": 9})
    two_seat_leases = [app.scenario.checkout(count=2) for _ in range(3)]
    one_seat_lease = app.scenario.checkout()
    old_server.is_down = True
    new_server = admin.redirect_to_new_server(ONE_SEAT)
    app.simulation.advance(TTL_S - 5)
    assert new_server.seats_in_use() == 1

    request_log.clear()
    app.simulation.advance(40)
    assert [lease.valid for lease in two_seat_leases] == [False] * 3
    assert one_seat_lease.valid is True
    # About one request every four seconds.
    assert 5 <= request_log.count((admin.hostnames[0], "PUT")) <= 12

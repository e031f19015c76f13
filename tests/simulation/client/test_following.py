"""A running program follows its INI file: the real client and server, on a virtual clock."""
# ruff: noqa: F811 - fixtures

import logging
import os
import re
import shutil
from datetime import UTC, datetime, timedelta
from pathlib import Path
from types import SimpleNamespace

import pytest

import palclient
from palclient import (
    CheckoutDenied,
    Client,
    LeaseLost,
    PalError,
    Reacquired,
    SeatsTaken,
    TriadUnavailable,
    Waiting,
)
from palclient.client.connection import config_loader
from palclient.client.sessions import session
from palclient.client.sessions.pool import MAX_IDLE_SESSIONS
from palclient.client.sources.selector import LicenseSourceSelector
from palclient.config import ServerOverride
from palclient.core.flow import FailureKind, FlowStep
from palclient.directories import SITE_DIRECTORY
from palclient.issuing import Feature, PublisherKey, Server, issue_license
from tests.support.simulated.clients import SERVERNAME, TTL_S, SimulatedExchange
from tests.support.simulated.migration import SimulatedAdministrator, isolated_default_clients  # noqa: F401 - a fixture
from tests.support.simulated.redirects import (
    IDLE_TIMEOUT_S,
    ONE_SEAT,
    TWO_SEATS,
    drop_checkout_responses,
    scenario,  # noqa: F401 - a fixture
)

pytestmark = pytest.mark.usefixtures("isolated_default_clients")


def test_a_lease_that_is_renewed_stays_and_reads_no_file(scenario, monkeypatch):
    lease, new = scenario.checkout(), scenario.admin.redirect_to_new_server(TWO_SEATS)
    monkeypatch.setattr(config_loader, "find_servername", None)
    monkeypatch.setattr(config_loader, "fingerprint_files", None)
    monkeypatch.setattr(config_loader, "start_thread", None)
    assert scenario.stays_valid_over_time(lease)
    assert scenario.old_server.seats_in_use() == 1
    assert new.seats_in_use() == 0
    assert str(scenario.client.config.servername) == SERVERNAME


@pytest.mark.parametrize("redirect_after_s", [0, 50])
def test_a_lease_goes_on_at_other_servers(scenario, redirect_after_s):
    lease = scenario.checkout()
    first_id, scenario.old_server.is_down = lease.id, True
    scenario.simulation.advance(redirect_after_s)
    new = scenario.admin.redirect_to_new_server(ONE_SEAT)
    assert scenario.stays_valid_over_time(lease)
    [moved] = scenario.events_of(Reacquired)
    assert moved.lease_id == first_id
    assert moved.same_seat is False
    assert lease.id == first_id
    assert new.seats_in_use() == 1
    assert scenario.client.config.servername.endpoints[0].host == scenario.admin.hostnames[0]
    lease.checkin()
    assert new.seats_in_use() == 0


def test_the_old_seat_is_returned_when_its_server_answers_again(scenario):
    lease, new = scenario.checkout(), scenario.admin.redirect_to_new_server(ONE_SEAT)
    scenario.old_server.is_down = True
    scenario.simulation.advance(TTL_S / 2)
    scenario.old_server.is_down = False
    scenario.simulation.advance(3)
    assert lease.valid is True
    assert scenario.old_server.seats_in_use() == 0
    assert new.seats_in_use() == 1


@pytest.mark.parametrize("change", ["rename_server", "secure_server"])
@pytest.mark.parametrize("reacquire", ["auto", "never"])
def test_a_lease_keeps_its_seat_at_the_same_servers(scenario, change, reacquire):
    lease = scenario.checkout(reacquire=reacquire)
    grant = lease.grant
    getattr(scenario.admin, change)()
    assert scenario.stays_valid_over_time(lease)
    assert lease.grant == grant
    assert scenario.old_server.seats_in_use() == 1
    assert scenario.events_of(Reacquired) == []
    assert len(scenario.events_of(palclient.Recovered)) == 1


def test_with_reacquire_never_a_lease_goes_to_no_other_servers(scenario):
    lease, new = (
        scenario.checkout(reacquire="never"),
        scenario.admin.redirect_to_new_server(ONE_SEAT),
    )
    scenario.old_server.is_down = True
    assert scenario.stays_valid_over_time(lease) is False
    assert new.seats_in_use() == 0


def test_the_old_servers_stay_in_use_until_the_new_ones_give_a_seat(scenario):
    lease, new = (
        scenario.checkout(scenario.make_client_with_trial()),
        scenario.admin.redirect_to_new_server(ONE_SEAT),
    )
    new.checkout("theirs", for_s=3600)
    scenario.old_server.is_down = True
    scenario.simulation.advance(2 * TTL_S)
    with pytest.raises(LeaseLost) as caught:
        lease.ensure_held()
    assert caught.value.cause == "seats-taken"
    assert lease.is_trial is False
    scenario.old_server.is_down = False
    scenario.simulation.advance(10)
    assert lease.valid is True
    assert scenario.old_server.seats_in_use() == 1
    scenario.old_server.is_down = True
    scenario.simulation.advance(2 * TTL_S)
    new.checkin("theirs")
    scenario.simulation.advance(5)
    assert lease.valid is True
    assert lease.is_local is False
    assert new.seats_in_use() == 1


def test_a_lost_answer_of_the_new_servers_costs_no_second_seat(scenario, monkeypatch):
    lease, new = scenario.checkout(), scenario.admin.redirect_to_new_server(TWO_SEATS)
    scenario.old_server.is_down, answer, lost = True, SimulatedExchange.respond, []

    def drop_checkout_responses(exchange, at, reply):
        if exchange.pending.request.method == "PUT" and (not lost or at < lost[0] + 8):
            lost.append(at)
        else:
            answer(exchange, at, reply)

    monkeypatch.setattr(SimulatedExchange, "respond", drop_checkout_responses)
    scenario.simulation.after_request = lambda: (
        new.seats_in_use() <= 1 or pytest.fail("a second seat")
    )
    assert scenario.stays_valid_over_time(lease)
    assert len(lost) > 1
    assert new.seats_in_use() == 1


def test_a_lease_never_leaves_tls_by_itself(scenario):
    scenario.admin.secure_server()
    lease, new = (
        scenario.checkout(),
        scenario.admin.redirect_to_new_server(TWO_SEATS, has_tls=False),
    )
    scenario.old_server.is_down = True
    assert scenario.stays_valid_over_time(lease) is False
    assert new.seats_in_use() == 0
    with pytest.raises(TriadUnavailable, match="disable TLS"):
        scenario.checkout()
    lease.refresh()
    assert lease.valid is True
    assert new.seats_in_use() == 1
    assert scenario.client.usage()[0].in_use == 1


def test_the_argument_servers_is_never_left(scenario):
    keys = scenario.admin.client_options["publisher_keys"]
    fixed = scenario.simulation.track_lease(
        palclient.checkout("F", servers=SERVERNAME, publisher_keys=keys)
    )
    following = scenario.simulation.track_lease(
        palclient.checkout("F", **scenario.admin.client_options)
    )
    scenario.admin.rename_server()
    scenario.simulation.advance(2 * TTL_S)
    assert fixed.valid is False
    assert following.valid is True


def test_the_variables_and_the_folder_are_those_of_the_first_read(scenario, monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PALCLIENT_INI", "site.ini")
    lease = scenario.checkout(
        Client(publisher_keys=scenario.admin.client_options["publisher_keys"])
    )
    monkeypatch.chdir(tmp_path / "state")
    monkeypatch.setenv("PALCLIENT_SERVERNAME", "1@elsewhere.invalid")
    scenario.admin.rename_server()
    assert scenario.stays_valid_over_time(lease)


@pytest.mark.parametrize("text", [None, "", "[License]\nSERVERNAME=a;b;c\n"])
def test_a_file_that_is_gone_or_invalid_changes_nothing(scenario, text, caplog):
    lease = scenario.simulation.track_lease(palclient.seat("F", **scenario.admin.client_options))
    scenario.simulation.track_lease(lease._shared.lease)
    scenario.admin.ini_path.unlink() if text is None else scenario.admin.write_ini(text)
    scenario.old_server.is_down = True
    scenario.simulation.advance(TTL_S * 0.75)
    assert (
        scenario.simulation.track_lease(palclient.seat("F", **scenario.admin.client_options)).id
        == lease.id
    )
    scenario.old_server.is_down = False
    assert scenario.stays_valid_over_time(lease)
    warnings = [each.getMessage() for each in caplog.records if each.levelno == logging.WARNING]
    assert ["Keeping the previous settings" in each for each in warnings] == [True]


def test_an_unexpected_failure_of_a_read_is_logged_once(scenario, monkeypatch, caplog):
    lease = scenario.checkout()
    monkeypatch.setattr(config_loader, "find_servername", lambda **_: 1 / 0)
    scenario.old_server.is_down = True
    scenario.simulation.advance(TTL_S * 0.75)
    scenario.old_server.is_down = False
    assert scenario.stays_valid_over_time(lease)
    warnings = [each.getMessage() for each in caplog.records if each.levelno == logging.WARNING]
    assert ["ZeroDivisionError" in each for each in warnings] == [True]


@pytest.mark.parametrize("is_deleted", [True, False])
@pytest.mark.parametrize("gone_s", [0, 6, 11])
def test_a_file_of_lower_rank_counts_ten_seconds_after_the_file_in_force_has_gone(
    scenario, monkeypatch, gone_s, is_deleted
):
    """The time counts from the change, although the client learns of it only when a call fails."""
    monkeypatch.setattr(
        "palclient.environment.find_application_directory", lambda: str(scenario.directory)
    )
    keys, first = scenario.admin.client_options["publisher_keys"], scenario.directory / "first.ini"
    first.write_text(scenario.admin.ini_path.read_text())
    client = Client(ini_names=("first.ini", "site.ini"), publisher_keys=keys)
    client.usage()
    new, scenario.old_server.is_down = scenario.admin.redirect_to_new_server(ONE_SEAT), True
    scenario.simulation.advance(100)
    first.unlink() if is_deleted else first.write_text("")
    gone_at, changed = scenario.simulation.now, (0, scenario.simulation.wall_s)
    scenario.simulation.advance(gone_s)
    os.utime(scenario.directory if is_deleted else first, changed)
    scenario.checkout(client, timeout=20)
    assert new.seats_in_use() == 1
    assert 0 <= scenario.simulation.now - gone_at - max(10, gone_s) < 1.5


def test_running_client_keeps_servers_when_servername_is_emptied(scenario, monkeypatch):
    monkeypatch.setattr(
        "palclient.environment.find_application_directory", lambda: str(scenario.directory)
    )
    first_ini = scenario.directory / "first.ini"
    first_ini.write_text(scenario.admin.ini_path.read_text())
    keys = scenario.admin.client_options["publisher_keys"]
    client = Client(ini_names=("first.ini", "site.ini"), publisher_keys=keys)
    lease = scenario.checkout(client)
    site_servers = scenario.admin.redirect_to_new_server(ONE_SEAT)
    first_ini.write_text("[License]\nSERVERNAME=\n")
    scenario.old_server.is_down = True
    scenario.simulation.advance(100)
    assert site_servers.seats_in_use() == 0
    scenario.old_server.is_down = False
    scenario.simulation.advance(100)
    assert lease.valid
    assert str(client.config.servername) == SERVERNAME


def test_top_level_checkout_past_emptied_servername_does_not_move_older_lease(
    scenario, monkeypatch
):
    monkeypatch.setattr(
        "palclient.environment.find_application_directory", lambda: str(scenario.directory)
    )
    first_ini = scenario.directory / "first.ini"
    first_ini.write_text(scenario.admin.ini_path.read_text())
    keys = scenario.admin.client_options["publisher_keys"]
    arguments = {"ini_names": ("first.ini", "site.ini"), "publisher_keys": keys}
    older_lease = scenario.checkout(palclient, **arguments)
    site_servers = scenario.admin.redirect_to_new_server(TWO_SEATS)
    first_ini.write_text("[License]\nSERVERNAME=\n")
    with scenario.checkout(palclient, **arguments):
        assert site_servers.seats_in_use() == 1
    scenario.old_server.is_down = True
    scenario.simulation.advance(100)
    assert site_servers.seats_in_use() == 0
    # A real redirect still moves it.
    first_ini.write_text(scenario.admin.ini_path.read_text())
    scenario.simulation.advance(100)
    assert older_lease.valid
    assert site_servers.seats_in_use() == 1


@pytest.mark.parametrize("gone_s", [0, 9, 11])
def test_the_settings_of_the_site_count_for_ten_seconds_after_its_file_has_gone(
    scenario, monkeypatch, gone_s
):
    """The user's file has the new access key, but that of the site goes first."""
    (site := scenario.directory / "site").mkdir()
    places = ((SITE_DIRECTORY, str(site)),)
    monkeypatch.setattr("palclient.environment.list_config_directories", lambda _: places)
    scenario.admin.secure_server(has_tls=False)
    site_ini = Path(shutil.copy(scenario.admin.ini_path, site / "palclient.ini"))
    scenario.admin.write_ini(scenario.admin.ini_path.read_text() + "LICENSE_SITE_SETTINGS=yes\n")
    scenario.client.usage()
    scenario.admin.secure_server(has_tls=False)
    scenario.admin.write_ini(scenario.admin.ini_path.read_text() + "LICENSE_SITE_SETTINGS=yes\n")
    site_ini.unlink()
    os.utime(site, (0, scenario.simulation.wall_s))
    scenario.simulation.advance(gone_s)
    if gone_s < 10:
        with pytest.raises(PalError, match=r"palclient\.ini is missing"):
            scenario.checkout()
    else:
        assert scenario.checkout().valid


def test_a_file_that_hangs_delays_no_renewal_and_takes_one_thread(scenario, monkeypatch):
    lease, threads = scenario.checkout(), []
    monkeypatch.setattr(config_loader, "start_thread", lambda *what: threads.append(what))
    scenario.old_server.is_down = True
    scenario.simulation.advance(TTL_S * 0.75)
    scenario.old_server.is_down = False
    assert scenario.stays_valid_over_time(lease) is True
    assert len(threads) == 1


@pytest.mark.parametrize("timeout", [0, 10])
@pytest.mark.parametrize("change", ["move", "rename", "secure", "key"])
def test_a_checkout_follows_within_the_call(scenario, change, timeout):
    scenario.checkout().checkin()
    if change == "move":
        scenario.admin.redirect_to_new_server(ONE_SEAT)
        scenario.old_server.is_down = True
    else:
        scenario.admin.rename_server() if change == "rename" else scenario.admin.secure_server(
            has_tls=change == "secure"
        )
    began, lease = scenario.simulation.now, scenario.checkout(timeout=timeout)
    assert scenario.simulation.now - began < 1
    assert scenario.admin.server.seats_in_use() == 1
    assert scenario.events_of(palclient.Acquired)[-1].lease_id == lease.id
    assert scenario.stays_valid_over_time(lease)


def test_a_checkout_ends_at_its_timeout_and_names_the_new_servers(scenario):
    scenario.checkout().checkin()
    scenario.admin.redirect_to_new_server(ONE_SEAT).is_down = scenario.old_server.is_down = True
    began = scenario.simulation.now
    with pytest.raises(
        TriadUnavailable, match=f"now points to 27000@{scenario.admin.hostnames[0]}"
    ):
        scenario.checkout(timeout=4)
    assert scenario.simulation.now - began == pytest.approx(4, abs=0.1)


def test_an_access_key_goes_only_to_the_servers_of_its_file(scenario):
    scenario.admin.secure_server(has_tls=False)
    lease, key = scenario.checkout(), scenario.admin.access_key
    new, scenario.old_server.is_down = scenario.admin.redirect_to_new_server(TWO_SEATS), True
    scenario.admin.secure_server(has_tls=False, key=key)
    scenario.admin.write_ini(f"[License]\nSERVERNAME=27000@{scenario.admin.hostnames[0]}\n")
    assert scenario.stays_valid_over_time(lease) is False
    assert new.seats_in_use() == 0


@pytest.mark.parametrize("is_redirected", [True, False])
def test_a_place_in_the_queue_follows(scenario, is_redirected):
    scenario.old_server.checkout("theirs", count=2, for_s=3600)
    scenario.call_later(5, lambda: setattr(scenario.old_server, "is_down", True))
    if is_redirected:
        scenario.call_later(9, lambda: scenario.admin.redirect_to_new_server(ONE_SEAT))
        assert scenario.checkout(wait=None).valid is True
        assert scenario.admin.server.seats_in_use() == 1
    else:
        with pytest.raises(TriadUnavailable, match="stopped responding"):
            scenario.checkout(wait=None)
    assert scenario.events_of(Waiting)


def test_an_idle_seat_is_claimed_with_tls_and_a_key(scenario):
    lease = scenario.checkout()
    lease.touch()
    scenario.simulation.advance(IDLE_TIMEOUT_S + 5)
    scenario.admin.secure_server()
    lease.touch()
    scenario.simulation.advance(6)
    assert lease.valid is True
    assert scenario.old_server.seats_in_use() == 1


def test_an_idle_user_waits_in_the_queue_of_the_new_servers(scenario):
    lease = scenario.checkout()
    lease.touch()
    scenario.simulation.advance(IDLE_TIMEOUT_S + 5)
    new, scenario.old_server.is_down = scenario.admin.redirect_to_new_server(ONE_SEAT), True
    new.checkout("theirs", for_s=3600)
    with lease.busy():
        scenario.simulation.advance(TTL_S)
        new.checkin("theirs")
        assert new.checkout("others") == "seats-taken"
        assert bool(scenario.events_of(Waiting)) is True
        scenario.simulation.advance(6)
        assert lease.valid


def test_a_key_that_refresh_takes_from_a_variable_stays(scenario, monkeypatch):
    lease = scenario.checkout()
    scenario.admin.secure_server(has_tls=False)
    monkeypatch.setenv("PALCLIENT_ACCESS_KEY", scenario.admin.access_key)
    scenario.admin.access_key = ""
    scenario.admin.write_ini()
    lease.refresh()
    lease.touch()
    scenario.simulation.advance(IDLE_TIMEOUT_S + 5)
    lease.touch()
    scenario.simulation.advance(1)
    assert lease.valid


def test_refresh_after_tls_takes_no_second_seat(scenario):
    lease = scenario.checkout()
    grant = lease.grant
    scenario.admin.secure_server()
    lease.refresh()
    assert lease.grant == grant
    assert scenario.old_server.seats_in_use() == 1
    assert scenario.stays_valid_over_time(lease)


@pytest.mark.parametrize("refreshes", [True, False])
@pytest.mark.parametrize("then", ["extend", "return", "end"])
def test_a_loan_follows_to_the_same_servers(scenario, then, refreshes):
    lease = scenario.checkout()
    until = lease.borrow(for_s=300).until
    scenario.admin.secure_server()
    if refreshes:
        lease.refresh()
    if then == "extend":
        assert lease.borrow(for_s=3000).until > until
    elif then == "return":
        lease.return_borrowed()
    assert scenario.stays_valid_over_time(lease, 400)
    assert lease.is_borrowed == (then == "extend")
    assert scenario.old_server.seats_in_use() == 1


def test_a_loan_stays_with_its_servers_and_ends_in_a_seat_of_the_new_ones(scenario):
    lease = scenario.checkout()
    lease.borrow(for_s=300)
    new, scenario.old_server.is_down = scenario.admin.redirect_to_new_server(ONE_SEAT), True
    with pytest.raises(TriadUnavailable, match="granted by the previous servers"):
        lease.borrow(for_s=3000)
    assert lease.is_borrowed is True
    assert new.seats_in_use() == 0
    assert scenario.stays_valid_over_time(lease, 400)
    assert lease.is_borrowed is False
    assert new.seats_in_use() == 1


@pytest.mark.parametrize("by_lease", [True, False])
def test_a_seat_is_borrowed_from_the_new_servers(scenario, by_lease):
    lease = scenario.checkout()
    new, scenario.old_server.is_down = scenario.admin.redirect_to_new_server(ONE_SEAT), True
    lease.borrow(for_s=3000) if by_lease else scenario.client.borrow("F", for_s=3000)
    assert lease.is_borrowed is True
    assert new.seats_in_use() == 1
    assert len(scenario.client.borrowed()) == 1


def test_a_return_reaches_the_same_servers(scenario):
    lease = scenario.checkout()
    scenario.admin.secure_server()
    lease.checkin()
    assert scenario.old_server.seats_in_use() == 0


@pytest.mark.parametrize("is_lost", [False, True])
def test_seat_joins_the_seat_of_the_process_after_a_redirect(scenario, is_lost):
    def use():
        lease = scenario.simulation.track_lease(
            palclient.seat("F", **scenario.admin.client_options)
        )
        scenario.simulation.track_lease(lease._shared.lease)
        return lease

    first, scenario.old_server.is_down = use(), is_lost
    scenario.simulation.advance(2 * TTL_S)
    new = scenario.admin.redirect_to_new_server(TWO_SEATS)
    assert use().id == first.id
    assert new.seats_in_use() == int(is_lost)
    scenario.old_server.is_down = True
    assert scenario.stays_valid_over_time(first)
    assert use().id == first.id
    assert new.seats_in_use() == 1


def test_each_change_of_a_loan_is_one_event(scenario):
    lease = scenario.checkout()
    lease.borrow(for_s=300)
    lease.borrow(for_s=600)
    lease.return_borrowed()
    lease.borrow(for_s=300)
    scenario.simulation.advance(400)
    ends = [bool(each.grant.borrowed_until) for each in scenario.events_of(Reacquired)]
    assert ends == [True, True, False, True, False]


@pytest.mark.parametrize("is_claim_first", [True, False])
def test_refresh_of_an_idle_lease_is_one_event(scenario, is_claim_first):
    lease = scenario.checkout()
    lease.touch()
    scenario.simulation.advance(IDLE_TIMEOUT_S + 5)
    if is_claim_first:
        lease.touch()
        scenario.simulation.advance(0.001)
    lease.refresh()
    scenario.simulation.advance(1)
    assert len(scenario.events_of(Reacquired)) == 1


def test_a_trial_goes_on_until_the_order_of_the_site_starts(scenario):
    starts = datetime.fromtimestamp(scenario.simulation.wall_s, UTC).date() + timedelta(days=10)
    scenario.admin.redirect_to_new_server({"seats": 1, "starts": starts})
    with pytest.raises(CheckoutDenied, match="-31"):
        scenario.checkout()
    assert scenario.checkout(scenario.make_client_with_trial()).is_trial


def test_a_full_pool_at_the_new_servers_is_the_answer_of_a_checkout(scenario):
    scenario.checkout().checkin()
    scenario.admin.redirect_to_new_server(ONE_SEAT).checkout("theirs")
    scenario.old_server.is_down = True
    with pytest.raises(PalError) as caught:
        scenario.checkout(scenario.client)
    assert isinstance(caught.value, SeatsTaken)
    assert str(scenario.client.config.servername) == SERVERNAME


@pytest.mark.parametrize("change", ["move", "secure", "move and fail"])
def test_an_idle_user_gets_the_trial_only_if_the_new_servers_are_silent_too(scenario, change):
    lease = scenario.checkout(scenario.make_client_with_trial())
    lease.touch()
    scenario.simulation.advance(IDLE_TIMEOUT_S + 5)
    if change == "secure":
        scenario.admin.secure_server()
    else:
        scenario.admin.redirect_to_new_server(ONE_SEAT).is_down, scenario.old_server.is_down = (
            change == "move and fail",
            True,
        )
    lease.touch()
    scenario.simulation.advance(30)
    is_trial = [each.grant.is_trial for each in scenario.events_of(Reacquired)]
    assert lease.valid is True
    assert is_trial == [change == "move and fail"]


def test_refresh_does_not_wait_behind_its_own_lease_at_the_new_servers(scenario):
    lease = scenario.checkout()
    lease.touch()
    scenario.simulation.advance(IDLE_TIMEOUT_S + 5)
    new, scenario.old_server.is_down = scenario.admin.redirect_to_new_server(ONE_SEAT), True
    new.checkout("theirs", for_s=3600)
    with lease.busy():
        scenario.simulation.advance(20)
        scenario.call_later(10, lambda: new.checkin("theirs"))
        began = scenario.simulation.now
        lease.refresh(wait=300)
    assert lease.valid is True
    assert scenario.simulation.now - began < 30
    lease.checkin()
    scenario.simulation.advance(1)
    assert new.seats_in_use() == 0


def test_refresh_is_not_denied_the_seat_that_its_lease_has_just_taken(scenario, monkeypatch):
    lease, scenario.old_server.is_down, ask = (
        scenario.checkout(),
        True,
        LicenseSourceSelector.send_checkout,
    )
    scenario.simulation.advance(TTL_S / 2)
    scenario.admin.redirect_to_new_server(ONE_SEAT)

    def ask_late(*arguments, **keywords):
        yield FlowStep(wake_at=scenario.simulation.now + 5)
        return (yield from ask(*arguments, **keywords))

    monkeypatch.setattr(LicenseSourceSelector, "send_checkout", ask_late)
    lease.refresh()
    assert lease.valid is True
    assert len(scenario.events_of(Reacquired)) == 1


@pytest.mark.filterwarnings("ignore::ResourceWarning")
def test_a_lease_that_is_dropped_during_its_move_is_returned(scenario, monkeypatch):
    returned, leases, answer = (
        scenario.checkout(),
        [scenario.client.checkout("F")],
        SimulatedExchange.respond,
    )
    scenario.old_server.is_down = True
    scenario.simulation.advance(TTL_S / 2)
    # While this return gets no answer, the former table does not look at dropped leases.
    returned.checkin(wait=False)
    new = scenario.admin.redirect_to_new_server(ONE_SEAT)
    monkeypatch.setattr(SimulatedExchange, "respond", lambda *what: (leases.clear(), answer(*what)))
    scenario.simulation.advance(10)
    assert leases == []
    assert new.seats_in_use() == 0


def test_a_trial_never_leaves_tls_by_itself(scenario):
    scenario.admin.secure_server()
    scenario.old_server.is_down = True
    lease, new = (
        scenario.checkout(scenario.make_client_with_trial()),
        scenario.admin.redirect_to_new_server(ONE_SEAT, has_tls=False),
    )
    scenario.simulation.advance(3 * TTL_S)
    assert lease.is_trial is True
    assert new.seats_in_use() == 0


def test_a_lease_is_not_left_to_a_server_that_is_not_licensed_for_it(scenario):
    lease, other = scenario.checkout(), scenario.admin.redirect_to_new_server(ONE_SEAT)
    scenario.old_server.is_down = True
    # A server of the same publisher, for another feature, which has the same cluster id.
    other.stop()
    server_key = PublisherKey.load(other.settings.server_key).public
    servers = [Server(name="127.0.0.1", hostid="ANY", port=27000, key=server_key)]
    sold = {"vendor": other.vendor, "servers": servers, "features": [Feature("G", seats=1)]}
    other.license.write_text(issue_license(scenario.simulation.publisher_key, **sold))
    scenario.old_server.stop()
    shutil.copytree(
        scenario.directory / "state", other.license.parent / "state", dirs_exist_ok=True
    )
    scenario.old_server.start()
    other.start()
    scenario.simulation.advance(TTL_S * 0.6)
    scenario.old_server.is_down = False
    assert scenario.stays_valid_over_time(lease) is True
    assert str(scenario.client.config.servername) == SERVERNAME


def test_a_late_grant_does_not_return_the_seat_of_a_lease_in_another_table(scenario):
    lease = scenario.checkout()
    record, former = lease._record, lease._session
    other = session.ClusterSession(former.pool, former.route)
    record.context.move_to_session(record, other)
    late = SimpleNamespace(now=scenario.simulation.now, sent_at=scenario.simulation.now)
    former.leases.on_claim_granted(record, late, SimpleNamespace(grant=lease.grant))
    assert scenario.stays_valid_over_time(lease) is True
    assert scenario.old_server.seats_in_use() == 1


@pytest.mark.parametrize("is_full", [True, False])
def test_a_checkout_that_the_new_servers_deny_has_the_loan_of_the_former_ones(scenario, is_full):
    scenario.client.borrow("F", for_s=3000)
    starts = datetime.fromtimestamp(scenario.simulation.wall_s, UTC).date() + timedelta(days=10)
    new, scenario.old_server.is_down = (
        scenario.admin.redirect_to_new_server(
            ONE_SEAT if is_full else {**ONE_SEAT, "starts": starts}
        ),
        True,
    )
    new.checkout("theirs", for_s=3600)
    lease = scenario.checkout()
    assert lease.is_borrowed
    scenario.old_server.is_down = False
    lease.return_borrowed()
    assert lease.valid is True
    assert lease.is_borrowed is False
    assert scenario.old_server.seats_in_use() == 1


def sell(scenario, site, *features):
    """Restart a server with a license for other features."""
    server_key = PublisherKey.load(site.settings.server_key).public
    servers = [Server(name="127.0.0.1", hostid="ANY", port=27000, key=server_key)]
    sold = {"vendor": site.vendor, "servers": servers, "features": list(features)}
    site.stop()
    site.license.write_text(issue_license(scenario.simulation.publisher_key, **sold))
    site.start()


def list_warnings(caplog):
    return [each.getMessage() for each in caplog.records if each.levelno == logging.WARNING]


def test_after_a_second_redirect_the_first_target_is_left(scenario):
    lease = scenario.checkout()
    lease.touch()
    scenario.simulation.advance(IDLE_TIMEOUT_S + 5)
    first, scenario.old_server.is_down = scenario.admin.redirect_to_new_server(ONE_SEAT), True
    first.checkout("theirs", for_s=3600)
    with lease.busy():
        scenario.simulation.advance(20)
        second = scenario.admin.redirect_to_new_server(ONE_SEAT)
        scenario.simulation.advance(6)
        assert lease.valid is True
        assert second.seats_in_use() == 1
        # Its place in the queue of the first target would get this seat.
        first.checkin("theirs")
        assert first.seats_in_use() == 0


@pytest.mark.parametrize("end", ["old servers are back", "checkin", "close"])
def test_a_seat_of_the_new_servers_whose_answer_was_lost_is_returned(scenario, monkeypatch, end):
    lease, new = scenario.checkout(), scenario.admin.redirect_to_new_server(TWO_SEATS)
    lost, scenario.old_server.is_down = (
        drop_checkout_responses(monkeypatch, scenario.admin.hostnames[0]),
        True,
    )
    scenario.simulation.advance(TTL_S / 2)
    assert bool(lost) is True
    assert new.seats_in_use() == 1
    if end == "close":
        monkeypatch.setattr(session.ClusterSession, "close_later", close_at_once(scenario))
        scenario.client.close()
    else:
        scenario.old_server.is_down = end == "checkin"
        lease.checkin(wait=False) if end == "checkin" else None
    scenario.simulation.advance(12)
    assert new.seats_in_use() == 0
    assert lease.valid == (end == "old servers are back")


def close_at_once(scenario):
    def close_later(own):
        scenario.simulation.add_task(
            scenario.simulation.current_process, own.close_flow(), own.transport, lambda *_: None
        )

    return close_later


@pytest.mark.parametrize("call", ["refresh", "borrow"])
def test_a_call_that_moves_a_lease_returns_a_seat_whose_answer_was_lost(
    scenario, monkeypatch, call
):
    lease, new = scenario.checkout(), scenario.admin.redirect_to_new_server(TWO_SEATS)
    lost, scenario.old_server.is_down = (
        drop_checkout_responses(monkeypatch, scenario.admin.hostnames[0]),
        call == "borrow",
    )
    with pytest.raises(TriadUnavailable):
        lease.refresh(timeout=3) if call == "refresh" else lease.borrow(for_s=600, timeout=3)
    scenario.simulation.advance(1)
    assert bool(lost) is True
    assert new.seats_in_use() == 0
    assert lease.valid is True


def test_a_checkout_returns_a_lost_grant_also_if_its_repetition_is_refused(scenario, monkeypatch):
    drop_checkout_responses(monkeypatch, "127.0.0.1")
    scenario.call_later(0.5, lambda: scenario.admin.secure_server(has_tls=False))
    scenario.call_later(
        0.6,
        lambda: scenario.admin.write_ini(
            scenario.admin.ini_path.read_text().replace("key-0", "key-1")
        ),
    )
    with pytest.raises(PalError):
        scenario.checkout(timeout=4)
    scenario.simulation.advance(1)
    assert scenario.old_server.seats_in_use() == 0


@pytest.mark.parametrize("is_same_server", [True, False])
def test_a_feature_that_the_new_servers_lack_costs_no_other_lease(scenario, is_same_server):
    sell(scenario, scenario.old_server, Feature("M", seats=1), Feature("F", seats=1))
    module = scenario.simulation.track_lease(scenario.client.checkout("M"))
    scenario.simulation.advance(5)
    program = scenario.checkout()
    if is_same_server:
        scenario.admin.rename_server()
        sell(scenario, scenario.old_server, Feature("F", seats=1))
    else:
        scenario.admin.redirect_to_new_server(ONE_SEAT)
        scenario.old_server.is_down = True
    scenario.simulation.advance(2 * TTL_S)
    assert [each.lease_id for each in scenario.events_of(palclient.Lost)] == [module.id]
    assert program.valid is True
    assert scenario.admin.server.seats_in_use() == 1
    assert [each.feature for each in scenario.client.usage()] == ["F"]
    with pytest.raises(LeaseLost) as caught:
        module.ensure_held()
    assert caught.value.cause == "feature-unknown"
    assert f"now points to 27000@{scenario.admin.hostnames[0]}" in str(caught.value)


def test_a_renewal_that_is_refused_for_one_feature_delays_no_other(scenario):
    sell(scenario, scenario.old_server, Feature("M", seats=1), Feature("F", seats=1))
    scenario.simulation.track_lease(scenario.client.checkout("M"))
    scenario.simulation.advance(5)
    program = scenario.checkout()
    sell(scenario, scenario.old_server, Feature("F", seats=1))
    scenario.simulation.advance(TTL_S)
    assert program.id not in [each.lease_id for each in scenario.events_of(palclient.Suspect)]
    assert program.valid is True
    assert str(program.master) == SERVERNAME


def test_usage_works_after_the_license_has_lost_the_only_feature_that_was_used(scenario):
    scenario.checkout().checkin()
    sell(scenario, scenario.old_server, Feature("G", seats=1))
    assert [each.feature for each in scenario.client.usage(timeout=0)] == ["G"]


@pytest.mark.parametrize("call", ["usage", "status"])
@pytest.mark.parametrize("change", ["move", "rename"])
@pytest.mark.parametrize("trouble", ["refused", "silent"])
def test_a_report_follows_within_its_timeout(scenario, monkeypatch, call, change, trouble):
    getattr(scenario.client, call)()
    if change == "move":
        scenario.admin.redirect_to_new_server(ONE_SEAT)
        scenario.old_server.is_down = True
    else:
        scenario.admin.rename_server()
    if trouble == "silent":
        fail = SimulatedExchange.fail
        is_kept = {FailureKind.TIMED_OUT}.__contains__
        monkeypatch.setattr(
            SimulatedExchange, "fail", lambda *what, **how: is_kept(what[2]) and fail(*what, **how)
        )
    began, report = scenario.simulation.now, getattr(scenario.client, call)(timeout=2)
    assert report.master if call == "status" else report[0].feature == "F"
    assert scenario.simulation.now - began < 1
    assert scenario.client.config.servername.endpoints[0].host == scenario.admin.hostnames[0]


def test_a_status_shows_the_new_servers_although_they_do_not_serve(scenario):
    scenario.client.status()
    scenario.admin.redirect_to_new_server(ONE_SEAT).is_down = scenario.old_server.is_down = True
    [node], config = scenario.client.status().nodes, scenario.client.config
    assert node.endpoint.host == scenario.admin.hostnames[0]
    assert str(config.servername) == SERVERNAME


def test_calls_that_succeed_read_no_file(scenario, monkeypatch):
    scenario.client.status()
    monkeypatch.setattr(config_loader, "start_thread", None)
    monkeypatch.setattr(config_loader, "fingerprint_files", None)
    lease = scenario.checkout()
    lease.borrow(for_s=600)
    lease.return_borrowed()
    assert scenario.client.usage()[0].in_use == 1
    assert bool(scenario.client.status().master) is True


@pytest.mark.parametrize("call", ["checkout", "borrow"])
def test_a_call_that_the_former_servers_deny_is_tried_at_the_new_ones(scenario, call):
    scenario.client.usage()
    scenario.old_server.checkout("theirs", count=2, for_s=3600)
    new = scenario.admin.redirect_to_new_server(ONE_SEAT)
    scenario.checkout() if call == "checkout" else scenario.client.borrow("F", for_s=600)
    assert new.seats_in_use() == 1


def test_a_denial_of_the_former_servers_does_not_hide_that_the_new_ones_are_silent(scenario):
    """A new process would get the trial."""
    client = scenario.make_client_with_trial()
    client.usage()
    scenario.client.usage()
    scenario.old_server.checkout("theirs", count=2, for_s=3600)
    scenario.admin.redirect_to_new_server(ONE_SEAT).is_down = True
    assert scenario.checkout(client, timeout=2).is_trial
    with pytest.raises(
        TriadUnavailable, match=rf"previous servers \({SERVERNAME}\) failed with: F: .*-4"
    ):
        scenario.checkout(timeout=2)


def test_new_servers_that_do_not_serve_are_named_once_in_the_log_and_in_each_error(
    scenario, caplog
):
    scenario.admin.secure_server()
    lease, new = scenario.checkout(), scenario.admin.redirect_to_new_server(ONE_SEAT)
    scenario.old_server.is_down, new.has_tls = True, False
    scenario.simulation.advance(2 * TTL_S)
    words = f"(?s)now points to 27000@{scenario.admin.hostnames[0]}.*over TLS"
    with pytest.raises(LeaseLost, match=words):
        lease.ensure_held()
    with pytest.raises(
        TriadUnavailable, match=f"(?s)over TLS.*{scenario.admin.hostnames[0]}: no TLS"
    ):
        scenario.client.usage(timeout=1)
    assert len([each for each in list_warnings(caplog) if re.search(words, each)]) == 1


def test_a_full_pool_at_the_new_servers_is_logged_once(scenario, caplog):
    leases = [scenario.checkout(), scenario.checkout()]
    scenario.admin.redirect_to_new_server(ONE_SEAT).checkout("theirs", for_s=3600)
    scenario.old_server.is_down = True
    scenario.simulation.advance(2 * TTL_S)
    assert len([each for each in list_warnings(caplog) if "now points to" in each]) == 1
    for lease in leases:
        with pytest.raises(LeaseLost, match=r"now points to .*\(-4\)"):
            lease.ensure_held()


def test_an_error_tells_of_a_file_that_has_become_invalid(scenario):
    scenario.client.usage()
    scenario.admin.write_ini("[License]\nSERVERNAME=a;b;c\n")
    scenario.old_server.is_down = True
    with pytest.raises(TriadUnavailable, match=r"Keeping the previous settings.*semicolons"):
        scenario.client.usage(timeout=1)


@pytest.mark.parametrize("by", ["client", "lease", "its end"])
def test_a_loan_of_the_new_servers_is_returned_there(scenario, by):
    """Another program has borrowed the seat after the redirect."""
    scenario.client.usage()
    new = scenario.admin.redirect_to_new_server(ONE_SEAT)
    Client(**scenario.admin.client_options).borrow("F", for_s=300)
    if by == "client":
        scenario.client.return_borrowed("F")
        assert new.seats_in_use() == 0
        return
    lease = scenario.checkout(offline="prefer")
    scenario.old_server.is_down = by == "its end"
    lease.return_borrowed() if by == "lease" else None
    assert scenario.stays_valid_over_time(lease, 400)
    assert lease.is_borrowed is False
    assert new.seats_in_use() == 1
    assert scenario.old_server.seats_in_use() == 0


def test_a_loan_is_not_returned_to_servers_that_have_not_lent_it(scenario):
    scenario.client.borrow("F", for_s=3000)
    scenario.admin.redirect_to_new_server(ONE_SEAT)
    scenario.old_server.is_down = True
    with pytest.raises(TriadUnavailable, match="granted by the previous servers"):
        scenario.client.return_borrowed("F", timeout=3)


def test_servers_that_have_not_lent_a_seat_say_so_when_it_is_returned(scenario):
    scenario.client.borrow("F", for_s=3000)
    scenario.admin.redirect_to_new_server(ONE_SEAT)
    with pytest.raises(palclient.ConfigError, match="borrowed from another triad"):
        Client(**scenario.admin.client_options).return_borrowed("F")


def test_a_lease_of_the_new_servers_does_not_extend_a_loan_of_the_former_ones(scenario):
    former = scenario.client.borrow("F", for_s=3000)
    new = scenario.admin.redirect_to_new_server(ONE_SEAT)
    lease = scenario.checkout(Client(**scenario.admin.client_options))
    lease.borrow(for_s=6000)
    assert lease.is_borrowed is True
    assert new.seats_in_use() == 1
    assert former in scenario.client.borrowed()


def test_an_extension_waits_for_its_lender_although_other_servers_answer(scenario):
    lease = scenario.checkout()
    until = lease.borrow(for_s=300).until
    scenario.admin.redirect_to_new_server(ONE_SEAT)
    scenario.old_server.is_down = True
    scenario.call_later(8, lambda: setattr(scenario.old_server, "is_down", False))
    assert lease.borrow(for_s=3000, timeout=20).until > until


def test_an_unanswered_extension_is_settled_after_a_new_access_key(scenario):
    lease, computer = scenario.checkout(), scenario.simulation.current_process.computer
    lease.borrow(for_s=300)
    computer.network_fault, computer.network_fault_until = (
        "drop-responses",
        scenario.simulation.now + 1,
    )
    with pytest.raises(TriadUnavailable):
        lease.borrow(for_s=3000, timeout=0.5)
    former = scenario.admin.ini_path.read_text()
    scenario.admin.secure_server(has_tls=False)
    scenario.admin.write_ini(former)
    scenario.simulation.advance(3)
    scenario.admin.write_ini()
    scenario.simulation.advance(10)
    assert lease.expires_in() > 2900


def test_a_lost_lease_gets_the_trial_if_the_former_servers_are_full_and_the_new_ones_silent(
    scenario,
):
    lease = scenario.checkout(scenario.make_client_with_trial())
    scenario.simulation.advance(1)
    scenario.simulation.suspend_clients(3 * TTL_S)
    assert scenario.old_server.checkout("theirs", count=2, for_s=3600) == 201
    scenario.admin.redirect_to_new_server(ONE_SEAT).is_down = True
    scenario.simulation.advance(15)
    assert lease.valid is True
    assert lease.is_trial is True


def test_a_lease_of_the_function_checkout_does_not_leave_tls_to_borrow(scenario):
    scenario.admin.secure_server()
    lease = scenario.simulation.track_lease(
        palclient.checkout("F", **scenario.admin.client_options)
    )
    new, scenario.old_server.is_down = (
        scenario.admin.redirect_to_new_server(TWO_SEATS, has_tls=False),
        True,
    )
    with pytest.raises(TriadUnavailable):
        lease.borrow(for_s=600, timeout=2)
    assert new.seats_in_use() == 0


def test_a_lease_with_a_short_ttl_follows_before_it_ends(scenario):
    lease, scenario.old_server.is_down = scenario.checkout(ttl=6), True
    scenario.simulation.advance(lease.expires_in() - 1.5)
    new = scenario.admin.redirect_to_new_server(ONE_SEAT)
    assert scenario.stays_valid_over_time(lease, 3) is True
    assert new.seats_in_use() == 1


def test_each_idle_user_has_a_place_in_the_queue_of_the_new_servers(scenario):
    leases = [scenario.checkout(), scenario.checkout()]
    for lease in leases:
        lease.touch()
    scenario.simulation.advance(IDLE_TIMEOUT_S + 5)
    new, scenario.old_server.is_down = scenario.admin.redirect_to_new_server(ONE_SEAT), True
    new.checkout("theirs", for_s=3600)
    for lease in leases:
        lease.touch()
    scenario.simulation.advance(15)
    assert {each.lease_id for each in scenario.events_of(Waiting)} == {each.id for each in leases}


def test_a_lease_keeps_the_seat_of_its_loan_after_a_new_access_key(scenario, caplog):
    lease = scenario.checkout()
    lease.borrow(for_s=3000)
    scenario.admin.secure_server(has_tls=False)
    lease.return_borrowed()
    assert lease.state == palclient.LeaseState.HELD
    assert scenario.events_of(palclient.Lost) == []
    assert not [each for each in list_warnings(caplog) if "lease is not valid" in each]


def test_an_unusable_key_in_the_file_leaves_the_former_key_in_force(scenario):
    scenario.admin.secure_server(has_tls=False)
    lease = scenario.checkout()
    lease.touch()
    scenario.simulation.advance(IDLE_TIMEOUT_S + 5)
    scenario.admin.access_key = "two words"
    scenario.admin.write_ini()
    lease.touch()
    scenario.simulation.advance(1)
    assert lease.valid


@pytest.mark.parametrize("cause", ["no server", "no feature"])
def test_a_lease_on_its_trial_asks_for_a_seat_once_a_minute_whatever_the_cause(scenario, cause):
    scenario.admin.ini_path.unlink() if cause == "no server" else sell(
        scenario, scenario.old_server, Feature("G", seats=1)
    )
    lease = scenario.checkout(scenario.make_client_with_trial())
    scenario.simulation.advance(100)
    assert lease.is_trial
    scenario.admin.write_ini() if cause == "no server" else sell(
        scenario, scenario.old_server, Feature("F", seats=1)
    )
    scenario.simulation.advance(61)
    assert lease.is_local is False
    assert scenario.old_server.seats_in_use() == 1


def test_a_lease_on_its_trial_does_not_keep_a_checkout_from_the_renamed_server(scenario):
    sell(scenario, scenario.old_server, Feature("G", seats=2))
    client = scenario.make_client_with_trial()
    scenario.checkout(client)
    scenario.admin.rename_server()
    assert scenario.simulation.track_lease(client.checkout("G")).valid


def test_a_lease_on_its_trial_does_not_keep_a_return_from_the_renamed_server(scenario):
    sell(scenario, scenario.old_server, Feature("G", seats=2))
    client = scenario.make_client_with_trial()
    scenario.checkout(client)
    lease = scenario.simulation.track_lease(client.checkout("G"))
    scenario.admin.rename_server()
    lease.checkin()
    assert not scenario.admin.checkouts_by_pid(scenario.old_server)


def test_the_function_checkout_may_leave_tls_but_takes_no_lease_along(scenario, monkeypatch):
    """A file of higher rank appears, which only a look at all places finds."""
    monkeypatch.setattr(
        "palclient.environment.find_application_directory", lambda: str(scenario.directory)
    )
    keys, names = scenario.admin.client_options["publisher_keys"], ("first.ini", "site.ini")
    scenario.admin.secure_server()
    lease = scenario.simulation.track_lease(
        palclient.checkout("F", ini_names=names, publisher_keys=keys)
    )
    scenario.old_server.has_tls = False
    (scenario.directory / "first.ini").write_text(
        scenario.admin.ini_path.read_text().replace("TLS=yes", "")
    )
    other = scenario.simulation.track_lease(
        palclient.checkout("F", ini_names=names, publisher_keys=keys)
    )
    scenario.simulation.advance(2 * TTL_S)
    assert other.valid is True
    assert lease.valid is False


@pytest.mark.parametrize("change", ["move", "rename"])
def test_leases_that_share_a_session_each_follow_their_own_file(scenario, change):
    keys, other_ini = (
        scenario.admin.client_options["publisher_keys"],
        scenario.directory / "other.ini",
    )
    other_ini.write_text(scenario.admin.ini_path.read_text())
    staying = scenario.simulation.track_lease(
        palclient.checkout("F", ini=other_ini, publisher_keys=keys)
    )
    following = scenario.simulation.track_lease(
        palclient.checkout("F", **scenario.admin.client_options)
    )
    assert staying._session is following._session
    scenario.admin.redirect_to_new_server(
        TWO_SEATS
    ) if change == "move" else scenario.admin.rename_server()
    scenario.old_server.is_down = change == "move"
    scenario.simulation.advance(2 * TTL_S)
    assert staying.valid is False
    assert following.valid is True
    assert scenario.admin.server.seats_in_use() == 1


def test_idle_sessions_are_retired_and_one_with_a_lease_is_not(scenario):
    lease, first = scenario.checkout(), scenario.client._provider.open()
    for _ in range(MAX_IDLE_SESSIONS + 3):
        scenario.old_server.is_down = scenario.admin.server.is_down = True
        scenario.admin.redirect_to_new_server(ONE_SEAT)
        scenario.checkout().checkin()
        scenario.old_server.is_down = False
    # Not idle at the last look: the session of the lease, the one that was asked, and the new one.
    assert len(first.pool.sessions) == MAX_IDLE_SESSIONS + 3
    assert first in first.pool.sessions
    assert scenario.stays_valid_over_time(lease) is True


def test_a_checkout_that_began_on_a_session_that_is_retired_meanwhile_is_closed_with_it(scenario):
    own, flow = scenario.client._begin_checkout(
        scenario.client._open(None),
        palclient.Lease,
        None,
        feature="F",
        version="0",
        count=1,
        timeout=5,
    )
    own.retire()
    scenario.simulation.track_lease(scenario.simulation.run_flow(flow, own.transport))
    scenario.client.close()
    assert scenario.old_server.seats_in_use() == 0


@pytest.mark.parametrize("is_fixed", [True, False])
@pytest.mark.parametrize("call", ["lease", "checkout", "usage"])
def test_one_server_under_a_name_of_the_former_three_is_followed(scenario, call, is_fixed):
    """No file changes, and one node is not enough to replace the cluster id."""
    scenario.admin.rename_server()
    names, text = scenario.admin.hostnames, scenario.admin.ini_path.read_text()
    keys = scenario.admin.client_options["publisher_keys"]
    client = (
        Client(text.split("=")[1].strip(), publisher_keys=keys) if is_fixed else scenario.client
    )
    lease = scenario.checkout(client)
    lease.checkin() if call != "lease" else None
    new, scenario.old_server.is_down = scenario.admin.redirect_to_new_server(TWO_SEATS), True
    scenario.simulation.servers_by_host[names[1]] = new
    scenario.admin.write_ini(text)
    if call == "lease":
        assert scenario.stays_valid_over_time(lease)
    else:
        scenario.checkout(client, timeout=2) if call == "checkout" else client.usage(timeout=2)
    assert new.seats_in_use() == (call != "usage")


def test_a_master_of_another_cluster_is_ignored_while_the_own_one_answers(scenario):
    scenario.admin.rename_server()
    names, text, lease = (
        scenario.admin.hostnames,
        scenario.admin.ini_path.read_text(),
        scenario.checkout(),
    )
    new = scenario.admin.redirect_to_new_server(TWO_SEATS)
    scenario.admin.write_ini(text)
    scenario.simulation.servers_by_host[names[1]] = new
    del scenario.simulation.servers_by_host[names[2]]
    scenario.client.status()
    scenario.old_server.checkout("theirs", for_s=3600)
    with pytest.raises(SeatsTaken):
        scenario.checkout()
    assert scenario.stays_valid_over_time(lease) is True
    assert new.seats_in_use() == 0
    assert lease._session.route is scenario.client._provider.config_loader.configured_route


def test_a_checkout_does_not_follow_the_file_of_another_that_shares_its_session(scenario):
    keys, other_ini = (
        scenario.admin.client_options["publisher_keys"],
        scenario.directory / "other.ini",
    )
    other_ini.write_text(scenario.admin.ini_path.read_text())
    scenario.old_server.is_down = True
    own = palclient.client.client.default_client(**scenario.admin.client_options)
    first, flow = own._begin_checkout(
        own._open(None), palclient.Lease, None, feature="F", version="0", count=1, timeout=9
    )
    scenario.simulation.add_task(
        scenario.simulation.current_process,
        flow,
        first.transport,
        lambda lease, _: scenario.simulation.track_lease(lease),
    )
    scenario.call_later(1, lambda: scenario.admin.redirect_to_new_server(TWO_SEATS))
    with pytest.raises(TriadUnavailable):
        scenario.simulation.track_lease(palclient.checkout("F", ini=other_ini, publisher_keys=keys))
    assert scenario.admin.server.seats_in_use() == 1


@pytest.mark.parametrize("end", ["none", "saved", "changed and back"])
def test_typed_servers_count_until_they_are_saved_or_the_file_changes(scenario, monkeypatch, end):
    lease, text = scenario.checkout(), scenario.admin.ini_path.read_text()
    stamp = scenario.admin.ini_path.stat().st_mtime

    def restore():
        scenario.admin.write_ini(text)
        os.utime(scenario.admin.ini_path, (0, stamp))

    new = scenario.admin.redirect_to_new_server(ONE_SEAT)
    restore()
    typed = ServerOverride(
        servername=palclient.parse_servername(f"27000@{scenario.admin.hostnames[0]}")
    )
    own, flow = lease._begin_refresh(1, 0, typed)
    scenario.simulation.run_flow(flow, own.transport)
    new.is_down = True
    if end == "saved":
        monkeypatch.setattr(
            "palclient.client.connection.fingerprints.saved_files",
            ["a file that was deleted again"],
        )
    elif end == "changed and back":
        scenario.admin.write_ini()
        scenario.simulation.advance(TTL_S / 2)
        restore()
    scenario.simulation.advance(2 * TTL_S)
    assert lease.valid == (end != "none")
    assert scenario.old_server.seats_in_use() == (end != "none")


def test_a_lost_lease_keeps_no_seat_of_a_lost_feature_where_one_name_of_three_answers(scenario):
    scenario.admin.rename_server()
    lease = scenario.checkout()
    for name in scenario.admin.hostnames[1:]:
        del scenario.simulation.servers_by_host[name]
    sell(scenario, scenario.old_server, Feature("G", seats=1))
    scenario.simulation.advance(3 * TTL_S)
    assert lease.valid is False
    assert sum(scenario.admin.checkouts_by_pid(scenario.old_server).values()) == 0


def test_a_call_without_the_time_to_follow_says_so(scenario):
    scenario.checkout().checkin()
    scenario.admin.redirect_to_new_server(ONE_SEAT).checkout("theirs", for_s=3600)
    scenario.old_server.is_down = True
    with pytest.raises(SeatsTaken):
        scenario.checkout()
    scenario.simulation.advance(10)
    with pytest.raises(TriadUnavailable, match="before the client could switch"):
        scenario.checkout(timeout=0.003)


def test_new_servers_that_fall_silent_are_not_asked_once_for_each_feature(scenario, monkeypatch):
    sell(scenario, scenario.old_server, *(Feature(name, seats=1) for name in "ABC"))
    for name in "ABC":
        scenario.simulation.track_lease(scenario.client.checkout(name))
    sell(
        scenario,
        scenario.admin.redirect_to_new_server(ONE_SEAT),
        *(Feature(name, seats=1) for name in "ABC"),
    )
    drop_checkout_responses(monkeypatch, scenario.admin.hostnames[0])
    scenario.old_server.is_down = True
    scenario.simulation.advance(TTL_S * 0.8)
    assert sum(scenario.admin.checkouts_by_pid(scenario.admin.server).values()) == 1


def test_seat_revives_the_lost_seat_by_the_file_of_its_caller(scenario):
    def use(ini):
        lease = scenario.simulation.track_lease(
            palclient.seat("F", **scenario.admin.client_options | {"ini": ini})
        )
        scenario.simulation.track_lease(lease._shared.lease)
        return lease

    (other_ini := scenario.directory / "other.ini").write_text(scenario.admin.ini_path.read_text())
    first = use(other_ini)
    assert use(scenario.admin.ini_path).id == first.id
    new, scenario.old_server.is_down = scenario.admin.redirect_to_new_server(TWO_SEATS), True
    scenario.simulation.advance(2 * TTL_S)
    assert use(scenario.admin.ini_path).id == first.id
    assert first.valid is True
    assert new.seats_in_use() == 1


def test_a_call_with_a_short_timeout_follows(scenario):
    scenario.checkout().checkin()
    new, scenario.old_server.is_down = scenario.admin.redirect_to_new_server(ONE_SEAT), True
    assert scenario.checkout(timeout=0.1).valid is True
    assert new.seats_in_use() == 1


def test_a_lost_lease_tells_why_its_own_servers_do_not_serve(scenario):
    scenario.admin.secure_server()
    lease, scenario.old_server.has_tls = scenario.checkout(), False
    scenario.simulation.advance(2 * TTL_S)
    with pytest.raises(LeaseLost, match=f"(?s)held: no master answered.*{SERVERNAME}: no TLS"):
        lease.ensure_held()


def test_the_time_for_a_slow_file_counts_towards_the_timeout(scenario, monkeypatch):
    scenario.checkout().checkin()
    scenario.old_server.checkout("theirs", for_s=3600)
    scenario.checkout()
    scenario.admin.redirect_to_new_server(ONE_SEAT).is_down = True
    monkeypatch.setattr(config_loader, "start_thread", lambda read, _: scenario.call_later(3, read))
    began = scenario.simulation.now
    with pytest.raises(PalError):
        scenario.checkout(timeout=4)
    assert scenario.simulation.now - began == pytest.approx(4, abs=0.1)


def test_a_lost_lease_waits_for_a_seat_of_the_server_that_has_replaced_its_triad(scenario, caplog):
    scenario.admin.rename_server()
    names, text, lease = (
        scenario.admin.hostnames,
        scenario.admin.ini_path.read_text(),
        scenario.checkout(),
    )
    new, scenario.old_server.is_down = scenario.admin.redirect_to_new_server(ONE_SEAT), True
    theirs = scenario.checkout(Client(**scenario.admin.client_options))
    scenario.simulation.servers_by_host[names[1]] = new
    scenario.admin.write_ini(text)
    scenario.simulation.advance(2 * TTL_S)
    cause = f"A different server now responds .*{names[1]}.* failed: .*seat"
    with pytest.raises(LeaseLost, match=cause):
        lease.ensure_held()
    assert sum(bool(re.match(cause, each)) for each in caplog.messages) == 1
    theirs.checkin()
    scenario.simulation.advance(30)
    assert lease.valid is True
    assert new.seats_in_use() == 1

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
from tests.support.simulated.clients import SERVERNAME, TTL_S, Exchange
from tests.support.simulated.migration import Administrator, own_default_clients  # noqa: F401 - a fixture
from tests.support.simulated.redirects import (
    IDLE_S,
    ONE,
    TWO,
    day,  # noqa: F401 - a fixture
    lose_grants,
)

pytestmark = pytest.mark.usefixtures("own_default_clients")


def test_a_lease_that_is_renewed_stays_and_reads_no_file(day, monkeypatch):
    lease, new = day.checkout(), day.admin.move(TWO)
    monkeypatch.setattr(config_loader, "find_servername", None)
    monkeypatch.setattr(config_loader, "fingerprint_files", None)
    monkeypatch.setattr(config_loader, "start_thread", None)
    assert day.stays_valid(lease)
    assert day.old.seats_in_use() == 1
    assert new.seats_in_use() == 0
    assert str(day.client.config.servername) == SERVERNAME


@pytest.mark.parametrize("redirect_after_s", [0, 50])
def test_a_lease_goes_on_at_other_servers(day, redirect_after_s):
    lease = day.checkout()
    first_id, day.old.is_off = lease.id, True
    day.office.wait(redirect_after_s)
    new = day.admin.move(ONE)
    assert day.stays_valid(lease)
    [moved] = day.heard(Reacquired)
    assert moved.lease_id == first_id
    assert moved.same_seat is False
    assert lease.id == first_id
    assert new.seats_in_use() == 1
    assert day.client.config.servername.endpoints[0].host == day.admin.names[0]
    lease.checkin()
    assert new.seats_in_use() == 0


def test_the_old_seat_is_returned_when_its_server_answers_again(day):
    lease, new = day.checkout(), day.admin.move(ONE)
    day.old.is_off = True
    day.office.wait(TTL_S / 2)
    day.old.is_off = False
    day.office.wait(3)
    assert lease.valid is True
    assert day.old.seats_in_use() == 0
    assert new.seats_in_use() == 1


@pytest.mark.parametrize("change", ["rename", "secure"])
@pytest.mark.parametrize("reacquire", ["auto", "never"])
def test_a_lease_keeps_its_seat_at_the_same_servers(day, change, reacquire):
    lease = day.checkout(reacquire=reacquire)
    grant = lease.grant
    getattr(day.admin, change)()
    assert day.stays_valid(lease)
    assert lease.grant == grant
    assert day.old.seats_in_use() == 1
    assert day.heard(Reacquired) == []
    assert len(day.heard(palclient.Recovered)) == 1


def test_with_reacquire_never_a_lease_goes_to_no_other_servers(day):
    lease, new = day.checkout(reacquire="never"), day.admin.move(ONE)
    day.old.is_off = True
    assert day.stays_valid(lease) is False
    assert new.seats_in_use() == 0


def test_the_old_servers_stay_in_use_until_the_new_ones_give_a_seat(day):
    lease, new = day.checkout(day.with_trial()), day.admin.move(ONE)
    new.checkout("theirs", for_s=3600)
    day.old.is_off = True
    day.office.wait(2 * TTL_S)
    with pytest.raises(LeaseLost) as caught:
        lease.ensure_held()
    assert caught.value.cause == "seats-taken"
    assert lease.is_trial is False
    day.old.is_off = False
    day.office.wait(10)
    assert lease.valid is True
    assert day.old.seats_in_use() == 1
    day.old.is_off = True
    day.office.wait(2 * TTL_S)
    new.checkin("theirs")
    day.office.wait(5)
    assert lease.valid is True
    assert lease.is_local is False
    assert new.seats_in_use() == 1


def test_a_lost_answer_of_the_new_servers_costs_no_second_seat(day, monkeypatch):
    lease, new = day.checkout(), day.admin.move(TWO)
    day.old.is_off, answer, lost = True, Exchange.answer, []

    def lose_grants(exchange, at, reply):
        if exchange.pending.request.method == "PUT" and (not lost or at < lost[0] + 8):
            lost.append(at)
        else:
            answer(exchange, at, reply)

    monkeypatch.setattr(Exchange, "answer", lose_grants)
    day.office.check = lambda: new.seats_in_use() <= 1 or pytest.fail("a second seat")
    assert day.stays_valid(lease)
    assert len(lost) > 1
    assert new.seats_in_use() == 1


def test_a_lease_never_leaves_tls_by_itself(day):
    day.admin.secure()
    lease, new = day.checkout(), day.admin.move(TWO, has_tls=False)
    day.old.is_off = True
    assert day.stays_valid(lease) is False
    assert new.seats_in_use() == 0
    with pytest.raises(TriadUnavailable, match="disable TLS"):
        day.checkout()
    lease.refresh()
    assert lease.valid is True
    assert new.seats_in_use() == 1
    assert day.client.usage()[0].in_use == 1


def test_the_argument_servers_is_never_left(day):
    keys = day.admin.arguments["publisher_keys"]
    fixed = day.office.keep(palclient.checkout("F", servers=SERVERNAME, publisher_keys=keys))
    following = day.office.keep(palclient.checkout("F", **day.admin.arguments))
    day.admin.rename()
    day.office.wait(2 * TTL_S)
    assert fixed.valid is False
    assert following.valid is True


def test_the_variables_and_the_folder_are_those_of_the_first_read(day, monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PALCLIENT_INI", "site.ini")
    lease = day.checkout(Client(publisher_keys=day.admin.arguments["publisher_keys"]))
    monkeypatch.chdir(tmp_path / "state")
    monkeypatch.setenv("PALCLIENT_SERVERNAME", "1@elsewhere.invalid")
    day.admin.rename()
    assert day.stays_valid(lease)


@pytest.mark.parametrize("text", [None, "", "[License]\nSERVERNAME=a;b;c\n"])
def test_a_file_that_is_gone_or_invalid_changes_nothing(day, text, caplog):
    lease = day.office.keep(palclient.seat("F", **day.admin.arguments))
    day.office.keep(lease._shared.lease)
    day.admin.ini.unlink() if text is None else day.admin.write(text)
    day.old.is_off = True
    day.office.wait(TTL_S * 0.75)
    assert day.office.keep(palclient.seat("F", **day.admin.arguments)).id == lease.id
    day.old.is_off = False
    assert day.stays_valid(lease)
    warnings = [each.getMessage() for each in caplog.records if each.levelno == logging.WARNING]
    assert ["Keeping the previous settings" in each for each in warnings] == [True]


def test_an_unexpected_failure_of_a_read_is_logged_once(day, monkeypatch, caplog):
    lease = day.checkout()
    monkeypatch.setattr(config_loader, "find_servername", lambda **_: 1 / 0)
    day.old.is_off = True
    day.office.wait(TTL_S * 0.75)
    day.old.is_off = False
    assert day.stays_valid(lease)
    warnings = [each.getMessage() for each in caplog.records if each.levelno == logging.WARNING]
    assert ["ZeroDivisionError" in each for each in warnings] == [True]


@pytest.mark.parametrize("is_deleted", [True, False])
@pytest.mark.parametrize("gone_s", [0, 6, 11])
def test_a_file_of_lower_rank_counts_ten_seconds_after_the_file_in_force_has_gone(
    day, monkeypatch, gone_s, is_deleted
):
    """The time counts from the change, although the client learns of it only when a call fails."""
    monkeypatch.setattr("palclient.environment.find_application_directory", lambda: str(day.folder))
    keys, first = day.admin.arguments["publisher_keys"], day.folder / "first.ini"
    first.write_text(day.admin.ini.read_text())
    client = Client(ini_names=("first.ini", "site.ini"), publisher_keys=keys)
    client.usage()
    new, day.old.is_off = day.admin.move(ONE), True
    day.office.wait(100)
    first.unlink() if is_deleted else first.write_text("")
    gone_at, changed = day.office.now, (0, day.office.wall_s)
    day.office.wait(gone_s)
    os.utime(day.folder if is_deleted else first, changed)
    day.checkout(client, timeout=20)
    assert new.seats_in_use() == 1
    assert 0 <= day.office.now - gone_at - max(10, gone_s) < 1.5


def test_running_client_keeps_servers_when_servername_is_emptied(day, monkeypatch):
    monkeypatch.setattr("palclient.environment.find_application_directory", lambda: str(day.folder))
    first_ini = day.folder / "first.ini"
    first_ini.write_text(day.admin.ini.read_text())
    keys = day.admin.arguments["publisher_keys"]
    client = Client(ini_names=("first.ini", "site.ini"), publisher_keys=keys)
    lease = day.checkout(client)
    site_servers = day.admin.move(ONE)
    first_ini.write_text("[License]\nSERVERNAME=\n")
    day.old.is_off = True
    day.office.wait(100)
    assert site_servers.seats_in_use() == 0
    day.old.is_off = False
    day.office.wait(100)
    assert lease.valid
    assert str(client.config.servername) == SERVERNAME


def test_top_level_checkout_past_emptied_servername_does_not_move_older_lease(day, monkeypatch):
    monkeypatch.setattr("palclient.environment.find_application_directory", lambda: str(day.folder))
    first_ini = day.folder / "first.ini"
    first_ini.write_text(day.admin.ini.read_text())
    keys = day.admin.arguments["publisher_keys"]
    arguments = {"ini_names": ("first.ini", "site.ini"), "publisher_keys": keys}
    older_lease = day.checkout(palclient, **arguments)
    site_servers = day.admin.move(TWO)
    first_ini.write_text("[License]\nSERVERNAME=\n")
    with day.checkout(palclient, **arguments):
        assert site_servers.seats_in_use() == 1
    day.old.is_off = True
    day.office.wait(100)
    assert site_servers.seats_in_use() == 0
    # A real redirect still moves it.
    first_ini.write_text(day.admin.ini.read_text())
    day.office.wait(100)
    assert older_lease.valid
    assert site_servers.seats_in_use() == 1


@pytest.mark.parametrize("gone_s", [0, 9, 11])
def test_the_settings_of_the_site_count_for_ten_seconds_after_its_file_has_gone(
    day, monkeypatch, gone_s
):
    """The user's file has the new access key, but that of the site goes first."""
    (site := day.folder / "site").mkdir()
    places = ((SITE_DIRECTORY, str(site)),)
    monkeypatch.setattr("palclient.environment.list_config_directories", lambda _: places)
    day.admin.secure(has_tls=False)
    site_ini = Path(shutil.copy(day.admin.ini, site / "palclient.ini"))
    day.admin.write(day.admin.ini.read_text() + "LICENSE_SITE_SETTINGS=yes\n")
    day.client.usage()
    day.admin.secure(has_tls=False)
    day.admin.write(day.admin.ini.read_text() + "LICENSE_SITE_SETTINGS=yes\n")
    site_ini.unlink()
    os.utime(site, (0, day.office.wall_s))
    day.office.wait(gone_s)
    if gone_s < 10:
        with pytest.raises(PalError, match=r"palclient\.ini is missing"):
            day.checkout()
    else:
        assert day.checkout().valid


def test_a_file_that_hangs_delays_no_renewal_and_takes_one_thread(day, monkeypatch):
    lease, threads = day.checkout(), []
    monkeypatch.setattr(config_loader, "start_thread", lambda *what: threads.append(what))
    day.old.is_off = True
    day.office.wait(TTL_S * 0.75)
    day.old.is_off = False
    assert day.stays_valid(lease) is True
    assert len(threads) == 1


@pytest.mark.parametrize("timeout", [0, 10])
@pytest.mark.parametrize("change", ["move", "rename", "secure", "key"])
def test_a_checkout_follows_within_the_call(day, change, timeout):
    day.checkout().checkin()
    if change == "move":
        day.admin.move(ONE)
        day.old.is_off = True
    else:
        day.admin.rename() if change == "rename" else day.admin.secure(has_tls=change == "secure")
    began, lease = day.office.now, day.checkout(timeout=timeout)
    assert day.office.now - began < 1
    assert day.admin.site.seats_in_use() == 1
    assert day.heard(palclient.Acquired)[-1].lease_id == lease.id
    assert day.stays_valid(lease)


def test_a_checkout_ends_at_its_timeout_and_names_the_new_servers(day):
    day.checkout().checkin()
    day.admin.move(ONE).is_off = day.old.is_off = True
    began = day.office.now
    with pytest.raises(TriadUnavailable, match=f"now points to 27000@{day.admin.names[0]}"):
        day.checkout(timeout=4)
    assert day.office.now - began == pytest.approx(4, abs=0.1)


def test_an_access_key_goes_only_to_the_servers_of_its_file(day):
    day.admin.secure(has_tls=False)
    lease, key = day.checkout(), day.admin.key
    new, day.old.is_off = day.admin.move(TWO), True
    day.admin.secure(has_tls=False, key=key)
    day.admin.write(f"[License]\nSERVERNAME=27000@{day.admin.names[0]}\n")
    assert day.stays_valid(lease) is False
    assert new.seats_in_use() == 0


@pytest.mark.parametrize("is_redirected", [True, False])
def test_a_place_in_the_queue_follows(day, is_redirected):
    day.old.checkout("theirs", count=2, for_s=3600)
    day.later(5, lambda: setattr(day.old, "is_off", True))
    if is_redirected:
        day.later(9, lambda: day.admin.move(ONE))
        assert day.checkout(wait=None).valid is True
        assert day.admin.site.seats_in_use() == 1
    else:
        with pytest.raises(TriadUnavailable, match="stopped responding"):
            day.checkout(wait=None)
    assert day.heard(Waiting)


def test_an_idle_seat_is_claimed_with_tls_and_a_key(day):
    lease = day.checkout()
    lease.touch()
    day.office.wait(IDLE_S + 5)
    day.admin.secure()
    lease.touch()
    day.office.wait(6)
    assert lease.valid is True
    assert day.old.seats_in_use() == 1


def test_an_idle_user_waits_in_the_queue_of_the_new_servers(day):
    lease = day.checkout()
    lease.touch()
    day.office.wait(IDLE_S + 5)
    new, day.old.is_off = day.admin.move(ONE), True
    new.checkout("theirs", for_s=3600)
    with lease.busy():
        day.office.wait(TTL_S)
        new.checkin("theirs")
        assert new.checkout("others") == "seats-taken"
        assert bool(day.heard(Waiting)) is True
        day.office.wait(6)
        assert lease.valid


def test_a_key_that_refresh_takes_from_a_variable_stays(day, monkeypatch):
    lease = day.checkout()
    day.admin.secure(has_tls=False)
    monkeypatch.setenv("PALCLIENT_ACCESS_KEY", day.admin.key)
    day.admin.key = ""
    day.admin.write()
    lease.refresh()
    lease.touch()
    day.office.wait(IDLE_S + 5)
    lease.touch()
    day.office.wait(1)
    assert lease.valid


def test_refresh_after_tls_takes_no_second_seat(day):
    lease = day.checkout()
    grant = lease.grant
    day.admin.secure()
    lease.refresh()
    assert lease.grant == grant
    assert day.old.seats_in_use() == 1
    assert day.stays_valid(lease)


@pytest.mark.parametrize("refreshes", [True, False])
@pytest.mark.parametrize("then", ["extend", "return", "end"])
def test_a_loan_follows_to_the_same_servers(day, then, refreshes):
    lease = day.checkout()
    until = lease.borrow(for_s=300).until
    day.admin.secure()
    if refreshes:
        lease.refresh()
    if then == "extend":
        assert lease.borrow(for_s=3000).until > until
    elif then == "return":
        lease.return_borrowed()
    assert day.stays_valid(lease, 400)
    assert lease.is_borrowed == (then == "extend")
    assert day.old.seats_in_use() == 1


def test_a_loan_stays_with_its_servers_and_ends_in_a_seat_of_the_new_ones(day):
    lease = day.checkout()
    lease.borrow(for_s=300)
    new, day.old.is_off = day.admin.move(ONE), True
    with pytest.raises(TriadUnavailable, match="granted by the previous servers"):
        lease.borrow(for_s=3000)
    assert lease.is_borrowed is True
    assert new.seats_in_use() == 0
    assert day.stays_valid(lease, 400)
    assert lease.is_borrowed is False
    assert new.seats_in_use() == 1


@pytest.mark.parametrize("by_lease", [True, False])
def test_a_seat_is_borrowed_from_the_new_servers(day, by_lease):
    lease = day.checkout()
    new, day.old.is_off = day.admin.move(ONE), True
    lease.borrow(for_s=3000) if by_lease else day.client.borrow("F", for_s=3000)
    assert lease.is_borrowed is True
    assert new.seats_in_use() == 1
    assert len(day.client.borrowed()) == 1


def test_a_return_reaches_the_same_servers(day):
    lease = day.checkout()
    day.admin.secure()
    lease.checkin()
    assert day.old.seats_in_use() == 0


@pytest.mark.parametrize("is_lost", [False, True])
def test_seat_joins_the_seat_of_the_process_after_a_redirect(day, is_lost):
    def use():
        lease = day.office.keep(palclient.seat("F", **day.admin.arguments))
        day.office.keep(lease._shared.lease)
        return lease

    first, day.old.is_off = use(), is_lost
    day.office.wait(2 * TTL_S)
    new = day.admin.move(TWO)
    assert use().id == first.id
    assert new.seats_in_use() == int(is_lost)
    day.old.is_off = True
    assert day.stays_valid(first)
    assert use().id == first.id
    assert new.seats_in_use() == 1


def test_each_change_of_a_loan_is_one_event(day):
    lease = day.checkout()
    lease.borrow(for_s=300)
    lease.borrow(for_s=600)
    lease.return_borrowed()
    lease.borrow(for_s=300)
    day.office.wait(400)
    ends = [bool(each.grant.borrowed_until) for each in day.heard(Reacquired)]
    assert ends == [True, True, False, True, False]


@pytest.mark.parametrize("is_claim_first", [True, False])
def test_refresh_of_an_idle_lease_is_one_event(day, is_claim_first):
    lease = day.checkout()
    lease.touch()
    day.office.wait(IDLE_S + 5)
    if is_claim_first:
        lease.touch()
        day.office.wait(0.001)
    lease.refresh()
    day.office.wait(1)
    assert len(day.heard(Reacquired)) == 1


def test_a_trial_goes_on_until_the_order_of_the_site_starts(day):
    starts = datetime.fromtimestamp(day.office.wall_s, UTC).date() + timedelta(days=10)
    day.admin.move({"seats": 1, "starts": starts})
    with pytest.raises(CheckoutDenied, match="-31"):
        day.checkout()
    assert day.checkout(day.with_trial()).is_trial


def test_a_full_pool_at_the_new_servers_is_the_answer_of_a_checkout(day):
    day.checkout().checkin()
    day.admin.move(ONE).checkout("theirs")
    day.old.is_off = True
    with pytest.raises(PalError) as caught:
        day.checkout(day.client)
    assert isinstance(caught.value, SeatsTaken)
    assert str(day.client.config.servername) == SERVERNAME


@pytest.mark.parametrize("change", ["move", "secure", "move and fail"])
def test_an_idle_user_gets_the_trial_only_if_the_new_servers_are_silent_too(day, change):
    lease = day.checkout(day.with_trial())
    lease.touch()
    day.office.wait(IDLE_S + 5)
    if change == "secure":
        day.admin.secure()
    else:
        day.admin.move(ONE).is_off, day.old.is_off = change == "move and fail", True
    lease.touch()
    day.office.wait(30)
    is_trial = [each.grant.is_trial for each in day.heard(Reacquired)]
    assert lease.valid is True
    assert is_trial == [change == "move and fail"]


def test_refresh_does_not_wait_behind_its_own_lease_at_the_new_servers(day):
    lease = day.checkout()
    lease.touch()
    day.office.wait(IDLE_S + 5)
    new, day.old.is_off = day.admin.move(ONE), True
    new.checkout("theirs", for_s=3600)
    with lease.busy():
        day.office.wait(20)
        day.later(10, lambda: new.checkin("theirs"))
        began = day.office.now
        lease.refresh(wait=300)
    assert lease.valid is True
    assert day.office.now - began < 30
    lease.checkin()
    day.office.wait(1)
    assert new.seats_in_use() == 0


def test_refresh_is_not_denied_the_seat_that_its_lease_has_just_taken(day, monkeypatch):
    lease, day.old.is_off, ask = day.checkout(), True, LicenseSourceSelector.send_checkout
    day.office.wait(TTL_S / 2)
    day.admin.move(ONE)

    def ask_late(*arguments, **keywords):
        yield FlowStep(wake_at=day.office.now + 5)
        return (yield from ask(*arguments, **keywords))

    monkeypatch.setattr(LicenseSourceSelector, "send_checkout", ask_late)
    lease.refresh()
    assert lease.valid is True
    assert len(day.heard(Reacquired)) == 1


@pytest.mark.filterwarnings("ignore::ResourceWarning")
def test_a_lease_that_is_dropped_during_its_move_is_returned(day, monkeypatch):
    returned, leases, answer = day.checkout(), [day.client.checkout("F")], Exchange.answer
    day.old.is_off = True
    day.office.wait(TTL_S / 2)
    # While this return gets no answer, the former table does not look at dropped leases.
    returned.checkin(wait=False)
    new = day.admin.move(ONE)
    monkeypatch.setattr(Exchange, "answer", lambda *what: (leases.clear(), answer(*what)))
    day.office.wait(10)
    assert leases == []
    assert new.seats_in_use() == 0


def test_a_trial_never_leaves_tls_by_itself(day):
    day.admin.secure()
    day.old.is_off = True
    lease, new = day.checkout(day.with_trial()), day.admin.move(ONE, has_tls=False)
    day.office.wait(3 * TTL_S)
    assert lease.is_trial is True
    assert new.seats_in_use() == 0


def test_a_lease_is_not_left_to_a_server_that_is_not_licensed_for_it(day):
    lease, other = day.checkout(), day.admin.move(ONE)
    day.old.is_off = True
    # A server of the same publisher, for another feature, which has the same cluster id.
    other.stop()
    server_key = PublisherKey.load(other.settings.server_key).public
    servers = [Server(name="127.0.0.1", hostid="ANY", port=27000, key=server_key)]
    sold = {"vendor": other.vendor, "servers": servers, "features": [Feature("G", seats=1)]}
    other.license.write_text(issue_license(day.office.key, **sold))
    day.old.stop()
    shutil.copytree(day.folder / "state", other.license.parent / "state", dirs_exist_ok=True)
    day.old.start()
    other.start()
    day.office.wait(TTL_S * 0.6)
    day.old.is_off = False
    assert day.stays_valid(lease) is True
    assert str(day.client.config.servername) == SERVERNAME


def test_a_late_grant_does_not_return_the_seat_of_a_lease_in_another_table(day):
    lease = day.checkout()
    record, former = lease._record, lease._session
    other = session.ClusterSession(former.pool, former.route)
    record.context.move_to_session(record, other)
    late = SimpleNamespace(now=day.office.now, sent_at=day.office.now)
    former.leases.on_claim_granted(record, late, SimpleNamespace(grant=lease.grant))
    assert day.stays_valid(lease) is True
    assert day.old.seats_in_use() == 1


@pytest.mark.parametrize("is_full", [True, False])
def test_a_checkout_that_the_new_servers_deny_has_the_loan_of_the_former_ones(day, is_full):
    day.client.borrow("F", for_s=3000)
    starts = datetime.fromtimestamp(day.office.wall_s, UTC).date() + timedelta(days=10)
    new, day.old.is_off = day.admin.move(ONE if is_full else {**ONE, "starts": starts}), True
    new.checkout("theirs", for_s=3600)
    lease = day.checkout()
    assert lease.is_borrowed
    day.old.is_off = False
    lease.return_borrowed()
    assert lease.valid is True
    assert lease.is_borrowed is False
    assert day.old.seats_in_use() == 1


def sell(day, site, *features):
    """Restart a server with a license for other features."""
    server_key = PublisherKey.load(site.settings.server_key).public
    servers = [Server(name="127.0.0.1", hostid="ANY", port=27000, key=server_key)]
    sold = {"vendor": site.vendor, "servers": servers, "features": list(features)}
    site.stop()
    site.license.write_text(issue_license(day.office.key, **sold))
    site.start()


def list_warnings(caplog):
    return [each.getMessage() for each in caplog.records if each.levelno == logging.WARNING]


def test_after_a_second_redirect_the_first_target_is_left(day):
    lease = day.checkout()
    lease.touch()
    day.office.wait(IDLE_S + 5)
    first, day.old.is_off = day.admin.move(ONE), True
    first.checkout("theirs", for_s=3600)
    with lease.busy():
        day.office.wait(20)
        second = day.admin.move(ONE)
        day.office.wait(6)
        assert lease.valid is True
        assert second.seats_in_use() == 1
        # Its place in the queue of the first target would get this seat.
        first.checkin("theirs")
        assert first.seats_in_use() == 0


@pytest.mark.parametrize("end", ["old servers are back", "checkin", "close"])
def test_a_seat_of_the_new_servers_whose_answer_was_lost_is_returned(day, monkeypatch, end):
    lease, new = day.checkout(), day.admin.move(TWO)
    lost, day.old.is_off = lose_grants(monkeypatch, day.admin.names[0]), True
    day.office.wait(TTL_S / 2)
    assert bool(lost) is True
    assert new.seats_in_use() == 1
    if end == "close":
        monkeypatch.setattr(session.ClusterSession, "close_later", close_at_once(day))
        day.client.close()
    else:
        day.old.is_off = end == "checkin"
        lease.checkin(wait=False) if end == "checkin" else None
    day.office.wait(12)
    assert new.seats_in_use() == 0
    assert lease.valid == (end == "old servers are back")


def close_at_once(day):
    def close_later(own):
        day.office.add_task(day.office.running, own.close_flow(), own.transport, lambda *_: None)

    return close_later


@pytest.mark.parametrize("call", ["refresh", "borrow"])
def test_a_call_that_moves_a_lease_returns_a_seat_whose_answer_was_lost(day, monkeypatch, call):
    lease, new = day.checkout(), day.admin.move(TWO)
    lost, day.old.is_off = lose_grants(monkeypatch, day.admin.names[0]), call == "borrow"
    with pytest.raises(TriadUnavailable):
        lease.refresh(timeout=3) if call == "refresh" else lease.borrow(for_s=600, timeout=3)
    day.office.wait(1)
    assert bool(lost) is True
    assert new.seats_in_use() == 0
    assert lease.valid is True


def test_a_checkout_returns_a_lost_grant_also_if_its_repetition_is_refused(day, monkeypatch):
    lose_grants(monkeypatch, "127.0.0.1")
    day.later(0.5, lambda: day.admin.secure(has_tls=False))
    day.later(0.6, lambda: day.admin.write(day.admin.ini.read_text().replace("key-0", "key-1")))
    with pytest.raises(PalError):
        day.checkout(timeout=4)
    day.office.wait(1)
    assert day.old.seats_in_use() == 0


@pytest.mark.parametrize("is_same_server", [True, False])
def test_a_feature_that_the_new_servers_lack_costs_no_other_lease(day, is_same_server):
    sell(day, day.old, Feature("M", seats=1), Feature("F", seats=1))
    module = day.office.keep(day.client.checkout("M"))
    day.office.wait(5)
    program = day.checkout()
    if is_same_server:
        day.admin.rename()
        sell(day, day.old, Feature("F", seats=1))
    else:
        day.admin.move(ONE)
        day.old.is_off = True
    day.office.wait(2 * TTL_S)
    assert [each.lease_id for each in day.heard(palclient.Lost)] == [module.id]
    assert program.valid is True
    assert day.admin.site.seats_in_use() == 1
    assert [each.feature for each in day.client.usage()] == ["F"]
    with pytest.raises(LeaseLost) as caught:
        module.ensure_held()
    assert caught.value.cause == "feature-unknown"
    assert f"now points to 27000@{day.admin.names[0]}" in str(caught.value)


def test_a_renewal_that_is_refused_for_one_feature_delays_no_other(day):
    sell(day, day.old, Feature("M", seats=1), Feature("F", seats=1))
    day.office.keep(day.client.checkout("M"))
    day.office.wait(5)
    program = day.checkout()
    sell(day, day.old, Feature("F", seats=1))
    day.office.wait(TTL_S)
    assert program.id not in [each.lease_id for each in day.heard(palclient.Suspect)]
    assert program.valid is True
    assert str(program.master) == SERVERNAME


def test_usage_works_after_the_license_has_lost_the_only_feature_that_was_used(day):
    day.checkout().checkin()
    sell(day, day.old, Feature("G", seats=1))
    assert [each.feature for each in day.client.usage(timeout=0)] == ["G"]


@pytest.mark.parametrize("call", ["usage", "status"])
@pytest.mark.parametrize("change", ["move", "rename"])
@pytest.mark.parametrize("trouble", ["refused", "silent"])
def test_a_report_follows_within_its_timeout(day, monkeypatch, call, change, trouble):
    getattr(day.client, call)()
    if change == "move":
        day.admin.move(ONE)
        day.old.is_off = True
    else:
        day.admin.rename()
    if trouble == "silent":
        fail = Exchange.fail
        is_kept = {FailureKind.TIMED_OUT}.__contains__
        monkeypatch.setattr(
            Exchange, "fail", lambda *what, **how: is_kept(what[2]) and fail(*what, **how)
        )
    began, report = day.office.now, getattr(day.client, call)(timeout=2)
    assert report.master if call == "status" else report[0].feature == "F"
    assert day.office.now - began < 1
    assert day.client.config.servername.endpoints[0].host == day.admin.names[0]


def test_a_status_shows_the_new_servers_although_they_do_not_serve(day):
    day.client.status()
    day.admin.move(ONE).is_off = day.old.is_off = True
    [node], config = day.client.status().nodes, day.client.config
    assert node.endpoint.host == day.admin.names[0]
    assert str(config.servername) == SERVERNAME


def test_calls_that_succeed_read_no_file(day, monkeypatch):
    day.client.status()
    monkeypatch.setattr(config_loader, "start_thread", None)
    monkeypatch.setattr(config_loader, "fingerprint_files", None)
    lease = day.checkout()
    lease.borrow(for_s=600)
    lease.return_borrowed()
    assert day.client.usage()[0].in_use == 1
    assert bool(day.client.status().master) is True


@pytest.mark.parametrize("call", ["checkout", "borrow"])
def test_a_call_that_the_former_servers_deny_is_tried_at_the_new_ones(day, call):
    day.client.usage()
    day.old.checkout("theirs", count=2, for_s=3600)
    new = day.admin.move(ONE)
    day.checkout() if call == "checkout" else day.client.borrow("F", for_s=600)
    assert new.seats_in_use() == 1


def test_a_denial_of_the_former_servers_does_not_hide_that_the_new_ones_are_silent(day):
    """A new process would get the trial."""
    client = day.with_trial()
    client.usage()
    day.client.usage()
    day.old.checkout("theirs", count=2, for_s=3600)
    day.admin.move(ONE).is_off = True
    assert day.checkout(client, timeout=2).is_trial
    with pytest.raises(
        TriadUnavailable, match=rf"previous servers \({SERVERNAME}\) failed with: F: .*-4"
    ):
        day.checkout(timeout=2)


def test_new_servers_that_do_not_serve_are_named_once_in_the_log_and_in_each_error(day, caplog):
    day.admin.secure()
    lease, new = day.checkout(), day.admin.move(ONE)
    day.old.is_off, new.has_tls = True, False
    day.office.wait(2 * TTL_S)
    words = f"(?s)now points to 27000@{day.admin.names[0]}.*over TLS"
    with pytest.raises(LeaseLost, match=words):
        lease.ensure_held()
    with pytest.raises(TriadUnavailable, match=f"(?s)over TLS.*{day.admin.names[0]}: no TLS"):
        day.client.usage(timeout=1)
    assert len([each for each in list_warnings(caplog) if re.search(words, each)]) == 1


def test_a_full_pool_at_the_new_servers_is_logged_once(day, caplog):
    leases = [day.checkout(), day.checkout()]
    day.admin.move(ONE).checkout("theirs", for_s=3600)
    day.old.is_off = True
    day.office.wait(2 * TTL_S)
    assert len([each for each in list_warnings(caplog) if "now points to" in each]) == 1
    for lease in leases:
        with pytest.raises(LeaseLost, match=r"now points to .*\(-4\)"):
            lease.ensure_held()


def test_an_error_tells_of_a_file_that_has_become_invalid(day):
    day.client.usage()
    day.admin.write("[License]\nSERVERNAME=a;b;c\n")
    day.old.is_off = True
    with pytest.raises(TriadUnavailable, match=r"Keeping the previous settings.*semicolons"):
        day.client.usage(timeout=1)


@pytest.mark.parametrize("by", ["client", "lease", "its end"])
def test_a_loan_of_the_new_servers_is_returned_there(day, by):
    """Another program has borrowed the seat after the redirect."""
    day.client.usage()
    new = day.admin.move(ONE)
    Client(**day.admin.arguments).borrow("F", for_s=300)
    if by == "client":
        day.client.return_borrowed("F")
        assert new.seats_in_use() == 0
        return
    lease = day.checkout(offline="prefer")
    day.old.is_off = by == "its end"
    lease.return_borrowed() if by == "lease" else None
    assert day.stays_valid(lease, 400)
    assert lease.is_borrowed is False
    assert new.seats_in_use() == 1
    assert day.old.seats_in_use() == 0


def test_a_loan_is_not_returned_to_servers_that_have_not_lent_it(day):
    day.client.borrow("F", for_s=3000)
    day.admin.move(ONE)
    day.old.is_off = True
    with pytest.raises(TriadUnavailable, match="granted by the previous servers"):
        day.client.return_borrowed("F", timeout=3)


def test_servers_that_have_not_lent_a_seat_say_so_when_it_is_returned(day):
    day.client.borrow("F", for_s=3000)
    day.admin.move(ONE)
    with pytest.raises(palclient.ConfigError, match="borrowed from another triad"):
        Client(**day.admin.arguments).return_borrowed("F")


def test_a_lease_of_the_new_servers_does_not_extend_a_loan_of_the_former_ones(day):
    former = day.client.borrow("F", for_s=3000)
    new = day.admin.move(ONE)
    lease = day.checkout(Client(**day.admin.arguments))
    lease.borrow(for_s=6000)
    assert lease.is_borrowed is True
    assert new.seats_in_use() == 1
    assert former in day.client.borrowed()


def test_an_extension_waits_for_its_lender_although_other_servers_answer(day):
    lease = day.checkout()
    until = lease.borrow(for_s=300).until
    day.admin.move(ONE)
    day.old.is_off = True
    day.later(8, lambda: setattr(day.old, "is_off", False))
    assert lease.borrow(for_s=3000, timeout=20).until > until


def test_an_unanswered_extension_is_settled_after_a_new_access_key(day):
    lease, computer = day.checkout(), day.office.running.computer
    lease.borrow(for_s=300)
    computer.trouble, computer.trouble_until = "deaf", day.office.now + 1
    with pytest.raises(TriadUnavailable):
        lease.borrow(for_s=3000, timeout=0.5)
    former = day.admin.ini.read_text()
    day.admin.secure(has_tls=False)
    day.admin.write(former)
    day.office.wait(3)
    day.admin.write()
    day.office.wait(10)
    assert lease.expires_in() > 2900


def test_a_lost_lease_gets_the_trial_if_the_former_servers_are_full_and_the_new_ones_silent(day):
    lease = day.checkout(day.with_trial())
    day.office.wait(1)
    day.office.sleep(3 * TTL_S)
    assert day.old.checkout("theirs", count=2, for_s=3600) == 201
    day.admin.move(ONE).is_off = True
    day.office.wait(15)
    assert lease.valid is True
    assert lease.is_trial is True


def test_a_lease_of_the_function_checkout_does_not_leave_tls_to_borrow(day):
    day.admin.secure()
    lease = day.office.keep(palclient.checkout("F", **day.admin.arguments))
    new, day.old.is_off = day.admin.move(TWO, has_tls=False), True
    with pytest.raises(TriadUnavailable):
        lease.borrow(for_s=600, timeout=2)
    assert new.seats_in_use() == 0


def test_a_lease_with_a_short_ttl_follows_before_it_ends(day):
    lease, day.old.is_off = day.checkout(ttl=6), True
    day.office.wait(lease.expires_in() - 1.5)
    new = day.admin.move(ONE)
    assert day.stays_valid(lease, 3) is True
    assert new.seats_in_use() == 1


def test_each_idle_user_has_a_place_in_the_queue_of_the_new_servers(day):
    leases = [day.checkout(), day.checkout()]
    for lease in leases:
        lease.touch()
    day.office.wait(IDLE_S + 5)
    new, day.old.is_off = day.admin.move(ONE), True
    new.checkout("theirs", for_s=3600)
    for lease in leases:
        lease.touch()
    day.office.wait(15)
    assert {each.lease_id for each in day.heard(Waiting)} == {each.id for each in leases}


def test_a_lease_keeps_the_seat_of_its_loan_after_a_new_access_key(day, caplog):
    lease = day.checkout()
    lease.borrow(for_s=3000)
    day.admin.secure(has_tls=False)
    lease.return_borrowed()
    assert lease.state == palclient.LeaseState.HELD
    assert day.heard(palclient.Lost) == []
    assert not [each for each in list_warnings(caplog) if "lease is not valid" in each]


def test_an_unusable_key_in_the_file_leaves_the_former_key_in_force(day):
    day.admin.secure(has_tls=False)
    lease = day.checkout()
    lease.touch()
    day.office.wait(IDLE_S + 5)
    day.admin.key = "two words"
    day.admin.write()
    lease.touch()
    day.office.wait(1)
    assert lease.valid


@pytest.mark.parametrize("cause", ["no server", "no feature"])
def test_a_lease_on_its_trial_asks_for_a_seat_once_a_minute_whatever_the_cause(day, cause):
    day.admin.ini.unlink() if cause == "no server" else sell(day, day.old, Feature("G", seats=1))
    lease = day.checkout(day.with_trial())
    day.office.wait(100)
    assert lease.is_trial
    day.admin.write() if cause == "no server" else sell(day, day.old, Feature("F", seats=1))
    day.office.wait(61)
    assert lease.is_local is False
    assert day.old.seats_in_use() == 1


def test_a_lease_on_its_trial_does_not_keep_a_checkout_from_the_renamed_server(day):
    sell(day, day.old, Feature("G", seats=2))
    client = day.with_trial()
    day.checkout(client)
    day.admin.rename()
    assert day.office.keep(client.checkout("G")).valid


def test_a_lease_on_its_trial_does_not_keep_a_return_from_the_renamed_server(day):
    sell(day, day.old, Feature("G", seats=2))
    client = day.with_trial()
    day.checkout(client)
    lease = day.office.keep(client.checkout("G"))
    day.admin.rename()
    lease.checkin()
    assert not day.admin.count_seats(day.old)


def test_the_function_checkout_may_leave_tls_but_takes_no_lease_along(day, monkeypatch):
    """A file of higher rank appears, which only a look at all places finds."""
    monkeypatch.setattr("palclient.environment.find_application_directory", lambda: str(day.folder))
    keys, names = day.admin.arguments["publisher_keys"], ("first.ini", "site.ini")
    day.admin.secure()
    lease = day.office.keep(palclient.checkout("F", ini_names=names, publisher_keys=keys))
    day.old.has_tls = False
    (day.folder / "first.ini").write_text(day.admin.ini.read_text().replace("TLS=yes", ""))
    other = day.office.keep(palclient.checkout("F", ini_names=names, publisher_keys=keys))
    day.office.wait(2 * TTL_S)
    assert other.valid is True
    assert lease.valid is False


@pytest.mark.parametrize("change", ["move", "rename"])
def test_leases_that_share_a_session_each_follow_their_own_file(day, change):
    keys, other_ini = day.admin.arguments["publisher_keys"], day.folder / "other.ini"
    other_ini.write_text(day.admin.ini.read_text())
    staying = day.office.keep(palclient.checkout("F", ini=other_ini, publisher_keys=keys))
    following = day.office.keep(palclient.checkout("F", **day.admin.arguments))
    assert staying._session is following._session
    day.admin.move(TWO) if change == "move" else day.admin.rename()
    day.old.is_off = change == "move"
    day.office.wait(2 * TTL_S)
    assert staying.valid is False
    assert following.valid is True
    assert day.admin.site.seats_in_use() == 1


def test_idle_sessions_are_retired_and_one_with_a_lease_is_not(day):
    lease, first = day.checkout(), day.client._provider.open()
    for _ in range(MAX_IDLE_SESSIONS + 3):
        day.old.is_off = day.admin.site.is_off = True
        day.admin.move(ONE)
        day.checkout().checkin()
        day.old.is_off = False
    # Not idle at the last look: the session of the lease, the one that was asked, and the new one.
    assert len(first.pool.sessions) == MAX_IDLE_SESSIONS + 3
    assert first in first.pool.sessions
    assert day.stays_valid(lease) is True


def test_a_checkout_that_began_on_a_session_that_is_retired_meanwhile_is_closed_with_it(day):
    own, flow = day.client._begin_checkout(
        day.client._open(None), palclient.Lease, None, feature="F", version="0", count=1, timeout=5
    )
    own.retire()
    day.office.keep(day.office._call(flow, own.transport))
    day.client.close()
    assert day.old.seats_in_use() == 0


@pytest.mark.parametrize("is_fixed", [True, False])
@pytest.mark.parametrize("call", ["lease", "checkout", "usage"])
def test_one_server_under_a_name_of_the_former_three_is_followed(day, call, is_fixed):
    """No file changes, and one node is not enough to replace the cluster id."""
    day.admin.rename()
    names, text = day.admin.names, day.admin.ini.read_text()
    keys = day.admin.arguments["publisher_keys"]
    client = Client(text.split("=")[1].strip(), publisher_keys=keys) if is_fixed else day.client
    lease = day.checkout(client)
    lease.checkin() if call != "lease" else None
    new, day.old.is_off = day.admin.move(TWO), True
    day.office.hosts[names[1]] = new
    day.admin.write(text)
    if call == "lease":
        assert day.stays_valid(lease)
    else:
        day.checkout(client, timeout=2) if call == "checkout" else client.usage(timeout=2)
    assert new.seats_in_use() == (call != "usage")


def test_a_master_of_another_cluster_is_ignored_while_the_own_one_answers(day):
    day.admin.rename()
    names, text, lease = day.admin.names, day.admin.ini.read_text(), day.checkout()
    new = day.admin.move(TWO)
    day.admin.write(text)
    day.office.hosts[names[1]] = new
    del day.office.hosts[names[2]]
    day.client.status()
    day.old.checkout("theirs", for_s=3600)
    with pytest.raises(SeatsTaken):
        day.checkout()
    assert day.stays_valid(lease) is True
    assert new.seats_in_use() == 0
    assert lease._session.route is day.client._provider.config_loader.configured_route


def test_a_checkout_does_not_follow_the_file_of_another_that_shares_its_session(day):
    keys, other_ini = day.admin.arguments["publisher_keys"], day.folder / "other.ini"
    other_ini.write_text(day.admin.ini.read_text())
    day.old.is_off = True
    own = palclient.client.client.default_client(**day.admin.arguments)
    first, flow = own._begin_checkout(
        own._open(None), palclient.Lease, None, feature="F", version="0", count=1, timeout=9
    )
    day.office.add_task(
        day.office.running, flow, first.transport, lambda lease, _: day.office.keep(lease)
    )
    day.later(1, lambda: day.admin.move(TWO))
    with pytest.raises(TriadUnavailable):
        day.office.keep(palclient.checkout("F", ini=other_ini, publisher_keys=keys))
    assert day.admin.site.seats_in_use() == 1


@pytest.mark.parametrize("end", ["none", "saved", "changed and back"])
def test_typed_servers_count_until_they_are_saved_or_the_file_changes(day, monkeypatch, end):
    lease, text = day.checkout(), day.admin.ini.read_text()
    stamp = day.admin.ini.stat().st_mtime

    def restore():
        day.admin.write(text)
        os.utime(day.admin.ini, (0, stamp))

    new = day.admin.move(ONE)
    restore()
    typed = ServerOverride(servername=palclient.parse_servername(f"27000@{day.admin.names[0]}"))
    own, flow = lease._begin_refresh(1, 0, typed)
    day.office._call(flow, own.transport)
    new.is_off = True
    if end == "saved":
        monkeypatch.setattr(
            "palclient.client.connection.fingerprints.saved_files",
            ["a file that was deleted again"],
        )
    elif end == "changed and back":
        day.admin.write()
        day.office.wait(TTL_S / 2)
        restore()
    day.office.wait(2 * TTL_S)
    assert lease.valid == (end != "none")
    assert day.old.seats_in_use() == (end != "none")


def test_a_lost_lease_keeps_no_seat_of_a_lost_feature_where_one_name_of_three_answers(day):
    day.admin.rename()
    lease = day.checkout()
    for name in day.admin.names[1:]:
        del day.office.hosts[name]
    sell(day, day.old, Feature("G", seats=1))
    day.office.wait(3 * TTL_S)
    assert lease.valid is False
    assert sum(day.admin.count_seats(day.old).values()) == 0


def test_a_call_without_the_time_to_follow_says_so(day):
    day.checkout().checkin()
    day.admin.move(ONE).checkout("theirs", for_s=3600)
    day.old.is_off = True
    with pytest.raises(SeatsTaken):
        day.checkout()
    day.office.wait(10)
    with pytest.raises(TriadUnavailable, match="before the client could switch"):
        day.checkout(timeout=0.003)


def test_new_servers_that_fall_silent_are_not_asked_once_for_each_feature(day, monkeypatch):
    sell(day, day.old, *(Feature(name, seats=1) for name in "ABC"))
    for name in "ABC":
        day.office.keep(day.client.checkout(name))
    sell(day, day.admin.move(ONE), *(Feature(name, seats=1) for name in "ABC"))
    lose_grants(monkeypatch, day.admin.names[0])
    day.old.is_off = True
    day.office.wait(TTL_S * 0.8)
    assert sum(day.admin.count_seats(day.admin.site).values()) == 1


def test_seat_revives_the_lost_seat_by_the_file_of_its_caller(day):
    def use(ini):
        lease = day.office.keep(palclient.seat("F", **day.admin.arguments | {"ini": ini}))
        day.office.keep(lease._shared.lease)
        return lease

    (other_ini := day.folder / "other.ini").write_text(day.admin.ini.read_text())
    first = use(other_ini)
    assert use(day.admin.ini).id == first.id
    new, day.old.is_off = day.admin.move(TWO), True
    day.office.wait(2 * TTL_S)
    assert use(day.admin.ini).id == first.id
    assert first.valid is True
    assert new.seats_in_use() == 1


def test_a_call_with_a_short_timeout_follows(day):
    day.checkout().checkin()
    new, day.old.is_off = day.admin.move(ONE), True
    assert day.checkout(timeout=0.1).valid is True
    assert new.seats_in_use() == 1


def test_a_lost_lease_tells_why_its_own_servers_do_not_serve(day):
    day.admin.secure()
    lease, day.old.has_tls = day.checkout(), False
    day.office.wait(2 * TTL_S)
    with pytest.raises(LeaseLost, match=f"(?s)held: no master answered.*{SERVERNAME}: no TLS"):
        lease.ensure_held()


def test_the_time_for_a_slow_file_counts_towards_the_timeout(day, monkeypatch):
    day.checkout().checkin()
    day.old.checkout("theirs", for_s=3600)
    day.checkout()
    day.admin.move(ONE).is_off = True
    monkeypatch.setattr(config_loader, "start_thread", lambda read, _: day.later(3, read))
    began = day.office.now
    with pytest.raises(PalError):
        day.checkout(timeout=4)
    assert day.office.now - began == pytest.approx(4, abs=0.1)


def test_a_lost_lease_waits_for_a_seat_of_the_server_that_has_replaced_its_triad(day, caplog):
    day.admin.rename()
    names, text, lease = day.admin.names, day.admin.ini.read_text(), day.checkout()
    new, day.old.is_off = day.admin.move(ONE), True
    theirs = day.checkout(Client(**day.admin.arguments))
    day.office.hosts[names[1]] = new
    day.admin.write(text)
    day.office.wait(2 * TTL_S)
    cause = f"A different server now responds .*{names[1]}.* failed: .*seat"
    with pytest.raises(LeaseLost, match=cause):
        lease.ensure_held()
    assert sum(bool(re.match(cause, each)) for each in caplog.messages) == 1
    theirs.checkin()
    day.office.wait(30)
    assert lease.valid is True
    assert new.seats_in_use() == 1

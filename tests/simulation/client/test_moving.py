"""A running lease changes between its license file, the servers, a loan and the trial."""

from datetime import date
from math import inf

import pytest

import palclient
from palclient import (
    Client,
    ClientClosed,
    ConfigError,
    PalError,
    Reacquired,
    SeatsTaken,
    TriadUnavailable,
    Waiting,
)
from palclient.client import wall_clock
from palclient.config import ServerOverride
from palclient.core.lease_table import TRIAL_CLAIM_INTERVAL_S
from palclient.dialog.services.lease_internals import get_last_denial
from palclient.issuing import Feature, issue_on
from tests.support.simulated.clients import SERVERNAME, TTL_S, Network
from tests.support.simulated.migration import own_default_clients  # noqa: F401 - a fixture
from tests.support.simulated.redirects import IDLE_S, ONE, TWO, day, lose_grants  # noqa: F401 - a fixture
from tests.support.simulated.server import DAY_S

pytestmark = pytest.mark.usefixtures("own_default_clients")
TODAY, TOMORROW = date(2030, 3, 1), date(2030, 3, 2)


class Desk:
    """A program with a license file that does not exist yet, and a trial."""

    def __init__(self, site_day):
        self.day, self.office, self.site = site_day, site_day.office, site_day.old
        self.path, self.trial = site_day.folder / "own.lic", site_day.folder / "trial.lic"
        self.trial.write_text(self._issue(None, trial_days=30))
        self.site.options.write_text("")
        self.site.stop()
        self.site.start()

    def _issue(self, hostid, **terms):
        features = [Feature("F", **terms)]
        return issue_on(None, self.office.key, vendor="acme", features=features, hostid=hostid)

    def buy(self, *terms):
        """Write the license file, with a line for each of ``terms``."""
        self.path.write_text("".join(self._issue(palclient.computer_id(), **e) for e in terms))

    def checkout(self, *, has_trial=False, **arguments):
        """Return a lease."""
        trial = self.trial if has_trial else None
        client = Client(license_file=self.path, trial_file=trial, **self.day.admin.arguments)
        lease = self.day.checkout(client, **arguments)
        self.day.events.clear()
        return lease

    def sleep_until_midnight(self, before_s):
        """Let the day pass."""
        self.office.sleep(DAY_S - self.office.wall_s % DAY_S - before_s)

    def watch(self, lease, seconds):
        """Return the sources that a lease has in this time, looking each second."""
        seen = []
        for _ in range(seconds):
            self.office.wait(1)
            seen.append(source_of(lease))
        return list(dict.fromkeys(seen))


def source_of(lease):
    kinds = {"trial": lease.is_trial, "file": lease.is_local, "loan": lease.is_borrowed, "seat": 1}
    return next(name for name, is_so in kinds.items() if is_so) if lease.valid else None


@pytest.fixture
def desk(day):  # noqa: F811
    return Desk(day)


@pytest.fixture
def asked(monkeypatch):
    """The host and the method of each request from now on."""
    requests, send = [], Network.exchange

    def exchange(network, call, wakeup):
        requests.append((call.endpoint.host, call.request.method))
        return send(network, call, wakeup)

    monkeypatch.setattr(Network, "exchange", exchange)
    return requests


# --- the end of a source --------------------------------------------------------------------------


@pytest.mark.parametrize("has_trial", [False, True])
def test_a_license_that_the_file_continues_asks_no_server(desk, asked, has_trial):
    desk.buy({"expires": TODAY})
    lease = desk.checkout(has_trial=has_trial)
    desk.buy({"expires": TODAY}, {"starts": TOMORROW})
    desk.sleep_until_midnight(20)
    assert desk.watch(lease, 30) == ["file"]
    assert asked == []
    assert lease.expires_in() > DAY_S
    assert len(desk.day.heard(Reacquired)) == 1


@pytest.mark.parametrize(
    "reacquire, is_off, sources",
    [
        ("auto", False, ["file", "seat"]),
        ("auto", True, ["file", "trial"]),
        ("never", False, ["file", None]),
    ],
)
def test_what_follows_a_license_that_ends(desk, reacquire, is_off, sources):
    desk.buy({"expires": TODAY})
    lease, desk.site.is_off = desk.checkout(has_trial=True, reacquire=reacquire), is_off
    desk.sleep_until_midnight(20)
    assert desk.watch(lease, 30) == sources
    assert desk.site.seats_in_use() == sources.count("seat")


def test_a_date_that_stands_still_does_not_start_a_license_again(desk, monkeypatch):
    desk.buy({"expires": TODAY})
    desk.sleep_until_midnight(20)
    now, desk.site.is_off = desk.office.wall_s, True
    monkeypatch.setattr(wall_clock, "read_clock", lambda: now)
    lease = desk.checkout()
    assert desk.watch(lease, 25) == ["file", None]
    assert lease.valid is False


def test_a_trial_gives_way_to_a_license_that_is_installed_before_it_takes_a_seat(desk):
    desk.site.is_off = True
    lease = desk.checkout(has_trial=True, timeout=1)
    desk.site.is_off = False
    desk.buy({})
    desk.office.wait(TRIAL_CLAIM_INTERVAL_S + 5)
    assert source_of(lease) == "file"
    assert desk.site.seats_in_use() == 0
    assert [event.same_seat for event in desk.day.heard(Reacquired)] == [False]


@pytest.mark.parametrize("reacquire, source", [("auto", "file"), ("never", None)])
def test_a_seat_that_is_lost_goes_on_with_a_license_that_was_installed(desk, reacquire, source):
    lease, desk.site.is_off = desk.checkout(reacquire=reacquire), True
    desk.buy({})
    assert desk.watch(lease, int(TTL_S) + 5) == ["seat", source]


@pytest.mark.parametrize("offline, source", [("auto", "loan"), ("never", None)])
def test_a_seat_that_is_lost_goes_on_with_a_loan_if_it_may(desk, offline, source):
    desk.day.client.borrow("F", for_s=3600)
    lease, desk.site.is_off = desk.checkout(offline=offline), True
    assert desk.watch(lease, int(TTL_S) + 5) == ["seat", source]


def test_no_trial_replaces_a_loan_before_its_end(desk):
    lease = desk.checkout(has_trial=True)
    lease.borrow(for_s=100)
    desk.site.is_off = True
    desk.office.wait(80)
    assert desk.watch(lease, 19) == ["loan"]


def test_a_trial_without_a_license_file_takes_a_seat_before_it_ends(desk):
    desk.site.is_off = True
    desk.trial.write_text(desk._issue(None, trial_days=1))
    lease = desk.day.checkout(Client(trial_file=desk.trial, **desk.day.admin.arguments), timeout=1)
    desk.office.sleep(lease.expires_in() - 20)
    desk.office.wait(8)
    desk.site.is_off = False
    assert desk.watch(lease, 10) == ["trial", "seat"]


def test_a_trial_in_the_license_file_does_not_keep_a_license_that_ends_from_a_seat(desk):
    desk.buy({"expires": TODAY})
    desk.path.write_text(desk.path.read_text() + desk.trial.read_text())
    lease = desk.checkout(has_trial=True)
    desk.sleep_until_midnight(12)
    assert desk.watch(lease, 5) == ["file", "seat"]


def test_a_trial_takes_a_free_seat_and_leaves_a_loan_for_the_road(desk):
    desk.site.is_off = True
    lease = desk.checkout(has_trial=True, timeout=1)
    desk.site.is_off = False
    desk.day.client.borrow("F", for_s=3600)
    desk.office.wait(TRIAL_CLAIM_INTERVAL_S + 5)
    assert source_of(lease) == "seat"


@pytest.mark.parametrize("has_trial, then", [(False, None), (True, "trial")])
def test_a_license_that_ends_without_servers_takes_a_seat_when_some_are_named(
    desk, has_trial, then
):
    desk.buy({"expires": TODAY})
    desk.day.admin.ini.unlink()
    desk.sleep_until_midnight(1.5)
    lease = desk.checkout(has_trial=has_trial)
    assert desk.watch(lease, 10) == ["file", then]
    desk.day.admin.write()
    desk.office.wait(TRIAL_CLAIM_INTERVAL_S if has_trial else 10)
    assert source_of(lease) == "seat"


def test_a_license_that_ends_in_sleep_without_servers_leaves_no_gap_before_the_trial(desk):
    desk.buy({"expires": TODAY})
    desk.day.admin.ini.unlink()
    lease = desk.checkout(has_trial=True)
    desk.sleep_until_midnight(-1)
    assert lease.valid is True
    assert lease.is_trial is True


def test_a_license_lasts_until_a_date_that_lags_has_reached_its_end(desk, monkeypatch):
    desk.buy({"expires": TODAY})
    desk.sleep_until_midnight(5.5)
    lease, desk.site.is_off = desk.checkout(), True
    monkeypatch.setattr(wall_clock, "read_clock", lambda: desk.office.wall_s - 2)
    assert desk.watch(lease, 7) == ["file"]
    assert desk.watch(lease, 1) == [None]


def test_a_seat_that_has_run_out_in_sleep_asks_its_servers_before_it_uses_the_trial(desk):
    lease = desk.checkout(has_trial=True)
    desk.office.wait(1)
    desk.office.sleep(3 * TTL_S)
    assert source_of(lease) is None
    assert desk.watch(lease, 1) == ["seat"]
    desk.site.is_off = True
    assert desk.watch(lease, int(TTL_S) + 2) == ["seat", "trial"]
    assert desk.day.heard(palclient.Lost)[1:] == []


def test_a_loan_is_extended_beside_a_lease_with_a_license(desk):
    client = Client(license_file=desk.path, **desk.day.admin.arguments)
    borrowed = desk.day.checkout(client)
    borrowed.borrow(for_s=3600)
    desk.buy({})
    local = desk.day.checkout(client)
    borrowed.borrow(for_s=7200)
    assert round(borrowed.expires_in(), -2) == 7200
    assert source_of(local) == "file"
    borrowed.checkin()
    client.borrow("F", for_s=3600)
    assert source_of(local) == "file"


# --- refresh --------------------------------------------------------------------------------------


def test_refresh_reports_only_a_change_of_the_license(desk):
    lease = desk.checkout()
    for terms, moves in [({"expires": TODAY}, 1), (None, 1), ({"expires": TOMORROW}, 2)]:
        if terms:
            desk.buy(terms)
        lease.refresh()
        desk.office.wait(1)
        assert source_of(lease) == "file"
        assert len(desk.day.heard(Reacquired)) == moves
        assert desk.site.seats_in_use() == 0


def test_refresh_repeats_the_checkout_of_a_seat_and_sends_nothing_for_a_loan(desk, asked):
    lease = desk.checkout()
    for source, methods in (("seat", ["PUT"]), ("loan", [])):
        asked.clear()
        desk.day.events.clear()
        lease.refresh()
        assert [method for _, method in asked] == methods
        assert source_of(lease) == source
        assert desk.site.seats_in_use() == 1
        assert desk.day.events == []
        lease.borrow(for_s=3600)


def test_refresh_of_a_loan_waits_two_seconds_for_new_servers_that_are_silent(desk):
    lease = desk.checkout()
    lease.borrow(for_s=3600)
    desk.day.admin.move(TWO)
    desk.office.running.computer.trouble, desk.office.running.computer.trouble_until = "deaf", inf
    began = desk.office.now
    lease.refresh(timeout=30)
    assert source_of(lease) == "loan"
    assert desk.office.now - began <= 2.1


def test_refresh_takes_the_end_of_a_loan_from_its_file(desk):
    lease = desk.checkout()
    desk.day.client.borrow("F", for_s=3600)
    desk.site.is_off = True
    desk.office.wait(TTL_S + 5)
    lease.refresh(timeout=1)
    assert source_of(lease) == "loan"
    assert round(lease.expires_in(), -2) == 3500


def test_refresh_with_an_invalid_file_raises_and_keeps_the_seat(desk):
    lease = desk.checkout()
    desk.day.admin.write("[License]\nSERVERNAME=@@\n")
    with pytest.raises(ConfigError):
        lease.refresh()
    assert desk.day.stays_valid(lease)


def test_refresh_of_a_trial_takes_a_seat_at_once_or_keeps_the_trial(desk):
    desk.site.is_off = True
    lease = desk.checkout(has_trial=True, timeout=1)
    lease.refresh(timeout=1)
    assert source_of(lease) == "trial"
    assert desk.day.heard(Reacquired) == []
    desk.site.is_off = False
    lease.refresh()
    assert source_of(lease) == "seat"
    assert desk.site.seats_in_use() == 1


def test_refresh_of_a_lost_lease_raises_why_it_gets_no_seat(desk):
    lease, desk.site.is_off = desk.checkout(), True
    desk.office.wait(3 * TTL_S)
    began = desk.office.now
    with pytest.raises(TriadUnavailable):
        lease.refresh(timeout=3)
    assert desk.office.now - began <= 3.1
    desk.office.tick()
    assert desk.site.checkout("theirs", count=2) == 201
    desk.site.is_off = False
    with pytest.raises(SeatsTaken):
        lease.refresh()
    desk.site.checkin("theirs")
    lease.refresh()
    assert source_of(lease) == "seat"
    assert desk.site.seats_in_use() == 1


def test_refresh_from_a_loan_to_a_license_lets_others_use_the_loan(desk):
    lease = desk.checkout()
    lease.borrow(for_s=3600)
    desk.buy({})
    lease.refresh()
    assert source_of(lease) == "file"
    assert source_of(desk.day.checkout(offline="prefer")) == "loan"


@pytest.mark.parametrize("is_used, source", [(False, "loan"), (True, "seat")])
def test_refresh_of_a_trial_prefers_a_loan_only_if_that_is_free(desk, is_used, source):
    desk.site.is_off = True
    lease = desk.checkout(has_trial=True, timeout=1, offline="prefer")
    desk.site.is_off = False
    desk.day.checkout().borrow(for_s=3600) if is_used else desk.day.client.borrow("F", for_s=3600)
    lease.refresh()
    assert source_of(lease) == source


def test_refresh_of_a_trial_returns_a_seat_whose_answer_was_lost(desk, monkeypatch):
    desk.site.is_off = True
    lease = desk.checkout(has_trial=True, timeout=1)
    desk.site.is_off, lost = False, lose_grants(monkeypatch, "127.0.0.1")
    lease.refresh(timeout=1)
    desk.office.wait(1)
    assert bool(lost) is True
    assert source_of(lease) == "trial"
    assert desk.site.seats_in_use() == 0


def test_refresh_of_a_trial_waits_in_the_queue_of_the_new_servers(desk):
    desk.site.is_off = True
    lease = desk.checkout(has_trial=True, timeout=1)
    new = desk.day.admin.move(ONE)
    assert new.checkout("theirs") == 201
    desk.day.later(3, lambda: new.checkin("theirs"))
    lease.refresh(wait=0.9 * TTL_S)
    assert {each.lease_id for each in desk.day.heard(Waiting)} == {lease.id}
    assert source_of(lease) == "seat"
    assert new.seats_in_use() == 1


def test_refresh_uses_the_place_that_its_lease_has_in_the_queue(day):  # noqa: F811
    lease = day.checkout()
    lease.touch()
    day.office.wait(IDLE_S + 5)
    assert day.old.checkout("theirs", count=2, for_s=3600) == 201
    lease.touch()
    day.office.wait(1)
    day.later(3, lambda: day.old.checkin("theirs"))
    lease.refresh(wait=30)
    assert {(each.position, each.of) for each in day.heard(Waiting)} == {(1, 1)}
    assert lease.valid is True
    assert day.old.seats_in_use() == 1
    assert len(day.heard(Reacquired)) == 1


def test_refresh_gives_a_new_seat_to_a_lease_that_the_administrator_has_removed(desk):
    lease = desk.checkout()
    user = lease._record.holder.user
    desk.site.run(desk.site.admin.remove(feature="F", user=user, host=None, force=True))
    desk.office.wait(TTL_S / 2)
    assert not lease.valid
    lease.refresh()
    assert lease.valid


def test_refresh_tells_that_the_servers_have_kept_the_seat_of_a_lost_lease(desk):
    lease, computer = desk.checkout(), desk.office.running.computer
    computer.trouble, computer.trouble_until = "deaf", inf
    desk.office.wait(TTL_S + 2)
    computer.trouble = ""
    lease.refresh()
    assert [each.same_seat for each in desk.day.heard(Reacquired)] == [True]


def test_a_trial_remembers_why_refresh_got_no_seat(desk):
    desk.site.is_off = True
    lease = desk.checkout(has_trial=True, timeout=1)
    desk.site.is_off = False
    assert desk.site.checkout("theirs", count=2) == 201
    with pytest.raises(SeatsTaken):
        lease.refresh(wait=0)
    assert isinstance(get_last_denial(lease), SeatsTaken)


def test_refresh_says_that_its_client_was_closed_meanwhile(desk):
    lease, desk.site.is_off = desk.day.checkout(reacquire="never"), True
    desk.office.sleep(3 * TTL_S)
    desk.day.later(0.5, lambda: desk.day.client.close(timeout=0))
    with pytest.raises(ClientClosed):
        lease.refresh(timeout=2)


def test_refresh_has_one_timeout_to_find_the_new_servers_and_to_get_a_seat(desk, monkeypatch):
    lease, new = desk.checkout(), desk.day.admin.move(TWO)
    lose_grants(monkeypatch, desk.day.admin.names[0])
    new.is_off, began = True, desk.office.now
    desk.day.later(1.5, lambda: setattr(new, "is_off", False))
    with pytest.raises(TriadUnavailable):
        lease.refresh(timeout=5)
    assert desk.office.now - began == pytest.approx(5, abs=0.2)


@pytest.mark.parametrize("has_loan", [False, True])
def test_refresh_leads_the_client_to_the_servers_that_the_file_names(desk, has_loan):
    lease, admin = desk.day.checkout(), desk.day.admin
    lease.borrow(for_s=3600) if has_loan else None
    admin.rename(keeps_old_names=True) if has_loan else admin.move(TWO)
    lease.refresh()
    assert desk.day.client.config.servername.endpoints[0].host == admin.names[0]


def test_a_lease_follows_the_file_that_refresh_has_taken_from_a_variable(desk, monkeypatch):
    admin, first = desk.day.admin, desk.day.folder / "first.ini"
    first.write_text(admin.ini.read_text())
    monkeypatch.setenv("PALCLIENT_INI", str(first))
    lease = desk.day.checkout(Client(publisher_keys=[desk.office.key.public]))
    monkeypatch.setenv("PALCLIENT_INI", str(admin.ini))
    second = admin.move(ONE)
    lease.refresh()
    third, second.is_off = admin.move(ONE), True
    desk.office.wait(TTL_S * 0.8)
    assert third.seats_in_use() == 1
    assert desk.site.seats_in_use() == 0


@pytest.mark.parametrize("call", ["refresh", "borrow", "claim"])
def test_a_lease_that_shares_its_session_takes_its_seat_along(day, call):  # noqa: F811
    admin, other_ini = day.admin, day.folder / "other.ini"
    other_ini.write_text(admin.ini.read_text())
    day.office.keep(palclient.checkout("F", **admin.arguments | {"ini": other_ini}))
    lease = day.office.keep(palclient.checkout("F", **admin.arguments))
    if call == "claim":
        lease.touch()
        day.office.wait(IDLE_S + 5)
        admin.secure(has_tls=False)
        lease.touch()
        day.office.wait(0.1)
    else:
        admin.rename()
        lease.refresh() if call == "refresh" else lease.borrow(for_s=3600)
    assert lease.valid is True
    assert lease.is_borrowed == (call == "borrow")
    assert day.old.seats_in_use() == 2


# --- to other servers -----------------------------------------------------------------------------


def test_one_denial_stands_for_the_leases_of_its_kind_only(desk, asked):
    admin = desk.day.admin
    desk.site.is_off, old = True, admin.move({"seats": 9})
    pairs, single = [desk.day.checkout(count=2) for _ in range(3)], desk.day.checkout()
    old.is_off, new = True, admin.move(ONE)
    desk.office.wait(TTL_S - 5)
    assert new.seats_in_use() == 1
    asked.clear()
    desk.office.wait(40)
    assert [each.valid for each in pairs] == [False] * 3
    assert single.valid is True
    assert 5 <= asked.count((admin.names[0], "PUT")) <= 12  # one in four seconds


def test_a_call_follows_three_changes_of_the_file_at_most(desk):
    admin, sites = desk.day.admin, []

    def redirect_again():
        if not sites or sites[-1].read_debug_log().count("DENIED"):
            sites.append(admin.move(ONE))

    desk.checkout().checkin()
    desk.office.check = redirect_again
    with pytest.raises(PalError):
        desk.day.checkout(count=3, timeout=30)
    assert sum("DENIED" in site.read_debug_log() for site in sites) == 3


def test_the_wait_in_a_queue_does_not_begin_again_at_the_new_servers(desk):
    def redirect():
        desk.site.is_off = True
        assert desk.day.admin.move(ONE).checkout("theirs") == 201

    assert desk.site.checkout("theirs", count=2) == 201
    desk.day.later(20, redirect)
    began = desk.office.now
    with pytest.raises(SeatsTaken):
        desk.day.checkout(wait=40, timeout=10)
    assert desk.office.now - began == pytest.approx(40, abs=1)


def test_typed_servers_that_are_full_leave_the_client_and_its_seat_where_they_are(desk):
    lease = desk.day.checkout()
    new = desk.office.add_site(desk.day.folder / "new", "new.invalid", ONE).start()
    assert new.checkout("theirs") == 201
    typed = ServerOverride(servername=palclient.parse_servername("27000@new.invalid"))
    session, flow = lease._begin_refresh(1, 0, typed)
    with pytest.raises(SeatsTaken):
        desk.office._call(flow, session.transport)
    new.checkin("theirs")
    desk.site.is_off = True
    desk.office.wait(TTL_S * 0.8)
    assert lease.valid is True
    assert new.seats_in_use() == 0


def test_servers_that_the_user_has_typed_replace_a_loan(desk):
    lease = desk.checkout()
    lease.borrow(for_s=3600)
    new = desk.office.add_site(desk.day.folder / "new", "new.invalid", ONE).start()
    typed = ServerOverride(servername=palclient.parse_servername("27000@new.invalid"))
    session, flow = lease._begin_refresh(1, 0, typed)
    desk.office._call(flow, session.transport)
    assert source_of(lease) == "seat"
    assert new.seats_in_use() == 1


def test_servers_that_the_user_has_typed_are_the_only_source_of_refresh(desk):
    def refresh_as_the_dialog():
        typed = ServerOverride(servername=palclient.parse_servername(SERVERNAME))
        session, flow = lease._begin_refresh(1, None, typed)
        desk.office._call(flow, session.transport)

    desk.buy({})
    lease = desk.checkout()
    for _ in range(2):
        refresh_as_the_dialog()
        assert source_of(lease) == "seat"
        assert desk.site.seats_in_use() == 1
    lease.refresh()
    desk.site.is_off = True
    with pytest.raises(TriadUnavailable):
        refresh_as_the_dialog()
    assert source_of(lease) == "file"


def test_refresh_takes_no_other_lease_to_the_servers_of_a_new_variable(desk, monkeypatch):
    monkeypatch.setenv("PALCLIENT_INI", str(desk.day.admin.ini))
    client = Client(publisher_keys=[desk.office.key.public])
    moved, other = desk.day.checkout(client), desk.day.checkout(client)
    new = desk.office.add_site(desk.day.folder / "new", "new.invalid", ONE).start()
    assert new.checkout("theirs") == 201
    (ini := desk.day.folder / "new.ini").write_text("[License]\nSERVERNAME=27000@new.invalid\n")
    monkeypatch.setenv("PALCLIENT_INI", str(ini))
    with pytest.raises(SeatsTaken):
        moved.refresh(wait=0)
    new.checkin("theirs")
    desk.site.is_off = True
    desk.office.wait(TTL_S + 10)
    assert other.valid is False
    assert new.seats_in_use() == 0


def test_a_lease_that_is_returned_after_an_unanswered_refresh_leaves_no_seat(desk):
    lease, computer = desk.checkout(reacquire="never"), desk.office.running.computer
    computer.trouble, computer.trouble_until = "away", inf
    desk.office.wait(3 * TTL_S)
    computer.trouble = "deaf"
    with pytest.raises(TriadUnavailable):
        lease.refresh(timeout=1)
    assert desk.site.seats_in_use() == 1
    computer.trouble = ""
    lease.checkin()
    desk.office.wait(5)
    assert desk.site.seats_in_use() == 0


@pytest.mark.parametrize("later_s", [0, 1, 2, 3])
def test_a_caller_does_not_wait_for_the_next_look_of_a_lease_without_a_seat(desk, later_s):
    desk.day.checkout()
    desk.site.is_off = True
    desk.office.wait(TTL_S + 5)
    desk.day.later(later_s + 0.1, lambda: desk.day.admin.move(TWO))
    began = desk.office.now
    assert desk.day.checkout(timeout=30).valid
    assert desk.office.now - began < later_s + 1.5

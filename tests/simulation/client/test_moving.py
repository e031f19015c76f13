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
from tests.support.simulated.clients import SERVERNAME, TTL_S, SimulatedTransport
from tests.support.simulated.migration import isolated_default_clients  # noqa: F401 - a fixture
from tests.support.simulated.redirects import (  # noqa: F401 - a fixture
    IDLE_TIMEOUT_S,
    ONE_SEAT,
    TWO_SEATS,
    drop_checkout_responses,
    scenario,
)
from tests.support.simulated.server import DAY_S

pytestmark = pytest.mark.usefixtures("isolated_default_clients")
TODAY, TOMORROW = date(2030, 3, 1), date(2030, 3, 2)


class Desk:
    """A program with a license file that does not exist yet, and a trial."""

    def __init__(self, redirect_scenario):
        self.scenario, self.simulation, self.server = (
            redirect_scenario,
            redirect_scenario.simulation,
            redirect_scenario.old_server,
        )
        self.path, self.trial = (
            redirect_scenario.directory / "own.lic",
            redirect_scenario.directory / "trial.lic",
        )
        self.trial.write_text(self._issue(None, trial_days=30))
        self.server.options.write_text("")
        self.server.stop()
        self.server.start()

    def _issue(self, hostid, **terms):
        features = [Feature("F", **terms)]
        return issue_on(
            None, self.simulation.publisher_key, vendor="acme", features=features, hostid=hostid
        )

    def buy(self, *terms):
        """Write the license file, with a line for each of ``terms``."""
        self.path.write_text("".join(self._issue(palclient.computer_id(), **e) for e in terms))

    def checkout(self, *, has_trial=False, **arguments):
        """Return a lease."""
        trial = self.trial if has_trial else None
        client = Client(
            license_file=self.path, trial_file=trial, **self.scenario.admin.client_options
        )
        lease = self.scenario.checkout(client, **arguments)
        self.scenario.events.clear()
        return lease

    def sleep_until_midnight(self, before_s):
        """Let the day pass."""
        self.simulation.suspend_clients(DAY_S - self.simulation.wall_s % DAY_S - before_s)

    def watch(self, lease, seconds):
        """Return the sources that a lease has in this time, looking each second."""
        seen = []
        for _ in range(seconds):
            self.simulation.advance(1)
            seen.append(source_of(lease))
        return list(dict.fromkeys(seen))


def source_of(lease):
    kinds = {"trial": lease.is_trial, "file": lease.is_local, "loan": lease.is_borrowed, "seat": 1}
    return next(name for name, is_so in kinds.items() if is_so) if lease.valid else None


@pytest.fixture
def desk(scenario):  # noqa: F811
    return Desk(scenario)


@pytest.fixture
def asked(monkeypatch):
    """The host and the method of each request from now on."""
    requests, send = [], SimulatedTransport.exchange

    def exchange(network, call, wakeup):
        requests.append((call.endpoint.host, call.request.method))
        return send(network, call, wakeup)

    monkeypatch.setattr(SimulatedTransport, "exchange", exchange)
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
    assert len(desk.scenario.events_of(Reacquired)) == 1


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
    lease, desk.server.is_down = desk.checkout(has_trial=True, reacquire=reacquire), is_off
    desk.sleep_until_midnight(20)
    assert desk.watch(lease, 30) == sources
    assert desk.server.seats_in_use() == sources.count("seat")


def test_a_date_that_stands_still_does_not_start_a_license_again(desk, monkeypatch):
    desk.buy({"expires": TODAY})
    desk.sleep_until_midnight(20)
    now, desk.server.is_down = desk.simulation.wall_s, True
    monkeypatch.setattr(wall_clock, "read_clock", lambda: now)
    lease = desk.checkout()
    assert desk.watch(lease, 25) == ["file", None]
    assert lease.valid is False


def test_a_trial_gives_way_to_a_license_that_is_installed_before_it_takes_a_seat(desk):
    desk.server.is_down = True
    lease = desk.checkout(has_trial=True, timeout=1)
    desk.server.is_down = False
    desk.buy({})
    desk.simulation.advance(TRIAL_CLAIM_INTERVAL_S + 5)
    assert source_of(lease) == "file"
    assert desk.server.seats_in_use() == 0
    assert [event.same_seat for event in desk.scenario.events_of(Reacquired)] == [False]


@pytest.mark.parametrize("reacquire, source", [("auto", "file"), ("never", None)])
def test_a_seat_that_is_lost_goes_on_with_a_license_that_was_installed(desk, reacquire, source):
    lease, desk.server.is_down = desk.checkout(reacquire=reacquire), True
    desk.buy({})
    assert desk.watch(lease, int(TTL_S) + 5) == ["seat", source]


@pytest.mark.parametrize("offline, source", [("auto", "loan"), ("never", None)])
def test_a_seat_that_is_lost_goes_on_with_a_loan_if_it_may(desk, offline, source):
    desk.scenario.client.borrow("F", for_s=3600)
    lease, desk.server.is_down = desk.checkout(offline=offline), True
    assert desk.watch(lease, int(TTL_S) + 5) == ["seat", source]


def test_no_trial_replaces_a_loan_before_its_end(desk):
    lease = desk.checkout(has_trial=True)
    lease.borrow(for_s=100)
    desk.server.is_down = True
    desk.simulation.advance(80)
    assert desk.watch(lease, 19) == ["loan"]


def test_a_trial_without_a_license_file_takes_a_seat_before_it_ends(desk):
    desk.server.is_down = True
    desk.trial.write_text(desk._issue(None, trial_days=1))
    lease = desk.scenario.checkout(
        Client(trial_file=desk.trial, **desk.scenario.admin.client_options), timeout=1
    )
    desk.simulation.suspend_clients(lease.expires_in() - 20)
    desk.simulation.advance(8)
    desk.server.is_down = False
    assert desk.watch(lease, 10) == ["trial", "seat"]


def test_a_trial_in_the_license_file_does_not_keep_a_license_that_ends_from_a_seat(desk):
    desk.buy({"expires": TODAY})
    desk.path.write_text(desk.path.read_text() + desk.trial.read_text())
    lease = desk.checkout(has_trial=True)
    desk.sleep_until_midnight(12)
    assert desk.watch(lease, 5) == ["file", "seat"]


def test_a_trial_takes_a_free_seat_and_leaves_a_loan_for_the_road(desk):
    desk.server.is_down = True
    lease = desk.checkout(has_trial=True, timeout=1)
    desk.server.is_down = False
    desk.scenario.client.borrow("F", for_s=3600)
    desk.simulation.advance(TRIAL_CLAIM_INTERVAL_S + 5)
    assert source_of(lease) == "seat"


@pytest.mark.parametrize("has_trial, then", [(False, None), (True, "trial")])
def test_a_license_that_ends_without_servers_takes_a_seat_when_some_are_named(
    desk, has_trial, then
):
    desk.buy({"expires": TODAY})
    desk.scenario.admin.ini_path.unlink()
    desk.sleep_until_midnight(1.5)
    lease = desk.checkout(has_trial=has_trial)
    assert desk.watch(lease, 10) == ["file", then]
    desk.scenario.admin.write_ini()
    desk.simulation.advance(TRIAL_CLAIM_INTERVAL_S if has_trial else 10)
    assert source_of(lease) == "seat"


def test_a_license_that_ends_in_sleep_without_servers_leaves_no_gap_before_the_trial(desk):
    desk.buy({"expires": TODAY})
    desk.scenario.admin.ini_path.unlink()
    lease = desk.checkout(has_trial=True)
    desk.sleep_until_midnight(-1)
    assert lease.valid is True
    assert lease.is_trial is True


def test_a_license_lasts_until_a_date_that_lags_has_reached_its_end(desk, monkeypatch):
    desk.buy({"expires": TODAY})
    desk.sleep_until_midnight(5.5)
    lease, desk.server.is_down = desk.checkout(), True
    monkeypatch.setattr(wall_clock, "read_clock", lambda: desk.simulation.wall_s - 2)
    assert desk.watch(lease, 7) == ["file"]
    assert desk.watch(lease, 1) == [None]


def test_a_seat_that_has_run_out_in_sleep_asks_its_servers_before_it_uses_the_trial(desk):
    lease = desk.checkout(has_trial=True)
    desk.simulation.advance(1)
    desk.simulation.suspend_clients(3 * TTL_S)
    assert source_of(lease) is None
    assert desk.watch(lease, 1) == ["seat"]
    desk.server.is_down = True
    assert desk.watch(lease, int(TTL_S) + 2) == ["seat", "trial"]
    assert desk.scenario.events_of(palclient.Lost)[1:] == []


def test_a_loan_is_extended_beside_a_lease_with_a_license(desk):
    client = Client(license_file=desk.path, **desk.scenario.admin.client_options)
    borrowed = desk.scenario.checkout(client)
    borrowed.borrow(for_s=3600)
    desk.buy({})
    local = desk.scenario.checkout(client)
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
        desk.simulation.advance(1)
        assert source_of(lease) == "file"
        assert len(desk.scenario.events_of(Reacquired)) == moves
        assert desk.server.seats_in_use() == 0


def test_refresh_repeats_the_checkout_of_a_seat_and_sends_nothing_for_a_loan(desk, asked):
    lease = desk.checkout()
    for source, methods in (("seat", ["PUT"]), ("loan", [])):
        asked.clear()
        desk.scenario.events.clear()
        lease.refresh()
        assert [method for _, method in asked] == methods
        assert source_of(lease) == source
        assert desk.server.seats_in_use() == 1
        assert desk.scenario.events == []
        lease.borrow(for_s=3600)


def test_refresh_of_a_loan_waits_two_seconds_for_new_servers_that_are_silent(desk):
    lease = desk.checkout()
    lease.borrow(for_s=3600)
    desk.scenario.admin.redirect_to_new_server(TWO_SEATS)
    (
        desk.simulation.current_process.computer.network_fault,
        desk.simulation.current_process.computer.network_fault_until,
    ) = "drop-responses", inf
    began = desk.simulation.now
    lease.refresh(timeout=30)
    assert source_of(lease) == "loan"
    assert desk.simulation.now - began <= 2.1


def test_refresh_takes_the_end_of_a_loan_from_its_file(desk):
    lease = desk.checkout()
    desk.scenario.client.borrow("F", for_s=3600)
    desk.server.is_down = True
    desk.simulation.advance(TTL_S + 5)
    lease.refresh(timeout=1)
    assert source_of(lease) == "loan"
    assert round(lease.expires_in(), -2) == 3500


def test_refresh_with_an_invalid_file_raises_and_keeps_the_seat(desk):
    lease = desk.checkout()
    desk.scenario.admin.write_ini("[License]\nSERVERNAME=@@\n")
    with pytest.raises(ConfigError):
        lease.refresh()
    assert desk.scenario.stays_valid_over_time(lease)


def test_refresh_of_a_trial_takes_a_seat_at_once_or_keeps_the_trial(desk):
    desk.server.is_down = True
    lease = desk.checkout(has_trial=True, timeout=1)
    lease.refresh(timeout=1)
    assert source_of(lease) == "trial"
    assert desk.scenario.events_of(Reacquired) == []
    desk.server.is_down = False
    lease.refresh()
    assert source_of(lease) == "seat"
    assert desk.server.seats_in_use() == 1


def test_refresh_of_a_lost_lease_raises_why_it_gets_no_seat(desk):
    lease, desk.server.is_down = desk.checkout(), True
    desk.simulation.advance(3 * TTL_S)
    began = desk.simulation.now
    with pytest.raises(TriadUnavailable):
        lease.refresh(timeout=3)
    assert desk.simulation.now - began <= 3.1
    desk.simulation.sync_server_clocks()
    assert desk.server.checkout("theirs", count=2) == 201
    desk.server.is_down = False
    with pytest.raises(SeatsTaken):
        lease.refresh()
    desk.server.checkin("theirs")
    lease.refresh()
    assert source_of(lease) == "seat"
    assert desk.server.seats_in_use() == 1


def test_refresh_from_a_loan_to_a_license_lets_others_use_the_loan(desk):
    lease = desk.checkout()
    lease.borrow(for_s=3600)
    desk.buy({})
    lease.refresh()
    assert source_of(lease) == "file"
    assert source_of(desk.scenario.checkout(offline="prefer")) == "loan"


@pytest.mark.parametrize("is_used, source", [(False, "loan"), (True, "seat")])
def test_refresh_of_a_trial_prefers_a_loan_only_if_that_is_free(desk, is_used, source):
    desk.server.is_down = True
    lease = desk.checkout(has_trial=True, timeout=1, offline="prefer")
    desk.server.is_down = False
    desk.scenario.checkout().borrow(for_s=3600) if is_used else desk.scenario.client.borrow(
        "F", for_s=3600
    )
    lease.refresh()
    assert source_of(lease) == source


def test_refresh_of_a_trial_returns_a_seat_whose_answer_was_lost(desk, monkeypatch):
    desk.server.is_down = True
    lease = desk.checkout(has_trial=True, timeout=1)
    desk.server.is_down, lost = False, drop_checkout_responses(monkeypatch, "127.0.0.1")
    lease.refresh(timeout=1)
    desk.simulation.advance(1)
    assert bool(lost) is True
    assert source_of(lease) == "trial"
    assert desk.server.seats_in_use() == 0


def test_refresh_of_a_trial_waits_in_the_queue_of_the_new_servers(desk):
    desk.server.is_down = True
    lease = desk.checkout(has_trial=True, timeout=1)
    new = desk.scenario.admin.redirect_to_new_server(ONE_SEAT)
    assert new.checkout("theirs") == 201
    desk.scenario.call_later(3, lambda: new.checkin("theirs"))
    lease.refresh(wait=0.9 * TTL_S)
    assert {each.lease_id for each in desk.scenario.events_of(Waiting)} == {lease.id}
    assert source_of(lease) == "seat"
    assert new.seats_in_use() == 1


def test_refresh_uses_the_place_that_its_lease_has_in_the_queue(scenario):  # noqa: F811
    lease = scenario.checkout()
    lease.touch()
    scenario.simulation.advance(IDLE_TIMEOUT_S + 5)
    assert scenario.old_server.checkout("theirs", count=2, for_s=3600) == 201
    lease.touch()
    scenario.simulation.advance(1)
    scenario.call_later(3, lambda: scenario.old_server.checkin("theirs"))
    lease.refresh(wait=30)
    assert {(each.position, each.of) for each in scenario.events_of(Waiting)} == {(1, 1)}
    assert lease.valid is True
    assert scenario.old_server.seats_in_use() == 1
    assert len(scenario.events_of(Reacquired)) == 1


def test_refresh_gives_a_new_seat_to_a_lease_that_the_administrator_has_removed(desk):
    lease = desk.checkout()
    user = lease._record.holder.user
    desk.server.run(desk.server.admin.remove(feature="F", user=user, host=None, force=True))
    desk.simulation.advance(TTL_S / 2)
    assert not lease.valid
    lease.refresh()
    assert lease.valid


def test_refresh_tells_that_the_servers_have_kept_the_seat_of_a_lost_lease(desk):
    lease, computer = desk.checkout(), desk.simulation.current_process.computer
    computer.network_fault, computer.network_fault_until = "drop-responses", inf
    desk.simulation.advance(TTL_S + 2)
    computer.network_fault = ""
    lease.refresh()
    assert [each.same_seat for each in desk.scenario.events_of(Reacquired)] == [True]


def test_a_trial_remembers_why_refresh_got_no_seat(desk):
    desk.server.is_down = True
    lease = desk.checkout(has_trial=True, timeout=1)
    desk.server.is_down = False
    assert desk.server.checkout("theirs", count=2) == 201
    with pytest.raises(SeatsTaken):
        lease.refresh(wait=0)
    assert isinstance(get_last_denial(lease), SeatsTaken)


def test_refresh_says_that_its_client_was_closed_meanwhile(desk):
    lease, desk.server.is_down = desk.scenario.checkout(reacquire="never"), True
    desk.simulation.suspend_clients(3 * TTL_S)
    desk.scenario.call_later(0.5, lambda: desk.scenario.client.close(timeout=0))
    with pytest.raises(ClientClosed):
        lease.refresh(timeout=2)


def test_refresh_has_one_timeout_to_find_the_new_servers_and_to_get_a_seat(desk, monkeypatch):
    lease, new = desk.checkout(), desk.scenario.admin.redirect_to_new_server(TWO_SEATS)
    drop_checkout_responses(monkeypatch, desk.scenario.admin.hostnames[0])
    new.is_down, began = True, desk.simulation.now
    desk.scenario.call_later(1.5, lambda: setattr(new, "is_down", False))
    with pytest.raises(TriadUnavailable):
        lease.refresh(timeout=5)
    assert desk.simulation.now - began == pytest.approx(5, abs=0.2)


@pytest.mark.parametrize("has_loan", [False, True])
def test_refresh_leads_the_client_to_the_servers_that_the_file_names(desk, has_loan):
    lease, admin = desk.scenario.checkout(), desk.scenario.admin
    lease.borrow(for_s=3600) if has_loan else None
    admin.rename_server(keep_old_names=True) if has_loan else admin.redirect_to_new_server(
        TWO_SEATS
    )
    lease.refresh()
    assert desk.scenario.client.config.servername.endpoints[0].host == admin.hostnames[0]


def test_a_lease_follows_the_file_that_refresh_has_taken_from_a_variable(desk, monkeypatch):
    admin, first = desk.scenario.admin, desk.scenario.directory / "first.ini"
    first.write_text(admin.ini_path.read_text())
    monkeypatch.setenv("PALCLIENT_INI", str(first))
    lease = desk.scenario.checkout(Client(publisher_keys=[desk.simulation.publisher_key.public]))
    monkeypatch.setenv("PALCLIENT_INI", str(admin.ini_path))
    second = admin.redirect_to_new_server(ONE_SEAT)
    lease.refresh()
    third, second.is_down = admin.redirect_to_new_server(ONE_SEAT), True
    desk.simulation.advance(TTL_S * 0.8)
    assert third.seats_in_use() == 1
    assert desk.server.seats_in_use() == 0


@pytest.mark.parametrize("call", ["refresh", "borrow", "claim"])
def test_a_lease_that_shares_its_session_takes_its_seat_along(scenario, call):  # noqa: F811
    admin, other_ini = scenario.admin, scenario.directory / "other.ini"
    other_ini.write_text(admin.ini_path.read_text())
    scenario.simulation.track_lease(
        palclient.checkout("F", **admin.client_options | {"ini": other_ini})
    )
    lease = scenario.simulation.track_lease(palclient.checkout("F", **admin.client_options))
    if call == "claim":
        lease.touch()
        scenario.simulation.advance(IDLE_TIMEOUT_S + 5)
        admin.secure_server(has_tls=False)
        lease.touch()
        scenario.simulation.advance(0.1)
    else:
        admin.rename_server()
        lease.refresh() if call == "refresh" else lease.borrow(for_s=3600)
    assert lease.valid is True
    assert lease.is_borrowed == (call == "borrow")
    assert scenario.old_server.seats_in_use() == 2


# --- to other servers -----------------------------------------------------------------------------


def test_one_denial_stands_for_the_leases_of_its_kind_only(desk, asked):
    admin = desk.scenario.admin
    desk.server.is_down, old = True, admin.redirect_to_new_server({"seats": 9})
    pairs, single = [desk.scenario.checkout(count=2) for _ in range(3)], desk.scenario.checkout()
    old.is_down, new = True, admin.redirect_to_new_server(ONE_SEAT)
    desk.simulation.advance(TTL_S - 5)
    assert new.seats_in_use() == 1
    asked.clear()
    desk.simulation.advance(40)
    assert [each.valid for each in pairs] == [False] * 3
    assert single.valid is True
    assert 5 <= asked.count((admin.hostnames[0], "PUT")) <= 12  # one in four seconds


def test_a_call_follows_three_changes_of_the_file_at_most(desk):
    admin, sites = desk.scenario.admin, []

    def redirect_again():
        if not sites or sites[-1].read_debug_log().count("DENIED"):
            sites.append(admin.redirect_to_new_server(ONE_SEAT))

    desk.checkout().checkin()
    desk.simulation.after_request = redirect_again
    with pytest.raises(PalError):
        desk.scenario.checkout(count=3, timeout=30)
    assert sum("DENIED" in site.read_debug_log() for site in sites) == 3


def test_the_wait_in_a_queue_does_not_begin_again_at_the_new_servers(desk):
    def redirect():
        desk.server.is_down = True
        assert desk.scenario.admin.redirect_to_new_server(ONE_SEAT).checkout("theirs") == 201

    assert desk.server.checkout("theirs", count=2) == 201
    desk.scenario.call_later(20, redirect)
    began = desk.simulation.now
    with pytest.raises(SeatsTaken):
        desk.scenario.checkout(wait=40, timeout=10)
    assert desk.simulation.now - began == pytest.approx(40, abs=1)


def test_typed_servers_that_are_full_leave_the_client_and_its_seat_where_they_are(desk):
    lease = desk.scenario.checkout()
    new = desk.simulation.add_server(
        desk.scenario.directory / "new", "new.invalid", ONE_SEAT
    ).start()
    assert new.checkout("theirs") == 201
    typed = ServerOverride(servername=palclient.parse_servername("27000@new.invalid"))
    session, flow = lease._begin_refresh(1, 0, typed)
    with pytest.raises(SeatsTaken):
        desk.simulation.run_flow(flow, session.transport)
    new.checkin("theirs")
    desk.server.is_down = True
    desk.simulation.advance(TTL_S * 0.8)
    assert lease.valid is True
    assert new.seats_in_use() == 0


def test_servers_that_the_user_has_typed_replace_a_loan(desk):
    lease = desk.checkout()
    lease.borrow(for_s=3600)
    new = desk.simulation.add_server(
        desk.scenario.directory / "new", "new.invalid", ONE_SEAT
    ).start()
    typed = ServerOverride(servername=palclient.parse_servername("27000@new.invalid"))
    session, flow = lease._begin_refresh(1, 0, typed)
    desk.simulation.run_flow(flow, session.transport)
    assert source_of(lease) == "seat"
    assert new.seats_in_use() == 1


def test_servers_that_the_user_has_typed_are_the_only_source_of_refresh(desk):
    def refresh_as_the_dialog():
        typed = ServerOverride(servername=palclient.parse_servername(SERVERNAME))
        session, flow = lease._begin_refresh(1, None, typed)
        desk.simulation.run_flow(flow, session.transport)

    desk.buy({})
    lease = desk.checkout()
    for _ in range(2):
        refresh_as_the_dialog()
        assert source_of(lease) == "seat"
        assert desk.server.seats_in_use() == 1
    lease.refresh()
    desk.server.is_down = True
    with pytest.raises(TriadUnavailable):
        refresh_as_the_dialog()
    assert source_of(lease) == "file"


def test_refresh_takes_no_other_lease_to_the_servers_of_a_new_variable(desk, monkeypatch):
    monkeypatch.setenv("PALCLIENT_INI", str(desk.scenario.admin.ini_path))
    client = Client(publisher_keys=[desk.simulation.publisher_key.public])
    moved, other = desk.scenario.checkout(client), desk.scenario.checkout(client)
    new = desk.simulation.add_server(
        desk.scenario.directory / "new", "new.invalid", ONE_SEAT
    ).start()
    assert new.checkout("theirs") == 201
    (ini := desk.scenario.directory / "new.ini").write_text(
        "[License]\nSERVERNAME=27000@new.invalid\n"
    )
    monkeypatch.setenv("PALCLIENT_INI", str(ini))
    with pytest.raises(SeatsTaken):
        moved.refresh(wait=0)
    new.checkin("theirs")
    desk.server.is_down = True
    desk.simulation.advance(TTL_S + 10)
    assert other.valid is False
    assert new.seats_in_use() == 0


def test_a_lease_that_is_returned_after_an_unanswered_refresh_leaves_no_seat(desk):
    lease, computer = desk.checkout(reacquire="never"), desk.simulation.current_process.computer
    computer.network_fault, computer.network_fault_until = "offline", inf
    desk.simulation.advance(3 * TTL_S)
    computer.network_fault = "drop-responses"
    with pytest.raises(TriadUnavailable):
        lease.refresh(timeout=1)
    assert desk.server.seats_in_use() == 1
    computer.network_fault = ""
    lease.checkin()
    desk.simulation.advance(5)
    assert desk.server.seats_in_use() == 0


@pytest.mark.parametrize("later_s", [0, 1, 2, 3])
def test_a_caller_does_not_wait_for_the_next_look_of_a_lease_without_a_seat(desk, later_s):
    desk.scenario.checkout()
    desk.server.is_down = True
    desk.simulation.advance(TTL_S + 5)
    desk.scenario.call_later(
        later_s + 0.1, lambda: desk.scenario.admin.redirect_to_new_server(TWO_SEATS)
    )
    began = desk.simulation.now
    assert desk.scenario.checkout(timeout=30).valid
    assert desk.simulation.now - began < later_s + 1.5

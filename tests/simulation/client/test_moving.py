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
PERPETUAL = {}
# The simulation starts at noon on this day.
TODAY = date(2030, 3, 1)
TOMORROW = date(2030, 3, 2)


class MultiSourceApplication:
    """An application with a server, a trial, and a license file that is not installed yet."""

    def __init__(self, redirect_scenario):
        self.scenario = redirect_scenario
        self.simulation = redirect_scenario.simulation
        self.server = redirect_scenario.old_server
        self.license_path = redirect_scenario.directory / "own.lic"
        self.trial_path = redirect_scenario.directory / "trial.lic"
        self.trial_path.write_text(self.issue_license(None, trial_days=30))
        # Remove the scenario's idle timeout.
        self.server.options.write_text("")
        self.server.stop()
        self.server.start()

    def issue_license(self, hostid, **terms):
        """Return the text of a node-locked license or trial for feature F."""
        features = [Feature("F", **terms)]
        return issue_on(
            None, self.simulation.publisher_key, vendor="acme", features=features, hostid=hostid
        )

    def install_license(self, *lines):
        """Write a node-locked license with one line per dict of terms."""
        self.license_path.write_text(
            "".join(
                self.issue_license(palclient.computer_id(), **line_terms) for line_terms in lines
            )
        )

    def checkout(self, *, has_trial=False, **arguments):
        """Check out with a new client, clear the recorded events, and return the lease."""
        trial = self.trial_path if has_trial else None
        client = Client(
            license_file=self.license_path, trial_file=trial, **self.scenario.admin.client_options
        )
        lease = self.scenario.checkout(client, **arguments)
        self.scenario.events.clear()
        return lease

    def sleep_until_midnight(self, before_s):
        """Suspend the computer until ``before_s`` seconds before the date changes."""
        self.simulation.suspend_clients(DAY_S - self.simulation.wall_s % DAY_S - before_s)

    def sources_over_time(self, lease, seconds):
        """Advance the clock second by second, and return the lease's distinct sources in order."""
        sources = []
        for _ in range(seconds):
            self.simulation.advance(1)
            sources.append(source_of(lease))
        return list(dict.fromkeys(sources))


def source_of(lease):
    """Return where a lease's license comes from, or None if the lease is invalid."""
    if not lease.valid:
        return None
    if lease.is_trial:
        return "trial"
    if lease.is_local:
        return "node-locked"
    return "borrowed" if lease.is_borrowed else "floating"


@pytest.fixture
def app(scenario):  # noqa: F811
    return MultiSourceApplication(scenario)


@pytest.fixture
def request_log(monkeypatch):
    """The host and the method of each request from now on."""
    requests = []
    original_exchange = SimulatedTransport.exchange

    def exchange(transport, pending_request, wakeup):
        requests.append((pending_request.endpoint.host, pending_request.request.method))
        return original_exchange(transport, pending_request, wakeup)

    monkeypatch.setattr(SimulatedTransport, "exchange", exchange)
    return requests


# --- the end of a source --------------------------------------------------------------------------


@pytest.mark.parametrize("has_trial", [False, True])
def test_renewed_node_locked_license_takes_over_without_server_request(app, request_log, has_trial):
    app.install_license({"expires": TODAY})
    lease = app.checkout(has_trial=has_trial)
    app.install_license({"expires": TODAY}, {"starts": TOMORROW})
    app.sleep_until_midnight(before_s=20)

    assert app.sources_over_time(lease, seconds=30) == ["node-locked"]
    assert request_log == []
    assert lease.expires_in() > DAY_S
    assert len(app.scenario.events_of(Reacquired)) == 1


@pytest.mark.parametrize(
    "reacquire, is_server_down, expected_sources",
    [
        ("auto", False, ["node-locked", "floating"]),
        ("auto", True, ["node-locked", "trial"]),
        ("never", False, ["node-locked", None]),
    ],
)
def test_expiring_node_locked_license_falls_back_to_server_then_trial(
    app, reacquire, is_server_down, expected_sources
):
    app.install_license({"expires": TODAY})
    lease = app.checkout(has_trial=True, reacquire=reacquire)
    app.server.is_down = is_server_down
    app.sleep_until_midnight(before_s=20)
    assert app.sources_over_time(lease, seconds=30) == expected_sources
    assert app.server.seats_in_use() == expected_sources.count("floating")


def test_node_locked_license_expires_even_if_wall_clock_is_frozen(app, monkeypatch):
    app.install_license({"expires": TODAY})
    app.sleep_until_midnight(before_s=20)
    now = app.simulation.wall_s
    app.server.is_down = True
    monkeypatch.setattr(wall_clock, "read_clock", lambda: now)
    lease = app.checkout()

    assert app.sources_over_time(lease, seconds=25) == ["node-locked", None]
    assert lease.valid is False


def test_trial_lease_prefers_newly_installed_license_to_floating_seat(app):
    app.server.is_down = True
    lease = app.checkout(has_trial=True, timeout=1)
    app.server.is_down = False
    app.install_license(PERPETUAL)
    app.simulation.advance(TRIAL_CLAIM_INTERVAL_S + 5)

    assert source_of(lease) == "node-locked"
    assert app.server.seats_in_use() == 0
    assert [event.same_seat for event in app.scenario.events_of(Reacquired)] == [False]


@pytest.mark.parametrize("reacquire, expected_source", [("auto", "node-locked"), ("never", None)])
def test_lost_seat_falls_back_to_installed_license_if_reacquire_allows(
    app, reacquire, expected_source
):
    lease = app.checkout(reacquire=reacquire)
    app.server.is_down = True
    app.install_license(PERPETUAL)
    assert app.sources_over_time(lease, seconds=int(TTL_S) + 5) == ["floating", expected_source]


@pytest.mark.parametrize("offline, expected_source", [("auto", "borrowed"), ("never", None)])
def test_lost_seat_falls_back_to_borrowed_seat_if_offline_option_allows(
    app, offline, expected_source
):
    app.scenario.client.borrow("F", for_s=3600)
    lease = app.checkout(offline=offline)
    app.server.is_down = True
    assert app.sources_over_time(lease, seconds=int(TTL_S) + 5) == ["floating", expected_source]


def test_trial_does_not_replace_borrowed_seat_before_expiry(app):
    lease = app.checkout(has_trial=True)
    lease.borrow(for_s=100)
    app.server.is_down = True
    app.simulation.advance(80)
    assert app.sources_over_time(lease, seconds=19) == ["borrowed"]


def test_trial_without_license_file_switches_to_seat_before_expiry(app):
    app.server.is_down = True
    app.trial_path.write_text(app.issue_license(None, trial_days=1))
    lease = app.scenario.checkout(
        Client(trial_file=app.trial_path, **app.scenario.admin.client_options), timeout=1
    )
    app.simulation.suspend_clients(lease.expires_in() - 20)
    app.simulation.advance(8)
    app.server.is_down = False

    assert app.sources_over_time(lease, seconds=10) == ["trial", "floating"]


def test_expiring_license_prefers_floating_seat_to_trial_in_same_file(app):
    app.install_license({"expires": TODAY})
    app.license_path.write_text(app.license_path.read_text() + app.trial_path.read_text())
    lease = app.checkout(has_trial=True)
    app.sleep_until_midnight(before_s=12)
    assert app.sources_over_time(lease, seconds=5) == ["node-locked", "floating"]


def test_trial_lease_prefers_free_seat_to_unused_borrowed_seat(app):
    app.server.is_down = True
    lease = app.checkout(has_trial=True, timeout=1)
    app.server.is_down = False
    app.scenario.client.borrow("F", for_s=3600)
    app.simulation.advance(TRIAL_CLAIM_INTERVAL_S + 5)
    assert source_of(lease) == "floating"


@pytest.mark.parametrize("has_trial, fallback_source", [(False, None), (True, "trial")])
def test_expired_license_switches_to_seat_once_server_is_configured(
    app, has_trial, fallback_source
):
    app.install_license({"expires": TODAY})
    app.scenario.admin.ini_path.unlink()
    app.sleep_until_midnight(before_s=1.5)
    lease = app.checkout(has_trial=has_trial)
    assert app.sources_over_time(lease, seconds=10) == ["node-locked", fallback_source]

    app.scenario.admin.write_ini()
    app.simulation.advance(TRIAL_CLAIM_INTERVAL_S if has_trial else 10)
    assert source_of(lease) == "floating"


def test_license_expiring_during_sleep_switches_to_trial_without_gap(app):
    app.install_license({"expires": TODAY})
    app.scenario.admin.ini_path.unlink()
    lease = app.checkout(has_trial=True)
    app.sleep_until_midnight(before_s=-1)
    assert lease.valid is True
    assert lease.is_trial is True


def test_license_stays_valid_until_lagging_wall_clock_reaches_expiry(app, monkeypatch):
    app.install_license({"expires": TODAY})
    app.sleep_until_midnight(before_s=5.5)
    lease = app.checkout()
    app.server.is_down = True
    monkeypatch.setattr(wall_clock, "read_clock", lambda: app.simulation.wall_s - 2)

    assert app.sources_over_time(lease, seconds=7) == ["node-locked"]
    assert app.sources_over_time(lease, seconds=1) == [None]


def test_seat_expired_during_sleep_is_reclaimed_before_trial_is_used(app):
    lease = app.checkout(has_trial=True)
    app.simulation.advance(1)
    app.simulation.suspend_clients(3 * TTL_S)
    assert source_of(lease) is None
    assert app.sources_over_time(lease, seconds=1) == ["floating"]

    app.server.is_down = True
    assert app.sources_over_time(lease, seconds=int(TTL_S) + 2) == ["floating", "trial"]
    # Only the sleep caused a Lost event. The switch to the trial had no gap.
    assert app.scenario.events_of(palclient.Lost)[1:] == []


def test_borrowing_does_not_affect_node_locked_lease_of_same_client(app):
    client = Client(license_file=app.license_path, **app.scenario.admin.client_options)
    borrowed_lease = app.scenario.checkout(client)
    borrowed_lease.borrow(for_s=3600)
    app.install_license(PERPETUAL)
    node_locked_lease = app.scenario.checkout(client)
    borrowed_lease.borrow(for_s=7200)
    assert round(borrowed_lease.expires_in(), -2) == 7200
    assert source_of(node_locked_lease) == "node-locked"

    borrowed_lease.checkin()
    client.borrow("F", for_s=3600)
    assert source_of(node_locked_lease) == "node-locked"


# --- refresh --------------------------------------------------------------------------------------


def test_refresh_emits_reacquired_only_if_license_changed(app):
    lease = app.checkout()
    for new_terms, total_events in [({"expires": TODAY}, 1), (None, 1), ({"expires": TOMORROW}, 2)]:
        if new_terms:
            app.install_license(new_terms)
        lease.refresh()
        app.simulation.advance(1)
        assert source_of(lease) == "node-locked"
        assert len(app.scenario.events_of(Reacquired)) == total_events
        assert app.server.seats_in_use() == 0


def test_refresh_sends_request_for_floating_seat_but_not_borrowed_seat(app, request_log):
    lease = app.checkout()
    for expected_source, methods in (("floating", ["PUT"]), ("borrowed", [])):
        request_log.clear()
        app.scenario.events.clear()
        lease.refresh()
        assert [method for _, method in request_log] == methods
        assert source_of(lease) == expected_source
        assert app.server.seats_in_use() == 1
        assert app.scenario.events == []
        # For the second iteration.
        lease.borrow(for_s=3600)


def test_refresh_of_borrowed_seat_waits_2_seconds_for_unresponsive_server(app):
    lease = app.checkout()
    lease.borrow(for_s=3600)
    app.scenario.admin.redirect_to_new_server(TWO_SEATS)
    app.simulation.current_process.computer.network_fault = "drop-responses"
    app.simulation.current_process.computer.network_fault_until = inf
    started_at = app.simulation.now
    lease.refresh(timeout=30)

    assert source_of(lease) == "borrowed"
    assert app.simulation.now - started_at <= 2.1


def test_offline_refresh_keeps_expiry_of_borrowed_seat(app):
    lease = app.checkout()
    app.scenario.client.borrow("F", for_s=3600)
    app.server.is_down = True
    app.simulation.advance(TTL_S + 5)
    lease.refresh(timeout=1)

    assert source_of(lease) == "borrowed"
    # The hour, minus the 65 s that have passed.
    assert round(lease.expires_in(), -2) == 3500


def test_refresh_with_invalid_ini_raises_and_keeps_seat(app):
    lease = app.checkout()
    app.scenario.admin.write_ini("[License]\nSERVERNAME=@@\n")
    with pytest.raises(ConfigError):
        lease.refresh()
    assert app.scenario.stays_valid_over_time(lease)


def test_refresh_switches_trial_to_seat_only_if_server_is_up(app):
    app.server.is_down = True
    lease = app.checkout(has_trial=True, timeout=1)
    lease.refresh(timeout=1)
    assert source_of(lease) == "trial"
    assert app.scenario.events_of(Reacquired) == []

    app.server.is_down = False
    lease.refresh()
    assert source_of(lease) == "floating"
    assert app.server.seats_in_use() == 1


def test_refresh_of_lost_lease_raises_current_error_until_seat_is_free(app):
    lease = app.checkout()
    app.server.is_down = True
    app.simulation.advance(3 * TTL_S)
    started_at = app.simulation.now
    with pytest.raises(TriadUnavailable):
        lease.refresh(timeout=3)
    assert app.simulation.now - started_at <= 3.1

    app.simulation.sync_server_clocks()
    assert app.server.checkout("other-user", count=2) == 201
    app.server.is_down = False
    with pytest.raises(SeatsTaken):
        lease.refresh()

    app.server.checkin("other-user")
    lease.refresh()
    assert source_of(lease) == "floating"
    assert app.server.seats_in_use() == 1


def test_refresh_to_node_locked_license_unlocks_borrowed_seat(app):
    lease = app.checkout()
    lease.borrow(for_s=3600)
    app.install_license(PERPETUAL)
    lease.refresh()
    assert source_of(lease) == "node-locked"
    assert source_of(app.scenario.checkout(offline="prefer")) == "borrowed"


@pytest.mark.parametrize("is_used, expected_source", [(False, "borrowed"), (True, "floating")])
def test_refresh_of_trial_prefers_borrowed_seat_only_if_unused(app, is_used, expected_source):
    app.server.is_down = True
    lease = app.checkout(has_trial=True, timeout=1, offline="prefer")
    app.server.is_down = False
    if is_used:
        app.scenario.checkout().borrow(for_s=3600)
    else:
        app.scenario.client.borrow("F", for_s=3600)
    lease.refresh()
    assert source_of(lease) == expected_source


def test_refresh_of_trial_returns_seat_if_response_is_lost(app, monkeypatch):
    app.server.is_down = True
    lease = app.checkout(has_trial=True, timeout=1)
    app.server.is_down = False
    drop_times = drop_checkout_responses(monkeypatch, "127.0.0.1")
    lease.refresh(timeout=1)
    app.simulation.advance(1)

    assert drop_times
    assert source_of(lease) == "trial"
    assert app.server.seats_in_use() == 0


def test_refresh_of_trial_queues_on_new_server(app):
    app.server.is_down = True
    lease = app.checkout(has_trial=True, timeout=1)
    new_server = app.scenario.admin.redirect_to_new_server(ONE_SEAT)
    assert new_server.checkout("other-user") == 201
    app.scenario.call_later(3, lambda: new_server.checkin("other-user"))
    lease.refresh(wait=0.9 * TTL_S)

    assert {event.lease_id for event in app.scenario.events_of(Waiting)} == {lease.id}
    assert source_of(lease) == "floating"
    assert new_server.seats_in_use() == 1


def test_refresh_reuses_queue_position_of_reactivated_lease(scenario):  # noqa: F811
    lease = scenario.checkout()
    lease.touch()
    scenario.simulation.advance(IDLE_TIMEOUT_S + 5)
    assert scenario.old_server.checkout("other-user", count=2, for_s=3600) == 201
    lease.touch()
    scenario.simulation.advance(1)
    scenario.call_later(3, lambda: scenario.old_server.checkin("other-user"))
    lease.refresh(wait=30)

    assert {(event.position, event.of) for event in scenario.events_of(Waiting)} == {(1, 1)}
    assert lease.valid is True
    assert scenario.old_server.seats_in_use() == 1
    assert len(scenario.events_of(Reacquired)) == 1


def test_refresh_gets_new_seat_after_removal_by_administrator(app):
    lease = app.checkout()
    user = lease._record.holder.user
    app.server.run(app.server.admin.remove(feature="F", user=user, host=None, force=True))
    app.simulation.advance(TTL_S / 2)
    assert not lease.valid

    lease.refresh()
    assert lease.valid


def test_refresh_reports_same_seat_if_server_kept_lost_lease(app):
    lease = app.checkout()
    computer = app.simulation.current_process.computer
    computer.network_fault = "drop-responses"
    computer.network_fault_until = inf
    app.simulation.advance(TTL_S + 2)
    computer.network_fault = ""
    lease.refresh()

    assert [event.same_seat for event in app.scenario.events_of(Reacquired)] == [True]


def test_trial_lease_records_denial_from_refresh(app):
    app.server.is_down = True
    lease = app.checkout(has_trial=True, timeout=1)
    app.server.is_down = False
    assert app.server.checkout("other-user", count=2) == 201
    with pytest.raises(SeatsTaken):
        lease.refresh(wait=0)
    assert isinstance(get_last_denial(lease), SeatsTaken)


def test_refresh_raises_client_closed_if_client_closes_during_call(app):
    lease = app.scenario.checkout(reacquire="never")
    app.server.is_down = True
    app.simulation.suspend_clients(3 * TTL_S)
    app.scenario.call_later(0.5, lambda: app.scenario.client.close(timeout=0))
    with pytest.raises(ClientClosed):
        lease.refresh(timeout=2)


def test_refresh_timeout_covers_both_server_discovery_and_checkout(app, monkeypatch):
    lease = app.checkout()
    new_server = app.scenario.admin.redirect_to_new_server(TWO_SEATS)
    drop_checkout_responses(monkeypatch, app.scenario.admin.hostnames[0])
    new_server.is_down = True
    started_at = app.simulation.now
    app.scenario.call_later(1.5, lambda: setattr(new_server, "is_down", False))

    with pytest.raises(TriadUnavailable):
        lease.refresh(timeout=5)
    assert app.simulation.now - started_at == pytest.approx(5, abs=0.2)


@pytest.mark.parametrize("is_borrowed", [False, True])
def test_refresh_switches_client_config_to_redirected_servers(app, is_borrowed):
    lease = app.scenario.checkout()
    admin = app.scenario.admin
    if is_borrowed:
        lease.borrow(for_s=3600)
        admin.rename_server(keep_old_names=True)
    else:
        admin.redirect_to_new_server(TWO_SEATS)
    lease.refresh()
    assert app.scenario.client.config.servername.endpoints[0].host == admin.hostnames[0]


def test_lease_follows_ini_file_that_refresh_read_from_environment(app, monkeypatch):
    admin = app.scenario.admin
    first_ini = app.scenario.directory / "first.ini"
    first_ini.write_text(admin.ini_path.read_text())
    monkeypatch.setenv("PALCLIENT_INI", str(first_ini))
    lease = app.scenario.checkout(Client(publisher_keys=[app.simulation.publisher_key.public]))
    monkeypatch.setenv("PALCLIENT_INI", str(admin.ini_path))
    second_server = admin.redirect_to_new_server(ONE_SEAT)
    lease.refresh()
    third_server = admin.redirect_to_new_server(ONE_SEAT)
    second_server.is_down = True
    app.simulation.advance(TTL_S * 0.8)

    assert third_server.seats_in_use() == 1
    assert app.server.seats_in_use() == 0


@pytest.mark.parametrize("call", ["refresh", "borrow", "claim"])
def test_lease_keeps_one_seat_when_new_settings_split_shared_session(scenario, call):  # noqa: F811
    """Two leases use the same server through different INI files, and only one file changes."""
    admin = scenario.admin
    other_ini = scenario.directory / "other.ini"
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
        if call == "refresh":
            lease.refresh()
        else:
            lease.borrow(for_s=3600)

    assert lease.valid is True
    assert lease.is_borrowed == (call == "borrow")
    assert scenario.old_server.seats_in_use() == 2


# --- to other servers -----------------------------------------------------------------------------


def test_denied_move_holds_back_only_leases_with_same_seat_count(app, request_log):
    """The new server has one seat. Two-seat leases share one retry, and the other one moves."""
    admin = app.scenario.admin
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


def test_checkout_follows_at_most_three_redirects(app):
    admin = app.scenario.admin
    new_servers = []

    def redirect_after_denial():
        if not new_servers or new_servers[-1].read_debug_log().count("DENIED"):
            new_servers.append(admin.redirect_to_new_server(ONE_SEAT))

    app.checkout().checkin()
    app.simulation.after_request = redirect_after_denial

    with pytest.raises(PalError):
        app.scenario.checkout(count=3, timeout=30)
    assert sum("DENIED" in server.read_debug_log() for server in new_servers) == 3


def test_redirect_does_not_restart_queue_wait(app):
    def redirect():
        app.server.is_down = True
        assert app.scenario.admin.redirect_to_new_server(ONE_SEAT).checkout("other-user") == 201

    assert app.server.checkout("other-user", count=2) == 201
    app.scenario.call_later(20, redirect)
    started_at = app.simulation.now
    with pytest.raises(SeatsTaken):
        app.scenario.checkout(wait=40, timeout=10)
    assert app.simulation.now - started_at == pytest.approx(40, abs=1)


def test_denied_server_override_is_not_used_later(app):
    """The user enters a full server in the license dialog. The lease must not fail over to it."""
    lease = app.scenario.checkout()
    new_server = app.simulation.add_server(
        app.scenario.directory / "new", "new.invalid", ONE_SEAT
    ).start()
    assert new_server.checkout("other-user") == 201
    override = ServerOverride(servername=palclient.parse_servername("27000@new.invalid"))
    cluster_session, flow = lease._begin_refresh(timeout=1, wait=0, override=override)
    with pytest.raises(SeatsTaken):
        app.simulation.run_flow(flow, cluster_session.transport)

    new_server.checkin("other-user")
    app.server.is_down = True
    app.simulation.advance(TTL_S * 0.8)
    assert lease.valid is True
    assert new_server.seats_in_use() == 0


def test_server_override_replaces_borrowed_seat(app):
    lease = app.checkout()
    lease.borrow(for_s=3600)
    new_server = app.simulation.add_server(
        app.scenario.directory / "new", "new.invalid", ONE_SEAT
    ).start()
    override = ServerOverride(servername=palclient.parse_servername("27000@new.invalid"))
    cluster_session, flow = lease._begin_refresh(timeout=1, wait=0, override=override)
    app.simulation.run_flow(flow, cluster_session.transport)

    assert source_of(lease) == "floating"
    assert new_server.seats_in_use() == 1


def test_refresh_with_server_override_ignores_node_locked_license(app):
    def refresh_with_override():
        override = ServerOverride(servername=palclient.parse_servername(SERVERNAME))
        cluster_session, flow = lease._begin_refresh(timeout=1, wait=None, override=override)
        app.simulation.run_flow(flow, cluster_session.transport)

    app.install_license(PERPETUAL)
    lease = app.checkout()
    for _ in range(2):
        refresh_with_override()
        assert source_of(lease) == "floating"
        assert app.server.seats_in_use() == 1

    # A plain refresh returns to the license, which then does not hide the server's failure.
    lease.refresh()
    app.server.is_down = True
    with pytest.raises(TriadUnavailable):
        refresh_with_override()
    assert source_of(lease) == "node-locked"


def test_denied_refresh_with_new_environment_does_not_redirect_other_lease(app, monkeypatch):
    monkeypatch.setenv("PALCLIENT_INI", str(app.scenario.admin.ini_path))
    client = Client(publisher_keys=[app.simulation.publisher_key.public])
    refreshed_lease = app.scenario.checkout(client)
    other_lease = app.scenario.checkout(client)
    new_server = app.simulation.add_server(
        app.scenario.directory / "new", "new.invalid", ONE_SEAT
    ).start()
    assert new_server.checkout("other-user") == 201
    ini = app.scenario.directory / "new.ini"
    (ini.write_text("[License]\nSERVERNAME=27000@new.invalid\n"))
    monkeypatch.setenv("PALCLIENT_INI", str(ini))
    with pytest.raises(SeatsTaken):
        refreshed_lease.refresh(wait=0)

    new_server.checkin("other-user")
    app.server.is_down = True
    app.simulation.advance(TTL_S + 10)
    assert other_lease.valid is False
    assert new_server.seats_in_use() == 0


def test_checkin_after_timed_out_refresh_frees_unconfirmed_seat(app):
    lease = app.checkout(reacquire="never")
    computer = app.simulation.current_process.computer
    computer.network_fault = "offline"
    computer.network_fault_until = inf
    app.simulation.advance(3 * TTL_S)
    computer.network_fault = "drop-responses"
    with pytest.raises(TriadUnavailable):
        lease.refresh(timeout=1)
    assert app.server.seats_in_use() == 1

    computer.network_fault = ""
    lease.checkin()
    app.simulation.advance(5)
    assert app.server.seats_in_use() == 0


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

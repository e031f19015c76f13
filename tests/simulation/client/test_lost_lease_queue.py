"""A lost lease takes its turn in the queue, unless that would harm its process or its site."""

import shutil
from dataclasses import replace

import pytest

import palclient
from palclient import Client, LeaseLost, Lost, Reacquired, SeatsTaken, Waiting
from palclient.core.leases import queue_policy
from palserver.licensing.handlers.checkouts import CheckoutHandler
from palserver.model.requests import Checkout, Usage
from tests.simulation.client.helpers import PERPETUAL
from tests.support.simulated import clients
from tests.support.simulated.clients import TTL_S
from tests.support.simulated.redirects import IDLE_TIMEOUT_S, ONE_SEAT

# Long enough for every lost lease to send another request.
RETRY_S = 7


class BusySite:
    """An application of the user "me", and other users' jobs that hold seats or queue for them."""

    def __init__(self, scenario):
        self.scenario = scenario
        self.simulation = scenario.simulation
        self.client = self.make_client()
        self._jobs = {}
        self._poll_jobs()

    @property
    def server(self):
        """The server that the INI file points to."""
        return self.scenario.admin.server

    def make_client(self):
        """Return another client of the application."""
        return Client(
            ini=self.scenario.admin.ini_path, holder=palclient.Holder(user="me", host="pc")
        )

    def configure(self, seats=1, options="", *, license_lines="INCREMENT F {terms}"):
        """Restart the server with another license and options file."""
        server = self.server
        server.stop()
        server.settings = replace(server.settings, server_key=None)
        server.write_license()
        terms = f"{server.vendor} 1.0 permanent {seats} SIGN=0123ABCD"
        lines = license_lines.format(vendor=server.vendor, terms=terms)
        server.license.write_text(f"{server.license.read_text()}{lines}\n")
        server.options.write_text(options)
        server.start()

    def checkout(self, **arguments):
        """Check out F with the application's first client."""
        return self.scenario.checkout(self.client, **arguments)

    def sleep(self):
        """Suspend the application until its leases have expired, and clear its events."""
        self.scenario.events.clear()
        self.simulation.suspend_clients(2 * TTL_S)

    def start_jobs(self, *names, feature="F", count=1, user=None):
        """Start jobs that take seats, or else queue, until they are finished."""
        for name in names:
            holder = {"user": user or name, "host": "pc"}
            self._jobs[name] = Checkout(
                id=name, feature=feature, version="1.0", count=count, holder=holder, queue=True
            )
            self.server.request(self._jobs[name])

    def finish_jobs(self, *names):
        """Release the jobs' seats or queue positions."""
        for name in names:
            del self._jobs[name]
        self.server.checkin(*names)

    def _poll_jobs(self):
        self.simulation.sync_server_clocks()
        for request in self._jobs.values():
            self.server.request(request)
        self.scenario.call_later(5, self._poll_jobs)

    def advance(self, seconds=RETRY_S):
        """Let the application and the jobs run."""
        self.simulation.advance(seconds)

    def count_queued(self):
        """Return the number of queue entries on the server."""
        self.server.request(Usage())
        return sum(pool["queued"] for pool in self.server.last_response["features"])

    def lose_seat(self, lease, interrupt=sleep):
        """Make a lease lose the only seat to "holder", and queue between "first" and "later"."""
        interrupt(self)
        self.start_jobs("holder", "first")
        for _ in range(20):
            if not self.scenario.events_of(Waiting):
                self.advance()
        self.start_jobs("later")
        assert self.count_queued() == 3
        return lease


@pytest.fixture
def site(scenario):
    site = BusySite(scenario)
    site.configure()
    return site


@pytest.fixture
def seat(site, monkeypatch):
    """`palclient.seat` for F, without the clients and leases that other tests have cached."""
    monkeypatch.setattr("palclient.client.default_clients._default_clients", {})
    monkeypatch.setattr("palclient.client.shared_lease._managers", {})

    def seat(**arguments):
        lease = palclient.seat("F", ini=site.scenario.admin.ini_path, **arguments)
        site.simulation.track_lease(lease._shared.lease)
        return site.simulation.track_lease(lease)

    return seat


def get_loss(lease):
    with pytest.raises(LeaseLost) as raised:
        lease.ensure_held()
    return raised.value


def disconnect(site):
    site.server.is_down = True
    site.advance(TTL_S + 10)
    site.server.is_down = False


def wipe_server(site):
    site.server.stop()
    shutil.rmtree(site.server.settings.state_dir)
    site.server.settings.state_dir.mkdir()
    site.server.start()


def redirect(site):
    site.server.is_down = True
    site.scenario.admin.redirect_to_new_server(ONE_SEAT)


def become_idle(site, lease):
    """Let a lease release its seat, and then report that its user is back."""
    lease.touch()
    site.advance(IDLE_TIMEOUT_S + 1)
    lease.touch()


@pytest.mark.parametrize("interrupt", [BusySite.sleep, disconnect, wipe_server, redirect])
def test_lost_lease_is_served_in_arrival_order(site, interrupt):
    lease = site.lose_seat(site.checkout(), interrupt)
    site.finish_jobs("holder")
    site.advance(30)
    assert not lease.valid

    site.finish_jobs("first")
    site.advance()
    assert lease.valid
    assert site.count_queued() == 1
    kinds = [type(event) for event in site.scenario.events]
    assert kinds.count(Lost) == 1
    assert kinds.index(Lost) < kinds.index(Waiting) < kinds.index(Reacquired)


def test_lost_lease_keeps_position_when_queue_empties(site):
    lease = site.lose_seat(site.checkout())
    site.finish_jobs("first", "later")
    site.advance(30)
    site.start_jobs("newcomer")
    site.finish_jobs("holder")
    site.advance()

    assert lease.valid


def test_lost_lease_queues_behind_other_component_of_suite(site):
    package = 'PACKAGE S {vendor} 1.0 COMPONENTS="F G" OPTIONS=SUITE SIGN=0123ABCD'
    site.configure(license_lines=package + "\nINCREMENT S {terms}")
    lease = site.checkout()
    site.sleep()
    site.start_jobs("holder", "first", feature="G")
    site.advance()
    site.start_jobs("later", feature="G")
    site.finish_jobs("holder", "first")
    site.advance()

    assert lease.valid


def test_lost_lease_does_not_keep_holder_of_suite_from_another_component(site):
    package = 'PACKAGE S {vendor} 1.0 COMPONENTS="F G" OPTIONS=SUITE SIGN=0123ABCD'
    site.configure(license_lines=package + "\nINCREMENT S {terms} SUITE_DUP_GROUP=U")
    site.checkout()
    site.sleep()
    site.start_jobs("holder", "first", feature="G")
    site.advance()
    site.finish_jobs("first")

    assert site.server.checkout("second", user="holder") == 201


@pytest.mark.parametrize(
    "interrupt, closes_client", [(BusySite.sleep, False), (BusySite.sleep, True), (redirect, False)]
)
def test_checkin_cancels_queue_entry(site, interrupt, closes_client):
    lease = site.lose_seat(site.checkout(), interrupt)
    if closes_client:
        site.client.close()
    else:
        lease.checkin()
    site.advance(5)

    assert site.count_queued() == 2


def test_queued_lease_falls_back_to_new_license_file(site, app):
    site.client = Client(license_file=app.license_path, **site.scenario.admin.client_options)
    site.scenario.admin.redirect_to_new_server(ONE_SEAT)  # Its license is signed.
    lease = site.lose_seat(site.checkout())
    app.install_license(PERPETUAL)
    site.advance()

    assert lease.is_local
    assert isinstance(site.scenario.events[-1], Reacquired)
    assert site.count_queued() == 2


# --- leases that do not queue ---


def test_lease_whose_id_is_rejected_stays_lost(site):
    """Servers respond in the same way after an administrator has removed the seat."""
    lease = site.checkout()
    site.server.checkin(lease.id)
    site.start_jobs("holder", "first")
    site.advance(TTL_S)

    assert get_loss(lease).cause == "id-returned"
    assert site.count_queued() == 1


def test_lost_lease_of_several_seats_leaves_free_seats_to_others(site):
    site.configure(10, "MAX 3 F USER bob\n")
    lease = site.checkout(count=8)
    site.sleep()
    site.start_jobs("holder", "over-max", count=3, user="bob")
    site.advance()

    assert get_loss(lease).user_message.startswith("Too few licenses")
    assert site.server.checkout("newcomer", count=7) == 201


@pytest.mark.parametrize(
    "lease_count, round_trip_s, queued_count",
    [
        (3, 0.2, 3),
        (7, 2.0, 0),
        pytest.param(32, 0.3, 32, marks=pytest.mark.long),
        pytest.param(120, 0.2, 0, marks=pytest.mark.long),
    ],
)
def test_leases_queue_only_if_all_can_keep_positions(
    site, monkeypatch, lease_count, round_trip_s, queued_count
):
    site.configure(lease_count)
    for _ in range(lease_count):
        site.checkout()
    site.sleep()
    monkeypatch.setattr(clients, "LATENCY_S", round_trip_s / 2)
    site.start_jobs("holder", "first", count=lease_count)
    site.advance(45)

    assert site.count_queued() == 1 + queued_count
    positions = {(event.lease_id, event.position) for event in site.scenario.events_of(Waiting)}
    assert len(positions) == queued_count


def test_lease_leaves_queue_when_too_many_others_are_lost(site, monkeypatch):
    site.lose_seat(site.checkout())
    monkeypatch.setattr(queue_policy, "MAX_CLAIMING_LEASES", 0)
    site.advance()

    assert site.count_queued() == 2


@pytest.mark.parametrize("interrupt", [BusySite.sleep, wipe_server, redirect])
def test_lease_with_reacquire_never_does_not_queue(site, interrupt):
    lease = site.checkout(reacquire="never")
    interrupt(site)
    site.start_jobs("holder", "first")
    site.advance(TTL_S + RETRY_S)

    assert not lease.valid
    assert not site.scenario.events_of(Waiting)


def test_lost_lease_does_not_queue_at_older_server(site, monkeypatch):
    monkeypatch.setattr(CheckoutHandler, "_count_queued_others", lambda *_: 0)
    site.checkout()
    site.sleep()
    site.start_jobs("holder", "first")
    site.advance()

    assert site.count_queued() == 1


def test_full_queue_causes_no_busy_loop(site, monkeypatch, request_log):
    monkeypatch.setattr("palserver.licensing.tracking.queue.MAX_QUEUE_LENGTH", 1)
    site.checkout()
    site.sleep()
    site.start_jobs("holder", "first")
    site.advance(1)
    request_log.clear()
    site.advance(1)

    assert request_log == []


@pytest.fixture
def uncontended_lease(site):
    """A lease that has lost its seat to "holder", at a site where nobody queues."""
    lease = site.checkout()
    site.sleep()
    site.start_jobs("holder")
    site.advance()
    return lease


def test_uncontended_lease_leaves_lingering_seat_to_its_user(site):
    site.configure(options="LINGER F 300\n")
    site.checkout()
    site.sleep()
    site.start_jobs("holder")
    site.advance()
    site.finish_jobs("holder")

    assert site.server.checkout("again", user="holder") == 201


@pytest.mark.usefixtures("uncontended_lease")
def test_checkout_without_wait_succeeds_beside_uncontended_lease(site):
    site.finish_jobs("holder")

    assert site.checkout().valid


@pytest.mark.usefixtures("uncontended_lease")
def test_denials_of_uncontended_lease_are_counted(site):
    before = site.server.node.denial_counts["F", "seats-taken"]
    site.advance()

    assert site.server.node.denial_counts["F", "seats-taken"] > before


def test_own_checkout_does_not_make_lease_queue(site, uncontended_lease):
    with pytest.raises(SeatsTaken):
        site.checkout(wait=2 * RETRY_S)
    site.advance()

    assert uncontended_lease.id not in {
        event.lease_id for event in site.scenario.events_of(Waiting)
    }


def test_earlier_contention_does_not_make_lease_queue(site):
    site.lose_seat(site.checkout())
    site.finish_jobs("holder", "first", "later")
    site.advance()
    site.sleep()
    site.start_jobs("next holder")
    site.advance()

    assert site.count_queued() == 0


# --- other calls of the same process ---


@pytest.mark.parametrize("interrupt", [BusySite.sleep, redirect])
@pytest.mark.parametrize("uses_other_client", [False, True])
def test_checkout_does_not_wait_behind_own_lost_lease(site, interrupt, uses_other_client):
    lost_lease = site.lose_seat(site.checkout(), interrupt)
    site.scenario.events.clear()
    for _ in range(50):  # Start just after a poll, so that the lease must be woken.
        if not site.scenario.events_of(Waiting):
            site.advance(0.2)
    site.finish_jobs("holder", "first", "later")
    client = site.make_client() if uses_other_client else site.client

    assert site.scenario.checkout(client, wait=2).valid
    assert not lost_lease.valid


@pytest.mark.usefixtures("isolated_default_clients")
def test_seat_does_not_wait_behind_own_lost_seat(site, seat):
    site.lose_seat(seat())
    site.scenario.call_later(10, lambda: site.finish_jobs("holder", "first", "later"))
    started_at = site.simulation.now

    assert seat(wait=600).valid
    assert site.simulation.now < started_at + 10 + RETRY_S


def test_seat_without_wait_replaces_lost_seat_that_was_checked_in(site, seat):
    site.lose_seat(seat()).checkin()
    site.finish_jobs("holder", "first", "later")

    assert seat().valid


def test_seat_does_not_spend_its_timeout_on_lost_seat(site, seat):
    site.lose_seat(seat()).checkin()
    site.server.is_down = True
    started_at = site.simulation.now
    with pytest.raises(palclient.NoServerReachable):
        seat(timeout=0.5)

    assert site.simulation.now < started_at + 1


def test_lost_lease_still_makes_way_after_its_user_paused(site):
    site.configure(options=f"TIMEOUT F {IDLE_TIMEOUT_S}\n")
    lease = site.lose_seat(site.checkout())
    lease.touch()
    site.advance(IDLE_TIMEOUT_S + RETRY_S)
    assert site.count_queued() == 2
    lease.touch()
    site.advance()
    assert site.count_queued() == 3
    site.scenario.call_later(10, lambda: site.finish_jobs("holder", "first", "later"))

    assert site.checkout(wait=10 + RETRY_S).valid


def test_lease_queues_again_after_own_checkout_gives_up(site):
    lease = site.lose_seat(site.checkout())
    with pytest.raises(SeatsTaken):
        site.checkout(wait=3)
    site.advance()

    assert site.scenario.events[-1] == Waiting(lease_id=lease.id, position=3, of=3)


def test_lease_keeps_position_during_wait_for_other_feature(site):
    site.configure(license_lines="INCREMENT F {terms}\nINCREMENT G {terms}")
    lease = site.lose_seat(site.checkout())
    site.start_jobs("other", feature="G")
    with pytest.raises(SeatsTaken):
        site.client.checkout("G", wait=3)
    site.advance()

    assert site.scenario.events[-1] == Waiting(lease_id=lease.id, position=2, of=3)


@pytest.mark.long(each_python=True)
@pytest.mark.parametrize("interrupt", [BusySite.sleep, redirect])
def test_refresh_keeps_position_of_lost_lease(site, interrupt):
    lease = site.lose_seat(site.checkout(), interrupt)
    site.scenario.call_later(10, lambda: site.finish_jobs("holder", "first"))
    lease.refresh(wait=30)
    site.advance()

    assert lease.valid
    assert site.count_queued() == 1


@pytest.mark.parametrize("is_denied", [False, True])
def test_lease_yields_to_own_checkout_after_refresh_has_finished(site, is_denied):
    """Only a running ``refresh()`` keeps a lost lease ahead of its process's checkouts."""
    lease = site.checkout()
    if is_denied:
        site.lose_seat(lease)
        with pytest.raises(SeatsTaken):
            lease.refresh(wait=3)
    else:
        lease.refresh()
        site.lose_seat(lease)
    site.scenario.call_later(10, lambda: site.finish_jobs("holder", "first", "later"))

    assert site.checkout(wait=10 + RETRY_S).valid
    assert not lease.valid


def test_refresh_does_not_wait_behind_other_lost_lease(site):
    site.configure(2)
    leases = [site.checkout(), site.checkout()]
    site.sleep()
    site.start_jobs("holder", "other holder", "first")
    site.advance()
    site.scenario.call_later(10, lambda: site.finish_jobs("holder", "first"))
    leases[1].refresh(wait=30)

    assert [lease.valid for lease in leases] == [False, True]


def test_idle_lease_keeps_position_during_own_checkout(site):
    site.configure(options=f"TIMEOUT F {IDLE_TIMEOUT_S}\n")
    lease = site.checkout()
    site.lose_seat(lease, lambda _: become_idle(site, lease))
    with pytest.raises(SeatsTaken):
        site.checkout(wait=RETRY_S)
    site.finish_jobs("holder", "first")
    site.advance()

    assert lease.valid


# --- causes ---


@pytest.mark.parametrize("is_idle", [False, True])
def test_loss_follows_changing_cause(site, is_idle):
    site.configure(2, f"MAX 1 F USER me\nRESERVE 1 F USER boss\nTIMEOUT F {IDLE_TIMEOUT_S}\n")
    lease = site.checkout()

    def assert_cause(cause, detail):
        site.advance(2 * RETRY_S)
        error = get_loss(lease)
        event = site.scenario.events[-1]
        assert error.cause == event.reason == cause
        assert detail in event.detail
        assert error.reason.startswith("all seats are taken; it is at place ")
        assert ("all seats are taken" in str(error)) is (cause == "seats-taken")

    if is_idle:
        become_idle(site, lease)
    else:
        site.sleep()
    site.start_jobs("mine", user="me")
    site.start_jobs("first")
    assert_cause("over-max", "Line 1 of the options file")
    site.finish_jobs("mine")
    assert_cause("reserved", "line 2 of the options file")
    site.start_jobs("boss")
    assert_cause("seats-taken", "2 of 2 seats")


@pytest.mark.long(each_python=True)
@pytest.mark.parametrize(
    "options, cause", [("", "seats-taken"), ("RESERVE 1 F USER boss\n", "reserved")]
)
def test_redirected_lease_reports_cause_instead_of_timeout(site, options, cause):
    lease = site.checkout()
    redirect(site)
    site.configure(options=options)
    site.sleep()
    site.start_jobs("holder", "first")
    site.advance(2 * RETRY_S)
    error = get_loss(lease)

    assert site.scenario.events_of(Waiting)[-1].reason == error.cause == cause
    assert "now points to" in error.advice
    assert "Timed out" not in error.advice


@pytest.mark.long(each_python=True)
def test_identical_redirected_leases_each_get_position(site):
    site.configure(2)
    site.checkout()
    site.checkout()
    redirect(site)
    site.start_jobs("holder", "first")
    site.advance(TTL_S + 30)

    assert site.count_queued() == 3


def test_lost_lease_is_not_told_that_pool_is_full_if_too_few_seats_are_free(site):
    site.configure(seats=3)
    lease = site.checkout(count=3)
    site.sleep()
    site.start_jobs("holder")
    site.advance(3 * RETRY_S)
    error = get_loss(lease)
    assert error.cause == "seats-taken"
    assert error.user_message.startswith("Too few licenses")

"""A queued checkout outlasts an outage of its server, unless the caller passed a timeout."""

import logging
from functools import partial
from types import SimpleNamespace

import pytest

import palclient
from palclient import CheckoutTimeout, Client, SeatsTaken, Waiting, cli
from palclient.cli.exec import ChildProcess, make_loss_listener
from palclient.cli.exit_codes import ExitCode
from palclient.core import queue_outage
from palserver.model.requests import Usage
from tests.support.simulated.redirects import IDLE_TIMEOUT_S, ONE_SEAT
from tests.support.simulated.server import DAY_S

pytestmark = pytest.mark.usefixtures("isolated_default_clients")

NOTICE = "staying in the queue"


@pytest.fixture
def run_job(scenario, monkeypatch, capsys):
    """A function that runs ``exec``, with a command that succeeds immediately."""
    monkeypatch.setattr(ChildProcess, "run", lambda _: 0)
    simulation = scenario.simulation

    def run(*flags):
        started_at = simulation.now
        settings = ["--ini", str(scenario.admin.ini_path)]
        settings += ["--publisher-key", simulation.publisher_key.public]
        code = cli.main(["exec", "F", "--wait", "inf", *settings, *flags, "--", "job"])
        on_event = make_loss_listener("F", None)
        for event in scenario.events_of(Waiting):  # The scenario delivers no events.
            on_event(event)
        stderr = capsys.readouterr().err
        return SimpleNamespace(code=code, took_s=simulation.now - started_at, stderr=stderr)

    return run


@pytest.fixture
def holder(scenario):
    """A lease that fills the pool."""
    return scenario.checkout(count=2)


def schedule_checkin(scenario, lease, after_s):
    """Release a lease in the background, because a scheduled callback cannot block."""
    scenario.call_later(after_s, lambda: lease._session.checkin_later(lease.id))


def schedule_outage(scenario, start_s, end_s=None):
    """Make the configured server refuse connections, and restart it with its stored state."""

    def stop():
        server = scenario.admin.server
        server.is_down = True
        server.stop()
        server.advance = lambda seconds: setattr(
            server, "true_time_s", server.true_time_s + seconds
        )
        if end_s is not None:
            scenario.call_later(end_s - start_s, lambda: start(server))

    def start(server):
        scenario.simulation.sync_server_clocks()
        del server.advance
        server.start()
        server.is_down = False

    scenario.call_later(start_s, stop)


def make_client_with_expired_trial(scenario):
    client = scenario.make_client_with_trial()
    scenario.old_server.is_down = True
    client.checkout("F", timeout=0).checkin()
    scenario.old_server.is_down = False
    scenario.simulation.suspend_clients(31 * DAY_S)
    return client


def count_seats_and_queue(server):
    server.request(Usage())
    [pool] = server.last_response["features"]
    return pool["in_use"], pool["queued"]


def test_job_keeps_queue_position_through_two_outages(scenario, holder, run_job, monkeypatch):
    monkeypatch.setattr(queue_outage, "MAX_OUTAGE_S", 40)  # Less than both outages together.
    schedule_outage(scenario, 5, 35)
    schedule_outage(scenario, 55, 85)
    schedule_checkin(scenario, holder, 100)
    job = run_job()

    assert job.code == 0
    assert job.stderr.count(NOTICE) == 2
    assert {(event.position, event.of) for event in scenario.events_of(Waiting)} == {(1, 1)}
    assert count_seats_and_queue(scenario.old_server) == (0, 0)


@pytest.mark.usefixtures("holder")
@pytest.mark.parametrize(
    "flags, ends_after_s, notices",
    [
        pytest.param([], 605, 1, marks=pytest.mark.long),
        (["--wait", "48"], 48, 1),
        (["--wait", "8"], 15, 0),
        (["--timeout", "10"], 15, 0),
    ],
)
def test_lasting_outage_ends_job(scenario, run_job, flags, ends_after_s, notices):
    schedule_outage(scenario, 5)
    job = run_job(*flags)

    assert job.code == ExitCode.TIMEOUT
    # The last check-in takes two seconds.
    assert ends_after_s <= job.took_s < ends_after_s + 4
    assert job.stderr.count(NOTICE) == notices


def test_outage_before_queueing_ends_job_after_timeout(scenario, run_job):
    scenario.old_server.is_down = True
    job = run_job()

    assert job.code == ExitCode.UNREACHABLE
    assert job.took_s < 15


@pytest.mark.usefixtures("holder")
def test_job_with_trial_does_not_wait_for_server(scenario, run_job):
    scenario.make_client_with_trial()
    schedule_outage(scenario, 5)
    job = run_job("--trial-file", str(scenario.directory / "trial.lic"))

    assert job.code == 0
    assert job.took_s < 20


def test_job_with_expired_trial_outlasts_outage(scenario, run_job):
    make_client_with_expired_trial(scenario)
    holder = scenario.checkout(count=2)
    schedule_outage(scenario, 5, 45)
    schedule_checkin(scenario, holder, 55)

    assert run_job("--trial-file", str(scenario.directory / "trial.lic")).code == 0


@pytest.mark.parametrize("redirect_s", [8, 47])
def test_job_follows_redirect_during_outage(scenario, run_job, redirect_s):
    scenario.checkout(count=2, reacquire="never")
    schedule_outage(scenario, 5)
    scenario.call_later(redirect_s, lambda: scenario.admin.redirect_to_new_server(ONE_SEAT))
    job = run_job()

    assert job.code == 0
    assert job.took_s < redirect_s + 5


@pytest.mark.long(each_python=True)
@pytest.mark.usefixtures("holder")
def test_job_keeps_waiting_if_access_key_changes_during_outage(scenario, run_job):
    schedule_outage(scenario, 5, 60)
    scenario.admin.access_key = "k" * 32
    scenario.call_later(20, scenario.admin.write_ini)

    assert run_job("--wait", "80").code == ExitCode.DENIED


@pytest.mark.parametrize("freed_s", [7, 47])
def test_job_takes_borrowed_seat_freed_during_outage(scenario, holder, run_job, freed_s):
    holder.borrow(for_s=3600)
    schedule_outage(scenario, 5)
    schedule_checkin(scenario, holder, freed_s)
    job = run_job()

    assert job.code == 0
    assert job.took_s < freed_s + 13
    assert job.stderr.count(NOTICE) == 1


@pytest.mark.long(each_python=True)
@pytest.mark.parametrize("is_borrowed_seat_freed", [False, True])
def test_redirected_job_with_borrowed_seat_outlasts_outage_of_new_server(
    scenario, holder, run_job, is_borrowed_seat_freed
):
    def redirect_to_full_server():
        server = scenario.admin.redirect_to_new_server(ONE_SEAT)
        server.checkout("other")
        schedule_outage(scenario, 10, 45)
        scenario.call_later(60, lambda: server.checkin("other"))

    holder.borrow(for_s=3600)
    schedule_outage(scenario, 5)
    scenario.call_later(8, redirect_to_full_server)
    if is_borrowed_seat_freed:
        schedule_checkin(scenario, holder, 32)
    job = run_job()

    assert job.code == 0
    assert (job.took_s < 50) is is_borrowed_seat_freed
    assert {event.position for event in scenario.events_of(Waiting)} == {1}


def test_redirected_job_leaves_new_queue_when_it_takes_borrowed_seat(
    scenario, holder, run_job, monkeypatch
):
    def redirect_to_full_server():
        scenario.admin.redirect_to_new_server(ONE_SEAT).checkout("other")
        # The server is back before the queue entry would expire.
        schedule_outage(scenario, 10, 35)

    def run_command(_):
        scenario.simulation.advance(restarted_at + 4 - scenario.simulation.now)
        counts.append(count_seats_and_queue(scenario.admin.server))
        return 0

    counts = []
    monkeypatch.setattr(ChildProcess, "run", run_command)
    holder.borrow(for_s=3600)
    schedule_outage(scenario, 5)
    scenario.call_later(8, redirect_to_full_server)
    restarted_at = scenario.simulation.now + 8 + 35
    schedule_checkin(scenario, holder, 20)

    assert run_job().code == 0
    assert counts == [(1, 0)]


@pytest.fixture(params=["checkout", "editions", "with_options", "function", "seat", "refresh"])
def wait_for_seat(request, scenario):
    """A function that queues behind ``scenario.holder``, for each way to do so."""
    settings = scenario.admin.client_options
    if request.param == "refresh":
        idle_lease = make_idle_lease(scenario, scenario.client)
    scenario.holder = scenario.checkout(count=2)

    def refresh(**limits):
        idle_lease.refresh(**limits)
        return idle_lease

    calls = {
        "checkout": partial(scenario.client.checkout, "F"),
        "editions": partial(scenario.client.checkout, ["PRO", "F"]),
        "with_options": partial(scenario.client.with_options(reacquire="never").checkout, "F"),
        "function": partial(palclient.checkout, "F", **settings),
        "seat": partial(palclient.seat, "F", **settings),
        "refresh": refresh,
    }
    return lambda **limits: scenario.simulation.track_lease(calls[request.param](**limits))


def make_idle_lease(scenario, client, **arguments):
    """Return a lease that has lost its seat, and only gets another through ``refresh``."""
    lease = scenario.checkout(client, reacquire="never", **arguments)
    lease.touch()
    scenario.simulation.advance(IDLE_TIMEOUT_S + 30)
    assert not lease.valid
    return lease


def test_wait_keeps_position_through_restart(scenario, wait_for_seat):
    schedule_outage(scenario, 5, 40)
    scenario.call_later(40.01, lambda: scenario.old_server.checkout("later", queue=True))
    schedule_checkin(scenario, scenario.holder, 50)

    assert wait_for_seat(wait=100).valid
    assert {event.position for event in scenario.events_of(Waiting)} == {1}


def test_passed_timeout_limits_outage(scenario, wait_for_seat):
    schedule_outage(scenario, 5, 25)
    with pytest.raises(CheckoutTimeout):
        wait_for_seat(wait=100, timeout=10)


@pytest.mark.parametrize("is_copy", [False, True])
@pytest.mark.usefixtures("holder")
def test_timeout_of_client_limits_outage(scenario, is_copy):
    client = Client(timeout=10, **scenario.admin.client_options)
    if is_copy:
        client = scenario.client.with_options(timeout=10).with_options(reacquire="never")
    schedule_outage(scenario, 5, 25)
    with pytest.raises(CheckoutTimeout):
        scenario.checkout(client, wait=100)


def test_timeout_of_original_checkout_limits_outage_of_refresh(scenario):
    lease = make_idle_lease(scenario, scenario.client, timeout=10)
    scenario.checkout(count=2)
    schedule_outage(scenario, 5, 25)
    with pytest.raises(CheckoutTimeout):
        lease.refresh(wait=100)


def test_checkout_queues_again_after_its_entry_has_expired(scenario, holder):
    def disconnect():
        computer.network_fault = "offline"
        computer.network_fault_until = scenario.simulation.now + 35

    computer = scenario.simulation.current_process.computer
    scenario.call_later(5, disconnect)
    scenario.call_later(38, scenario.simulation.sync_server_clocks)
    scenario.call_later(39, lambda: scenario.old_server.checkout("later", queue=True))
    schedule_checkin(scenario, holder, 50)

    assert scenario.checkout(wait=100).valid
    assert scenario.events_of(Waiting)[-1].position == 2


@pytest.mark.parametrize("level", [logging.INFO, logging.WARNING])
def test_each_outage_is_logged_once(scenario, holder, caplog, level):
    caplog.set_level(level, "palclient")
    schedule_outage(scenario, 5, 35)
    schedule_outage(scenario, 55, 85)
    schedule_checkin(scenario, holder, 100)
    scenario.checkout(wait=None)

    levels = [record.levelname for record in caplog.records if "unavailable" in record.message]
    assert levels == ["WARNING", "WARNING"]


@pytest.mark.usefixtures("holder")
@pytest.mark.parametrize("starts_at_s", [30, 31, 32, 33, 34])
def test_outage_is_reported_within_timeout_of_its_start(scenario, starts_at_s):
    messages = []
    schedule_outage(scenario, starts_at_s, 15 + starts_at_s)
    for after_s in (starts_at_s + 10, starts_at_s + 18):
        scenario.call_later(
            after_s, lambda: messages.append(scenario.events_of(Waiting)[-1].user_message)
        )
    with pytest.raises(SeatsTaken):
        scenario.checkout(wait=55)

    assert messages == [
        "Waiting for the license server to respond.",
        "You are number 1 of 1 in the queue.",
    ]


@pytest.mark.usefixtures("holder")
def test_short_pause_is_not_reported(scenario):
    schedule_outage(scenario, 5, 7)
    with pytest.raises(SeatsTaken):
        scenario.checkout(wait=20)

    assert {event.reason for event in scenario.events_of(Waiting)} == {"seats-taken"}


@pytest.mark.usefixtures("holder")
@pytest.mark.parametrize("feature", ["F", ["F", "STD"]])
def test_trial_is_taken_at_first_timeout_and_leaves_queue(scenario, feature):
    started_at = scenario.simulation.now
    schedule_outage(scenario, 5, 20)
    lease = scenario.make_client_with_trial().checkout(feature, wait=None)

    assert scenario.simulation.track_lease(lease).is_trial
    assert scenario.simulation.now - started_at < 17
    scenario.simulation.advance(12)
    assert count_seats_and_queue(scenario.old_server) == (2, 0)


def test_refresh_takes_trial_at_first_timeout(scenario):
    lease = make_idle_lease(scenario, scenario.make_client_with_trial())
    scenario.checkout(count=2)
    started_at = scenario.simulation.now
    schedule_outage(scenario, 5, 20)
    lease.refresh(wait=None)

    assert lease.is_trial
    assert scenario.simulation.now - started_at < 17
    scenario.simulation.advance(12)
    assert count_seats_and_queue(scenario.old_server) == (2, 0)


@pytest.mark.parametrize("feature", ["F", ["F", "STD"]])
def test_expired_trial_does_not_affect_wait_or_its_error(scenario, feature):
    client = make_client_with_expired_trial(scenario)
    scenario.checkout(count=2)
    schedule_outage(scenario, 5, 30)
    with pytest.raises(SeatsTaken) as raised:
        client.checkout(feature, wait=50)

    assert raised.value.feature == "F"
    assert raised.value.local_license is None


def test_granted_edition_is_logged_after_expired_trial_was_tried(scenario, caplog):
    client = make_client_with_expired_trial(scenario)
    holder = scenario.checkout(count=2)
    caplog.set_level(logging.INFO, "palclient")
    schedule_outage(scenario, 5, 30)
    schedule_checkin(scenario, holder, 45)
    lease = scenario.simulation.track_lease(client.checkout(["F", "STD"], wait=None))

    assert lease.feature == "F"
    assert "STD: " not in caplog.text
    assert scenario.stays_valid_over_time(lease)


def test_seat_that_restores_idle_lease_outlasts_outage(scenario):
    seat = partial(palclient.seat, "F", **scenario.admin.client_options)
    idle_handle = scenario.simulation.track_lease(seat())
    idle_handle.touch()
    scenario.simulation.advance(IDLE_TIMEOUT_S + 30)
    schedule_checkin(scenario, scenario.checkout(count=2), 50)
    schedule_outage(scenario, 5, 40)

    assert seat(wait=100).valid
    assert idle_handle.valid

"""A job that ``palclient exec`` has queued outlasts an outage of its server."""

from types import SimpleNamespace

import pytest

from palclient import CheckoutTimeout, Waiting, cli
from palclient.cli.exec import ChildProcess
from palclient.cli.exit_codes import ExitCode
from palclient.core import queue_outage
from palserver.model.requests import Usage
from tests.support.simulated.redirects import ONE_SEAT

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
    assert job.stderr.count(NOTICE) == 1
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


@pytest.mark.parametrize("freed_s, notices", [(7, 0), (47, 1)])
def test_job_takes_borrowed_seat_freed_during_outage(scenario, holder, run_job, freed_s, notices):
    holder.borrow(for_s=3600)
    schedule_outage(scenario, 5)
    schedule_checkin(scenario, holder, freed_s)
    job = run_job()

    assert job.code == 0
    assert job.took_s < freed_s + 13
    assert job.stderr.count(NOTICE) == notices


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


@pytest.mark.usefixtures("holder")
def test_timeout_limits_outage_in_library(scenario):
    schedule_outage(scenario, 5, 25)
    with pytest.raises(CheckoutTimeout):
        scenario.checkout(wait=100)

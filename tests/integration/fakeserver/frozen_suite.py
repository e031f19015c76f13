"""An application's tests that freeze time. ``test_frozen_time.py`` runs them in a subprocess.

They import palclient and fakeserver late, so that the first import also sees a frozen clock.
"""

import asyncio
import os
from datetime import UTC, date, datetime
from functools import partial

import freezegun
import pytest
import time_machine

FREEZERS = {
    "freezegun": freezegun.freeze_time,
    "time-machine": partial(time_machine.travel, tick=False),
}
freeze = FREEZERS[os.environ["FREEZER"]]
YEAR = datetime.now(UTC).year
PAST = "2001-02-03"
FUTURE = f"{YEAR + 3}-02-03"
# With the default TTL of 3 s, a lease could expire during a failover on a busy machine.
SETTINGS = {"features": {"F": 1}, "heartbeat_s": 0.3, "ttl_s": 15}
# If a stall interrupts a new triad's first election, it has no master for one TTL.
WAIT_TIMEOUT_S = 30.0

with_both_backends = pytest.mark.parametrize("in_process", [True, False])


def check_failover_and_timeouts(triad):
    """Check that the only seat stays held through a failover, and that waits still time out."""
    from fakeserver import FakeTriadError, NotServing
    from palclient import Client, PalError, SeatsTaken

    triad.wait_until_serving(WAIT_TIMEOUT_S)
    with Client(triad.servername, publisher_keys=triad.publisher_keys, tls=triad.ca_file) as client:
        with client.checkout("F"):
            triad.primary.kill()
            assert triad.wait_for_master(WAIT_TIMEOUT_S) is triad.secondary
            with pytest.raises(SeatsTaken):
                client.checkout("F", wait=0.1)

        with pytest.raises(FakeTriadError, match="still running"):
            triad.secondary.wait_down(0.05)

        # These calls wait for the node, and must not hang either.
        triad.tertiary.pause()
        triad.tertiary.resume()
        triad.tertiary.stop()
        triad.secondary.kill()
        for wait in (triad.wait_for_master, triad.wait_until_serving):
            with pytest.raises(NotServing):
                wait(0.05)
        with pytest.raises(PalError):
            client.checkout("F", timeout=0.1)


@with_both_backends
def test_triad_works_when_time_is_frozen_before_start(in_process):
    with freeze(FUTURE):
        from fakeserver import FakeTriad

        with FakeTriad(**SETTINGS, in_process=in_process, signed=True, tls=True) as triad:
            # Only in-process nodes see the frozen date.
            assert triad.primary.status()["server_time"].startswith(FUTURE) is in_process
            check_failover_and_timeouts(triad)


@with_both_backends
def test_triad_works_when_time_is_frozen_after_start(in_process):
    from fakeserver import FakeTriad

    with FakeTriad(**SETTINGS, in_process=in_process) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        with freeze(PAST):
            check_failover_and_timeouts(triad)


def test_triad_works_when_time_is_unfrozen_after_start():
    from fakeserver import FakeTriad

    with freeze(FUTURE):
        triad = FakeTriad(**SETTINGS, in_process=True).__enter__()
        triad.wait_until_serving(WAIT_TIMEOUT_S)
    try:
        check_failover_and_timeouts(triad)
    finally:
        triad.close()


@pytest.fixture
def _frozen_time():
    with freeze(FUTURE):
        yield


# The fixture waits only 15 s for the first master, so it needs a shorter TTL.
@pytest.mark.triad(**SETTINGS | {"ttl_s": 8})
@pytest.mark.usefixtures("_frozen_time")
@pytest.mark.parametrize("triad_state", ["started", "reset"])
def test_triad_fixtures_work_with_frozen_time(triad, triad_ini, triad_state):  # noqa: ARG001 - the second test reuses it
    """Runs twice: with a newly started triad, and with the same one after a reset."""
    from palclient import acheckout, checkout

    async def check_out_async():
        async with acheckout("F", ini=triad_ini) as lease:
            return lease.valid

    with checkout("F", ini=triad_ini) as lease:
        assert lease.valid
    assert asyncio.run(check_out_async())

    triad.primary.kill()
    assert triad.wait_for_master(WAIT_TIMEOUT_S) is triad.secondary


@pytest.fixture(scope="module")
def checkout_arguments(tmp_path_factory):
    """Write a trial and an expiring license; return the ``checkout`` arguments for each."""
    from fakeserver.local_licenses import LocalLicenses

    trial = LocalLicenses(tmp_path_factory.mktemp("local"), lambda *_: None)
    dated = LocalLicenses(tmp_path_factory.mktemp("local"), lambda *_: None)
    trial.write_trial("F", days=3000)
    dated.write("F", expires=date(YEAR + 6, 1, 1))
    return {"trial": trial.arguments, "dated": dated.arguments}


@pytest.mark.parametrize("kind", ["trial", "dated"])
@pytest.mark.parametrize("day", [FUTURE, PAST])
@pytest.mark.usefixtures("local_license")
def test_local_license_fixture_resets_clock_rollback_detection(checkout_arguments, kind, day):
    """Runs with a future date and then a past one, which must not count as a clock rollback."""
    from palclient import checkout

    with freeze(day), checkout("F", **checkout_arguments[kind]) as lease:
        assert lease.valid


@pytest.mark.parametrize("kind", ["trial", "dated"])
def test_clock_rollback_is_detected_without_local_license_fixture(checkout_arguments, kind):
    from palclient import PalError, checkout

    with checkout("F", **checkout_arguments[kind]) as lease:
        assert lease.valid

    with freeze(FUTURE), checkout("F", **checkout_arguments[kind]) as lease:
        assert lease.valid

    # After a checkout in the future, the real date looks like a rollback.
    with pytest.raises(PalError, match="set back"):
        checkout("F", **checkout_arguments[kind])

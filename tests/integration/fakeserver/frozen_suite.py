"""An application's tests that freeze the time. ``test_frozen_time.py`` runs them in a new pytest.

They import palclient and fakeserver late, so that the first import too meets a frozen clock.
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
PAST, FUTURE = "2001-02-03", f"{YEAR + 3}-02-03"
# With the default ttl of 3 s, a busy machine could cost the seat that `fail_over` keeps.
SETTINGS = {"features": {"F": 1}, "heartbeat_s": 0.3, "ttl_s": 60}
LIMIT_S = 20.0

both_kinds = pytest.mark.parametrize("in_process", [True, False])


def fail_over(triad):
    """Keep a seat through a failover. Then see each wait time out."""
    from fakeserver import FakeTriadError, NotServing
    from palclient import Client, PalError, SeatsTaken

    triad.wait_until_serving(LIMIT_S)
    with Client(triad.servername, publisher_keys=triad.publisher_keys, tls=triad.ca_file) as client:
        with client.checkout("F"):
            triad.primary.kill()
            assert triad.wait_for_master(LIMIT_S) is triad.secondary
            with pytest.raises(SeatsTaken):
                client.checkout("F", wait=0.1)
        with pytest.raises(FakeTriadError, match="still running"):
            triad.secondary.wait_down(0.05)
        triad.tertiary.pause()
        triad.tertiary.resume()
        triad.tertiary.stop()
        triad.secondary.kill()
        for wait in (triad.wait_for_master, triad.wait_until_serving):
            with pytest.raises(NotServing):
                wait(0.05)
        with pytest.raises(PalError):
            client.checkout("F", timeout=0.1)


@both_kinds
def test_frozen_before_the_start(in_process):
    with freeze(FUTURE):
        from fakeserver import FakeTriad

        with FakeTriad(**SETTINGS, in_process=in_process, signed=True, tls=True) as triad:
            assert triad.primary.status()["server_time"].startswith(FUTURE) is in_process
            fail_over(triad)


@both_kinds
def test_frozen_after_the_start(in_process):
    from fakeserver import FakeTriad

    with FakeTriad(**SETTINGS, in_process=in_process) as triad:
        triad.wait_until_serving(LIMIT_S)
        with freeze(PAST):
            fail_over(triad)


def test_thawed_after_the_start():
    from fakeserver import FakeTriad

    with freeze(FUTURE):
        triad = FakeTriad(**SETTINGS, in_process=True).__enter__()
        triad.wait_until_serving(LIMIT_S)
    try:
        fail_over(triad)
    finally:
        triad.close()


@pytest.fixture
def _frozen():
    with freeze(FUTURE):
        yield


@pytest.mark.triad(**SETTINGS)
@pytest.mark.usefixtures("_frozen")
@pytest.mark.parametrize("triad_is", ["started", "reset"])
def test_the_fixtures(triad, triad_ini, triad_is):  # noqa: ARG001 - the second test reuses it
    from palclient import acheckout, checkout

    async def take_seat():
        async with acheckout("F", ini=triad_ini) as lease:
            return lease.valid

    with checkout("F", ini=triad_ini) as lease:
        assert lease.valid
    assert asyncio.run(take_seat())
    triad.primary.kill()
    assert triad.wait_for_master(LIMIT_S) is triad.secondary


@pytest.fixture(scope="module")
def licenses(tmp_path_factory):
    """The arguments of a checkout by a trial and by a dated license, for several tests."""
    from fakeserver.local_licenses import LocalLicenses

    trial, dated = (LocalLicenses(tmp_path_factory.mktemp("local"), lambda *_: None) for _ in "ab")
    trial.write_trial("F", days=3000)
    dated.write("F", expires=date(YEAR + 6, 1, 1))
    return {"trial": trial.arguments, "dated": dated.arguments}


@pytest.mark.parametrize("kind", ["trial", "dated"])
@pytest.mark.parametrize("day", [FUTURE, PAST])
@pytest.mark.usefixtures("local_license")
def test_the_fixture_forgets_a_future_date(licenses, kind, day):
    from palclient import checkout

    with freeze(day), checkout("F", **licenses[kind]) as lease:
        assert lease.valid


@pytest.mark.parametrize("kind", ["trial", "dated"])
def test_without_the_fixture_a_future_date_is_remembered(licenses, kind):
    from palclient import PalError, checkout

    with checkout("F", **licenses[kind]) as lease:
        assert lease.valid
    with freeze(FUTURE), checkout("F", **licenses[kind]) as lease:
        assert lease.valid
    with pytest.raises(PalError, match="set back"):
        checkout("F", **licenses[kind])

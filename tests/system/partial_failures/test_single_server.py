"""A single server whose disk is slow, stalls or fails, with real flushes and real clients."""

import errno
import statistics
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from types import SimpleNamespace

import pytest

from palclient import Client, PalError
from tests.support.processes.children import wait_until
from tests.support.processes.server_tls import write_certificate
from tests.support.processes.servers import ServerProcess, new_checkout_id
from tests.support.slow_disk import SlowDisk, slow_disk_skip_reason
from tests.system.partial_failures.faults import hang_disk, use_own_volume

pytestmark = [
    pytest.mark.slow,
    pytest.mark.real,
    pytest.mark.skipif(bool(slow_disk_skip_reason()), reason=slow_disk_skip_reason()),
]

TTL_S = 15
FOREVER_S = 3_600


@pytest.fixture
def disk():
    with SlowDisk() as disk:
        yield disk


@pytest.fixture
def site(tmp_path, disk):
    """A server that has not been started, with the cleanup stacks that the disk faults need."""
    with (
        ExitStack() as final_cleanup,
        ServerProcess(tmp_path / "server") as server,
        ExitStack() as leases,
        ExitStack() as cleanup,
    ):
        server.directory = tmp_path
        server.write_license(F="permanent 2", SPARE="permanent 1000")
        yield SimpleNamespace(
            server=server, leases=leases, cleanup=cleanup, final_cleanup=final_cleanup
        )
        disk.delay_s = 0


def start(site, disk, *flags):
    return site.server.start("--ttl", TTL_S, *flags, command_prefix=disk.command_prefix)


def hold_seat(site, **options):
    """Check out F in a new application, which does not reclaim a lost seat."""
    client = site.leases.enter_context(Client(site.server.servername, reacquire="never"))
    return site.leases.enter_context(client.checkout("F", **options))


def get_health(server):
    response = server.request("GET", "/healthz")
    return response.status, response.body["state"]


def assert_lease_outlasts_ttl(server, lease):
    for _ in range(TTL_S + 5):
        assert server.status()["state"] in {"master", "electing"}
        assert lease.valid
        time.sleep(1)


def test_every_start_succeeds_with_slow_flushes(site, disk, tmp_path, record_property):
    tls_flags, ca_file = write_certificate(tmp_path)
    server = start(site, disk, *tls_flags)
    disk.delay_s = 0.3

    def start_application(number):
        time.sleep(number / 5)
        started_at = time.monotonic()
        with Client(server.servername, tls=ca_file) as client, client.checkout("SPARE"):
            return time.monotonic() - started_at

    with ThreadPoolExecutor(50) as pool:
        durations_s = list(pool.map(start_application, range(50)))
    record_property("gap", f"{statistics.median(durations_s):5.1f} s for the median checkout")
    assert "WARNING" not in server.log.partition("listens on")[2]


@pytest.mark.parametrize("fault", ["stalled-flush", "frozen-file-system"])
def test_seats_and_queue_survive_stall_longer_than_ttl(site, disk, fault):
    if fault == "frozen-file-system":
        use_own_volume(site, site.server)
    server = start(site, disk)
    staying, leaving = hold_seat(site), hold_seat(site)
    term = server.status()["term"]
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(hold_seat, site, wait=90)
        server.wait_for_log("QUEUED")

        if fault == "frozen-file-system":
            hang_disk(site, server)
        disk.delay_s = FOREVER_S if fault == "stalled-flush" else 0
        # A denial needs no commit, but is written to the log and the history.
        assert server.checkout(feature="UNKNOWN").status == 404
        leaving.checkin()
        with Client(server.servername) as client, pytest.raises(PalError) as error:
            client.checkout("SPARE")
        assert "cannot store seats" in str(error.value)
        assert "Try again later" in error.value.advice
        assert get_health(server) == (503, "read_only")
        assert "disk is not responding" in server.status()["warnings"][0]["text"]
        server.wait_for_log("disk is not responding")
        assert_lease_outlasts_ttl(server, staying)
        assert not waiting.done()

        disk.delay_s = 0
        site.cleanup.close()
        assert waiting.result().valid
    server.wait_for_log("The store warnings have cleared")
    assert get_health(server) == (200, "master")
    assert server.status()["term"] == term
    assert server.pool()["in_use"] == 2
    wait_until(lambda: "DENIED" in (server.state_dir / "debug.log").read_text(), "the log")


def test_application_keeps_its_leases_when_partner_exits_during_stall(site, disk):
    """The partner's exit rewrites the record of the lease that inherits the shared seat."""
    site.server.write_license(F="permanent 1 DUP_GROUP=UH", SPARE="permanent 1")
    server = start(site, disk)
    partner = hold_seat(site)
    client = site.leases.enter_context(Client(server.servername, reacquire="never"))
    leases = [site.leases.enter_context(client.checkout(feature)) for feature in ("F", "SPARE")]
    disk.delay_s = FOREVER_S
    partner.checkin()
    assert_lease_outlasts_ttl(server, leases[0])
    assert get_health(server) == (503, "read_only")
    assert leases[1].valid

    server.kill()
    disk.delay_s = 0
    server.start()
    assert all(server.renews(lease.id) for lease in leases)


def test_seat_survives_flushes_that_hang_and_fail(site, disk):
    server = start(site, disk)
    lease = hold_seat(site)
    disk.delay_s = 4
    disk.error = errno.EIO
    assert server.checkout().status == 503
    assert_lease_outlasts_ttl(server, lease)
    assert get_health(server) == (503, "read_only")

    disk.delay_s = disk.error = 0
    wait_until(lambda: server.checkout().status == 201, "a grant")
    assert lease.valid


@pytest.mark.parametrize("signal", ["kill", "terminate"])
def test_stop_during_slow_flush_loses_nothing_that_was_confirmed(site, disk, signal):
    server = start(site, disk)
    confirmed_id = server.checkout().body["id"]
    pending_id = new_checkout_id()
    disk.delay_s = FOREVER_S
    with ThreadPoolExecutor(1) as pool:
        response = pool.submit(server.checkout, pending_id)
        wait_until(lambda: server.pool()["in_use"] == 2, "the commit begins")
        getattr(server.process, signal)()
        if signal == "terminate":
            server.wait_for_log("Stopping")
            assert not response.done()
        disk.delay_s = 0
    if signal == "terminate":
        assert response.result().status == 201
        assert server.process.wait(30) == 0
    else:
        assert isinstance(response.exception(), OSError)

    server.kill()
    server.start()
    assert server.renews(confirmed_id)
    assert signal == "kill" or server.renews(pending_id)

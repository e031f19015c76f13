"""How a lease chooses and switches between node-locked licenses, servers and trials."""

import asyncio
import gc
import sys
import threading
from datetime import UTC, datetime, timedelta
from functools import partial

import httpx
import pytest

import palclient
from palclient import (
    Client,
    ConfigError,
    LeaseLost,
    NoServerReachable,
    Reacquired,
    SeatsTaken,
    Waiting,
    checkout,
    cli,
    save_servername,
)
from palclient.cli.exec import ChildProcess
from palclient.client import shared_lease
from palclient.client.sources.local.license import LocalLicenseLease
from palclient.core import renewal
from palclient.platforms.clock import monotonic
from palclient.runtime.blocking_runner import run
from tests.support.fixtures.license_sources import start_one_seat_server
from tests.support.processes.children import SLOW_HEARTBEAT_S, WAIT_TIMEOUT_S, wait_until
from tests.support.processes.servers import HOST, new_checkout_id
from tests.support.stubs import faulty_servers

pytestmark = pytest.mark.usefixtures("private_home")

OTHER_CHECKOUT_ID = new_checkout_id()


@pytest.fixture
def one_seat_server(local_license, tmp_path):
    with start_one_seat_server(tmp_path / "site", local_license.key) as server:
        yield server


@pytest.fixture
def unreachable_servername():
    with faulty_servers.closed_port() as port:
        yield f"{port}@{HOST}"


def seats_in_use(server):
    return server.pool("CAM")["in_use"]


def advance_to_near_trial_expiry(local_license, remaining_s, trial_days):
    """Start the trial, then move the clock to ``remaining_s`` before it expires."""
    checkout("CAM", **local_license.arguments).checkin()
    local_license.move_clock(days=trial_days - remaining_s / 86_400)


def stays_valid(lease, until):
    """Watch the lease until the condition holds; return whether it was valid all the time."""
    deadline = monotonic() + WAIT_TIMEOUT_S
    while not until():
        assert monotonic() < deadline
        if lease.wait_lost(0.01):
            return False
    return lease.valid


def test_all_checkout_apis_and_exec_accept_trial_file(local_license):
    """A bundled trial works in the async API, the sync API and the CLI, and is never modified."""
    path = local_license.write_trial("CAM", shipped=True)
    arguments = {"trial_file": path, "publisher_keys": local_license.publisher_keys}
    original_content = path.read_bytes()

    async def check_async_apis():
        """Check that both async APIs accept the trial, and that refresh() upgrades from it."""
        async with palclient.acheckout("CAM", **arguments) as trial_lease:
            assert trial_lease.is_trial
        async with palclient.AsyncClient(**local_license.arguments) as client:
            lease = await client.checkout("CAM")
            # Install a full license while the trial is in use.
            local_license.write("CAM")
            await lease.refresh()
            assert lease.valid is True
            assert lease.is_local is True
            assert lease.is_trial is False

    asyncio.run(check_async_apis())

    with palclient.seat("CAM", **arguments) as shared_seat, Client(**arguments) as client:
        client_lease = client.checkout("CAM")
        assert shared_seat.is_trial is True
        assert client_lease.is_trial is True

    # `exec` passes on the command's exit code, which shows that the command ran.
    flags = ["--trial-file", str(path), "--publisher-key", local_license.key.public]
    assert cli.main(["exec", "CAM", *flags, "--", sys.executable, "-c", "exit(7)"]) == 7
    assert path.read_bytes() == original_content


def test_trial_file_requires_publisher_keys(local_license):
    path = local_license.write_trial("CAM", shipped=True)
    with pytest.raises(ConfigError, match="trial_file needs publisher_keys"):
        checkout("CAM", trial_file=path)


def test_purchased_license_in_trial_file_is_ignored(local_license):
    purchased_file = local_license.write("CAM")
    keys = local_license.publisher_keys
    with pytest.raises(ConfigError) as caught:
        checkout("CAM", trial_file=purchased_file, publisher_keys=keys)
    # "no-line" means that the file has no license for the feature.
    assert caught.value.local_license.cause == "no-line"


@pytest.mark.real
def test_shipped_trial_is_used_only_if_server_is_down_or_has_no_license(
    local_license, one_seat_server, unreachable_servername
):
    """The trial bundled with an application is a last resort, and must not bypass seat limits."""
    trial = local_license.write_trial("CAM", shipped=True, version="9").read_text()
    # Installing a copy as the user's license file must not give the trial priority.
    local_license.path.write_text(trial)
    arguments = local_license.arguments | {"servers": one_seat_server.servername}

    # The server has CAM 1.0. A pool that is full or too small does not start the trial.
    with checkout("CAM", **arguments) as lease:
        assert lease.is_trial is False
        assert lease.is_local is False
        assert seats_in_use(one_seat_server) == 1
        with pytest.raises(SeatsTaken, match="position 1 of 1") as caught:
            checkout("CAM", wait=0.2, **arguments)
        assert "trial" not in str(caught.value)
        with pytest.raises(palclient.CheckoutDenied, match="fewer seats"):
            checkout("CAM", count=5, **arguments)

        # The server has no license for this version, but the trial covers up to version 9.
        with checkout("CAM", version="2.0", **arguments) as newer_version_lease:
            assert newer_version_lease.is_trial

    # The server is down.
    with checkout(
        "CAM", **arguments | {"servers": unreachable_servername, "timeout": 0}
    ) as offline_lease:
        assert offline_lease.is_trial

    # The server has no license for this feature.
    local_license.write_trial("CAD", shipped=True)
    with checkout("CAD", **arguments) as other_feature_lease:
        assert other_feature_lease.is_trial


@pytest.mark.real
def test_fallback_to_trial_releases_seat_whose_grant_response_was_lost(
    local_license, one_seat_server
):
    may_check_in = threading.Event()

    class GrantDroppingTransport(httpx.HTTPTransport):
        def handle_request(self, request):
            """Drop the responses to checkouts (PUT), and hold back check-ins until allowed."""
            if request.method == "PUT":
                super().handle_request(request).close()
                raise httpx.ReadError("The answer was lost.")
            assert request.method == "GET" or may_check_in.wait(WAIT_TIMEOUT_S)
            return super().handle_request(request)

    local_license.write_trial("CAM", shipped=True)
    with (
        GrantDroppingTransport() as transport,
        Client(
            one_seat_server.servername, transport=transport, **local_license.arguments
        ) as client,
        client.checkout("CAM", timeout=0) as lease,
    ):
        assert lease.is_trial
        wait_until(lambda: seats_in_use(one_seat_server) == 1, "the grant")
        may_check_in.set()
        wait_until(
            lambda: seats_in_use(one_seat_server) == 0, "the return, long before the seat expires"
        )
        assert lease.valid


def test_expired_trial_is_reported_only_without_server_or_other_license(
    local_license, unreachable_servername
):
    """The error should name the problem that the user needs to fix, which may not be the trial."""
    local_license.write_trial("CAM", days=1, shipped=True)
    checkout("CAM", **local_license.arguments).checkin()
    local_license.move_clock(days=2)

    def refusal_cause(**options):
        with pytest.raises(palclient.PalError) as caught:
            checkout("CAM", **local_license.arguments, **options)
        return caught.value.local_license.cause

    assert refusal_cause() == "trial-ended"

    # With a server configured, the error says only that no node-locked license is installed.
    assert refusal_cause(servers=unreachable_servername, timeout=0) == "missing"

    # A license for the wrong computer also matters more than the expired trial.
    local_license.write("CAM", other_machine=True)
    assert refusal_cause() == "other-machine"


def test_trial_starts_with_missing_ini_but_not_with_invalid_servername(local_license, tmp_path):
    local_license.write_trial("CAM", shipped=True)
    with pytest.raises(palclient.ServerNameError):
        checkout("CAM", servers="lic1,lic2", **local_license.arguments)
    with checkout("CAM", ini=tmp_path / "none.ini", **local_license.arguments) as lease:
        assert lease.is_trial


@pytest.mark.real
@pytest.mark.long
def test_expiring_trial_switches_to_server_without_interruption(
    local_license, one_seat_server, monkeypatch
):
    """The lease stays valid and keeps its ID. The switch emits Reacquired, and no Lost event."""
    local_license.write_trial("CAM", days=1)
    # A lease requests a seat during the last 10 s of its trial.
    advance_to_near_trial_expiry(local_license, remaining_s=14, trial_days=1)
    events = []
    with checkout("CAM", on_event=events.append, **local_license.arguments) as lease:
        original_id = lease.id
        disk_ready = threading.Event()
        # Recording the trial's last use blocks on a slow disk, which must not delay the event.
        monkeypatch.setattr(
            LocalLicenseLease, "release", lambda _: disk_ready.wait(2 * WAIT_TIMEOUT_S)
        )

        # A server is configured while the application is running.
        save_servername(one_seat_server.servername)
        assert lease.is_trial
        assert stays_valid(lease, until=lambda: not lease.is_local)
        assert lease.id == original_id
        assert lease.is_trial is False
        assert seats_in_use(one_seat_server) == 1
        wait_until(lambda: len(events) >= 2, "the event of the move")
        disk_ready.set()

    assert seats_in_use(one_seat_server) == 0
    wait_until(lambda: len(events) >= 3, "the event of the return")
    assert [type(event).__name__ for event in events] == ["Acquired", "Reacquired", "Returned"]


@pytest.mark.long(each_python=True)
@pytest.mark.real
def test_expired_trial_lease_queues_if_pool_is_full(local_license, one_seat_server):
    local_license.write_trial("CAM", days=1)
    # Another user takes the only seat.
    assert one_seat_server.checkout(OTHER_CHECKOUT_ID, feature="CAM").status == 201
    events = []
    arguments = local_license.arguments | {
        "servers": one_seat_server.servername,
        "on_event": events.append,
    }

    with checkout("CAM", **arguments) as lease:
        local_license.move_clock(days=2)
        assert not lease.valid
        with pytest.raises(LeaseLost) as caught:
            lease.ensure_held()
        assert "are in use" in caught.value.user_message
        wait_until(lambda: any(isinstance(event, Waiting) for event in events), "the queue")

        one_seat_server.checkin(OTHER_CHECKOUT_ID)
        wait_until(lambda: lease.valid, "the seat")
        assert not lease.is_local


@pytest.mark.long(each_python=True)
@pytest.mark.real
def test_installed_renewal_takes_over_at_midnight_without_interruption(
    local_license, one_seat_server
):
    last_day = datetime.now(UTC).date() + timedelta(days=10)
    current_license = local_license.write("CAM", expires=last_day).read_text()
    renewed_last_day = last_day + timedelta(days=365)
    renewal = local_license.write(
        "CAM", starts=last_day + timedelta(days=1), expires=renewed_last_day
    ).read_text()
    local_license.path.write_text(current_license + renewal)
    midnight = datetime(last_day.year, last_day.month, last_day.day, tzinfo=UTC) + timedelta(days=1)
    # Move to 3 s before the current license expires.
    local_license.move_clock(days=((midnight - datetime.now(UTC)).total_seconds() - 3) / 86_400)

    with checkout("CAM", servers=one_seat_server.servername, **local_license.arguments) as lease:
        assert stays_valid(lease, until=lambda: lease.license_expires != last_day)
        assert lease.license_expires == renewed_last_day
        assert lease.is_local is True
        assert seats_in_use(one_seat_server) == 0


def test_exec_on_loss_stop_keeps_running_when_renewal_takes_over(local_license, monkeypatch):
    """`exec --on-loss stop` must not stop its command if a renewal follows the expired license."""
    last_day = datetime.now(UTC).date() + timedelta(days=10)
    current_license = local_license.write("CAM", expires=last_day).read_text()
    renewal = local_license.write("CAM", starts=last_day + timedelta(days=1)).read_text()
    local_license.path.write_text(current_license + renewal)
    run_command = ChildProcess.run

    def run_after_expiry(command):
        local_license.move_clock(days=12)
        return run_command(command)

    monkeypatch.setattr(ChildProcess, "run", run_after_expiry)
    flags = ["--license-file", str(local_license.path), "--publisher-key", local_license.key.public]
    command = [sys.executable, "-c", "exit(7)"]
    # Getting the command's own exit code shows that it ran to completion.
    assert cli.main(["exec", "CAM", "--on-loss", "stop", *flags, "--", *command]) == 7


def test_reclaim_is_postponed_if_trial_just_expired_and_no_server_is_set(local_license):
    """A lease with no license source left must schedule its next checkout ("claim") for later.

    Otherwise the renewal thread would retry in a busy loop, and never report the expiry.
    """
    local_license.write_trial("CAM", shipped=True)
    with checkout("CAM", **local_license.arguments) as lease:
        record = lease._record
        thread = lease._session.renewal_thread
        # Stop the renewal thread, so that the test can run its next step directly.
        thread.stop()
        thread.join(WAIT_TIMEOUT_S)

        # Remove the trial, expire the lease, and make its next claim due immediately.
        local_license.trial_path.unlink()
        expired_at = monotonic()
        record.valid_until = expired_at
        record.claim_at = expired_at

        # Run the step that decides whether to send the claim.
        may_claim, _ = run(record.context.prepare_claim(record, expired_at), None)
        assert not may_claim
        next_claim_at = lease._session.leases.next_claim()[0]
        assert next_claim_at > expired_at


def test_expired_lease_with_reacquire_never_stays_invalid_until_refresh(local_license):
    local_license.write_trial("CAM", days=1)
    with checkout("CAM", reacquire="never", **local_license.arguments) as lease:
        # A full license is installed before the trial expires, but the lease must not switch to it
        # automatically.
        local_license.write("CAM")
        local_license.move_clock(days=2)
        assert not lease.valid

        lease.refresh()
        assert lease.valid is True
        assert lease.is_trial is False

    with pytest.raises(LeaseLost, match="returned"):
        lease.refresh()


@pytest.mark.long(each_python=True)
def test_trial_expiry_does_not_suggest_purchase_while_server_is_down(
    local_license, unreachable_servername
):
    local_license.write_trial("CAM", days=1, shipped=True)
    with checkout(
        "CAM", servers=unreachable_servername, timeout=0, **local_license.arguments
    ) as lease:
        local_license.move_clock(days=2)
        with pytest.raises(LeaseLost) as caught:
            lease.ensure_held()
    # The purchase advice would be "ask your supplier for a new license".
    assert "supplier" not in caught.value.user_message


@pytest.mark.real
@pytest.mark.parametrize("uses_explicit_client", [False, True])
def test_refresh_moves_lease_to_newly_saved_server(
    local_license, one_seat_server, unreachable_servername, tmp_path, uses_explicit_client
):
    """refresh() follows each change of the saved server, and never loses or leaks a seat."""
    local_license.write_trial("CAM", shipped=True)
    client = Client(**local_license.arguments)
    events = []
    if uses_explicit_client:
        lease = client.checkout("CAM", on_event=events.append)
    else:
        lease = palclient.checkout("CAM", on_event=events.append, **local_license.arguments)

    # The lease moves from the trial to the first server.
    save_servername(one_seat_server.servername)
    lease.refresh()
    assert lease.valid is True
    assert lease.is_trial is False
    assert seats_in_use(one_seat_server) == 1

    # With unchanged settings, the lease keeps its grant.
    grant_number = lease.grant.seq
    lease.refresh()
    assert lease.grant.seq == grant_number

    # If the new server is unreachable, the lease keeps its current seat.
    save_servername(unreachable_servername)
    with pytest.raises(NoServerReachable):
        lease.refresh(timeout=0)
    assert lease.valid is True
    assert lease.is_trial is False
    assert lease.grant.seq == grant_number

    # Another name for the same server must not require a second seat.
    save_servername(f"{one_seat_server.port}@localhost")
    lease.refresh()
    assert lease.grant.seq == grant_number
    assert lease.master.host == "localhost"
    assert seats_in_use(one_seat_server) == 1

    # A move to a second server releases the first seat. The check-in goes to the new server.
    with start_one_seat_server(tmp_path / "other", local_license.key) as second_server:
        save_servername(second_server.servername)
        lease.refresh()
        assert lease.valid is True
        assert seats_in_use(second_server) == 1
        wait_until(lambda: seats_in_use(one_seat_server) == 0, "the first seat is back")
        if uses_explicit_client:
            client.close()
        else:
            lease.checkin()
        assert lease.valid is False
        assert seats_in_use(second_server) == 0

    # After the initial event, only the two real moves and the check-in are reported.
    wait_until(lambda: len(events) == 4, "the events")
    assert [type(event) for event in events[1:]] == [Reacquired, Reacquired, palclient.Returned]


@pytest.mark.long(each_python=True)
@pytest.mark.real
def test_shared_seat_stays_shared_after_moving_from_trial_to_server(
    local_license, one_seat_server, monkeypatch
):
    """Nested ``seat()`` calls share one lease, both before and after it moves to a server."""
    # Make an idle renewal thread exit, and an unused seat be released, almost immediately.
    monkeypatch.setattr(renewal, "IDLE_TIMEOUT_S", 0.05)
    monkeypatch.setattr(shared_lease, "LINGER_S", 0.05)
    local_license.write_trial("CAM", shipped=True)
    open_seat = partial(palclient.seat, "CAM", timeout=WAIT_TIMEOUT_S, **local_license.arguments)
    with open_seat() as lease:
        trial_renewal_thread = lease._session.renewal_thread
        save_servername(one_seat_server.servername)
        with open_seat() as before_refresh:
            assert before_refresh.id == lease.id
        lease.refresh()
        with open_seat() as after_refresh:
            assert after_refresh.id == lease.id
            assert after_refresh.is_local is False
            assert seats_in_use(one_seat_server) == 1
        # The seat must be released even after the original session's thread has exited.
        trial_renewal_thread.join(WAIT_TIMEOUT_S)
    wait_until(
        lambda: seats_in_use(one_seat_server) == 0, "the seat is returned after its last use"
    )


def test_refresh_reloads_tls_and_access_key_from_ini(local_license, tmp_path):
    """A trial lease moves to a server once the INI file has both its CA file and its access key."""
    import trustme

    authority = trustme.CA()
    key = "k" * 32
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    authority.issue_cert(HOST).private_key_and_cert_chain_pem.write_to_path(tmp_path / "tls.pem")
    (tmp_path / "keys").write_text(key)
    flags = ["--tls-cert", tmp_path / "tls.pem", "--access-keys", tmp_path / "keys"]
    local_license.write_trial("CAM", shipped=True)
    ini = tmp_path / "cam.ini"

    with (
        start_one_seat_server(tmp_path / "site", local_license.key, *flags) as server,
        checkout("CAM", ini=ini, **local_license.arguments) as lease,
    ):
        settings = f"[License]\nSERVERNAME={server.servername}\nCAFILE=ca.pem\n"
        ini.write_text(settings)
        with pytest.raises(palclient.CheckoutDenied, match="key"):
            lease.refresh()
        assert lease.valid is True
        assert lease.is_trial is True

        ini.write_text(f"{settings}LICENSE_ACCESS_KEY={key}\n")
        lease.refresh()
        assert lease.valid is True
        assert lease.is_local is False


@pytest.mark.real
def test_switch_to_local_license_releases_floating_but_not_borrowed_seat(
    local_license, one_seat_server
):
    arguments = local_license.arguments | {"servers": one_seat_server.servername}
    with checkout("CAM", **arguments) as lease:
        # Installing a node-locked license releases the floating seat.
        local_license.write("CAM")
        lease.refresh()
        assert lease.is_local
        wait_until(lambda: seats_in_use(one_seat_server) == 0, "the seat is back")

        # Without that license, the lease returns to the server. Then borrow its seat.
        local_license.path.unlink()
        lease.refresh()
        lease.borrow(for_s=3600)
        lease.refresh()
        assert lease.is_borrowed

        # The node-locked license takes priority over the borrowed seat too.
        local_license.write("CAM")
        lease.refresh()
        assert lease.is_local is True
        assert lease.is_borrowed is False
    # The borrowed seat is still stored and usable.
    assert [seat.problem for seat in Client().borrowed()] == [""]


@pytest.mark.long(each_python=True)
@pytest.mark.real
def test_refresh_queues_for_full_pool_only_with_wait(local_license, one_seat_server):
    local_license.write_trial("CAM", shipped=True)
    # Another user takes the only seat, and releases it once this lease queues.
    one_seat_server.checkout(OTHER_CHECKOUT_ID, feature="CAM")

    def release_seat_when_queued(event):
        if isinstance(event, Waiting):
            one_seat_server.checkin(OTHER_CHECKOUT_ID)

    with checkout("CAM", on_event=release_seat_when_queued, **local_license.arguments) as lease:
        save_servername(one_seat_server.servername)
        with pytest.raises(SeatsTaken):
            lease.refresh()
        assert lease.valid is True
        assert lease.is_trial is True
        lease.refresh(wait=WAIT_TIMEOUT_S)
        assert not lease.is_local


def test_client_finds_server_saved_after_failed_checkout(local_license, unreachable_servername):
    with Client(**local_license.arguments) as client:
        with pytest.raises(ConfigError):
            client.checkout("CAM")
        save_servername(unreachable_servername)
        assert str(client.config.servername) == unreachable_servername


def test_unreferenced_trial_lease_is_finalized_without_cycle_collector(local_license):
    local_license.write_trial("CAM", shipped=True)
    gc.disable()
    try:
        with pytest.warns(ResourceWarning):
            checkout("CAM", **local_license.arguments)
    finally:
        gc.enable()


@pytest.mark.triad(features={"CAM": 1}, signed=True, heartbeat_s=SLOW_HEARTBEAT_S)
def test_local_license_and_triad_fixtures_support_trial_to_server_switch(local_license, triad):
    """The two pytest fixtures share a publisher key, so one checkout can trust both."""
    assert local_license.publisher_keys == list(triad.publisher_keys)
    local_license.write_trial("CAM", days=14)
    with checkout("CAM", servers=triad.servername, **local_license.arguments) as lease:
        local_license.move_clock(days=13)
        assert lease.valid is True
        assert lease.is_trial is True

        # The 14-day trial expires, and the lease takes a seat from the triad.
        local_license.move_clock(days=2)
        assert lease.valid is True
        assert lease.is_local is False


@pytest.fixture
def leases_checked_at_teardown(monkeypatch):
    """A list for one lease, which the teardown of later fixtures must have released."""
    monkeypatch.setattr(shared_lease, "LINGER_S", WAIT_TIMEOUT_S)
    leases = []
    yield leases
    assert [lease.valid for lease in leases] == [False]


def test_local_license_fixture_releases_lingering_shared_seat_at_teardown(
    leases_checked_at_teardown, local_license
):
    """Otherwise it would take a seat from the next test's triad. The first fixture asserts this."""
    local_license.write("CAM")
    with palclient.seat("CAM", **local_license.arguments) as shared_seat:
        leases_checked_at_teardown.append(shared_seat._shared.lease)


def test_move_clock_expires_running_trial(local_license):
    local_license.write_trial("CAM", days=14)
    with checkout("CAM", **local_license.arguments) as lease:
        local_license.move_clock(days=15)
        with pytest.raises(LeaseLost) as caught:
            lease.ensure_held()
        assert lease.is_trial is True
        assert caught.value.cause == "license-ended"


def test_error_suggests_ini_argument_for_file_in_working_directory(tmp_path, monkeypatch):
    """Notebook users expect the working directory to be searched, but it is not."""
    (tmp_path / "palclient.ini").write_text("[License]\nSERVERNAME=27000@lic1\n")
    monkeypatch.chdir(tmp_path)
    with pytest.raises(ConfigError, match="ini="):
        checkout("CAM")

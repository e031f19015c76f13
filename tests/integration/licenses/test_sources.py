"""One lease from the trial to the pool: the choice of its source, against the real server."""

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
    Lost,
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
from tests.support.fixtures.license_sources import (
    _private_home,  # noqa: F401 - a fixture
    start_one_seat_server,
)
from tests.support.processes.children import WAIT_TIMEOUT_S, wait_until
from tests.support.processes.servers import HOST, ServerProcess, new_checkout_id
from tests.support.stubs import faulty_servers

THEIRS, SECOND, THIRD = new_checkout_id(), new_checkout_id(), new_checkout_id()


@pytest.fixture
def site(local_license, tmp_path):
    with start_one_seat_server(tmp_path / "site", local_license.key) as running:
        yield running


@pytest.fixture
def nobody():
    with faulty_servers.closed_port() as port:
        yield f"{port}@{HOST}"


def in_use(site):
    return site.pool("CAM")["in_use"]


def end_soon(local_license, lease_s, after_days):
    """Move the clock to `lease_s` before the end of a trial that begins now."""
    checkout("CAM", **local_license.arguments).checkin()
    local_license.move_clock(days=after_days - lease_s / 86_400)


def stays_valid(lease, until):
    """Watch the lease until the condition holds; return whether it was valid all the time."""
    deadline = monotonic() + WAIT_TIMEOUT_S
    while not until():
        assert monotonic() < deadline
        if lease.wait_lost(0.01):
            return False
    return lease.valid


def test_every_form_of_the_call_takes_a_trial_file(local_license):
    path = local_license.write_trial("CAM", shipped=True)
    arguments = {"trial_file": path, "publisher_keys": local_license.publisher_keys}
    before = path.read_bytes()

    async def on_a_loop():
        async with palclient.acheckout("CAM", **arguments) as one:
            assert one.is_trial
        async with palclient.AsyncClient(**local_license.arguments) as client:
            lease = await client.checkout("CAM")
            local_license.write("CAM")
            await lease.refresh()
            assert lease.valid is True
            assert lease.is_local is True
            assert lease.is_trial is False

    asyncio.run(on_a_loop())
    with palclient.seat("CAM", **arguments) as shared, Client(**arguments) as client:
        own = client.checkout("CAM")
        assert shared.is_trial is True
        assert own.is_trial is True
    flags = ["--trial-file", str(path), "--publisher-key", local_license.key.public]
    assert cli.main(["exec", "CAM", *flags, "--", sys.executable, "-c", "exit(7)"]) == 7
    assert path.read_bytes() == before
    with pytest.raises(ConfigError, match="trial_file needs publisher_keys"):
        checkout("CAM", trial_file=path)


def test_only_trial_lines_count_in_a_trial_file(local_license):
    bought, keys = local_license.write("CAM"), local_license.publisher_keys
    with pytest.raises(ConfigError) as caught:
        checkout("CAM", trial_file=bought, publisher_keys=keys)
    assert caught.value.local_license.cause == "no-line"


@pytest.mark.real
def test_the_shipped_trial_comes_after_the_pool(local_license, site, nobody):
    trial = local_license.write_trial("CAM", shipped=True, version="9").read_text()
    local_license.path.write_text(trial)
    arguments = local_license.arguments | {"servers": site.servername}
    with checkout("CAM", **arguments) as lease:
        assert lease.is_trial is False
        assert lease.is_local is False
        assert in_use(site) == 1
        with pytest.raises(SeatsTaken, match="position 1 of 1") as caught:
            checkout("CAM", wait=0.2, **arguments)
        assert "trial" not in str(caught.value)
        with pytest.raises(palclient.CheckoutDenied, match="fewer seats"):
            checkout("CAM", count=5, **arguments)
        with checkout("CAM", version="2.0", **arguments) as newer:
            assert newer.is_trial
    with checkout("CAM", **arguments | {"servers": nobody, "timeout": 0}) as away:
        assert away.is_trial
    local_license.write_trial("CAD", shipped=True)
    with checkout("CAD", **arguments) as other:
        assert other.is_trial


@pytest.mark.real
def test_the_trial_gives_back_a_seat_whose_grant_was_lost(local_license, site):
    may_return = threading.Event()

    class LosingGrants(httpx.HTTPTransport):
        def handle_request(self, request):
            if request.method == "PUT":
                super().handle_request(request).close()
                raise httpx.ReadError("The answer was lost.")
            assert request.method == "GET" or may_return.wait(WAIT_TIMEOUT_S)
            return super().handle_request(request)

    local_license.write_trial("CAM", shipped=True)
    with (
        LosingGrants() as transport,
        Client(site.servername, transport=transport, **local_license.arguments) as client,
        client.checkout("CAM", timeout=0) as lease,
    ):
        assert lease.is_trial
        wait_until(lambda: in_use(site) == 1, "the grant")
        may_return.set()
        wait_until(lambda: in_use(site) == 0, "the return, long before the seat expires")
        assert lease.valid


def test_an_error_names_what_was_bought_and_not_the_old_trial(local_license, nobody):
    local_license.write_trial("CAM", days=1, shipped=True)
    checkout("CAM", **local_license.arguments).checkin()
    local_license.move_clock(days=2)

    def cause(**more):
        with pytest.raises(palclient.PalError) as caught:
            checkout("CAM", **local_license.arguments, **more)
        return caught.value.local_license.cause

    assert cause() == "trial-ended"
    assert cause(servers=nobody, timeout=0) == "missing"
    local_license.write("CAM", other_machine=True)
    assert cause() == "other-machine"


def test_a_mistake_in_servername_is_not_hidden_by_the_trial(local_license, tmp_path):
    local_license.write_trial("CAM", shipped=True)
    with pytest.raises(palclient.ServerNameError):
        checkout("CAM", servers="lic1,lic2", **local_license.arguments)
    with checkout("CAM", ini=tmp_path / "none.ini", **local_license.arguments) as lease:
        assert lease.is_trial


@pytest.mark.real
@pytest.mark.long
def test_a_running_trial_ends_in_a_seat_without_an_invalid_moment(local_license, site, monkeypatch):
    local_license.write_trial("CAM", days=1)
    end_soon(local_license, 14, after_days=1)
    events = []
    with checkout("CAM", on_event=events.append, **local_license.arguments) as lease:
        first_id, disk = lease.id, threading.Event()
        # The record of the trial's last use is on a slow disk, which must not hold up the event.
        monkeypatch.setattr(LocalLicenseLease, "release", lambda _: disk.wait(2 * WAIT_TIMEOUT_S))
        # The administrator sets the server while the program runs.
        save_servername(site.servername)
        assert lease.is_trial
        assert stays_valid(lease, until=lambda: not lease.is_local)
        assert lease.id == first_id
        assert lease.is_trial is False
        assert in_use(site) == 1
        wait_until(lambda: len(events) >= 2, "the event of the move")
        disk.set()
    assert in_use(site) == 0
    wait_until(lambda: len(events) >= 3, "the event of the return")
    assert [type(each).__name__ for each in events] == ["Acquired", "Reacquired", "Returned"]


@pytest.mark.real
def test_at_the_end_of_the_trial_a_full_pool_queues(local_license, site):
    local_license.write_trial("CAM", days=1)
    assert site.checkout(THEIRS, feature="CAM").status == 201
    events = []
    arguments = local_license.arguments | {"servers": site.servername, "on_event": events.append}
    with checkout("CAM", **arguments) as lease:
        local_license.move_clock(days=2)
        assert not lease.valid
        with pytest.raises(LeaseLost) as caught:
            lease.ensure_held()
        assert "are in use" in caught.value.user_message
        wait_until(lambda: any(isinstance(each, Waiting) for each in events), "the queue")
        site.checkin(THEIRS)
        wait_until(lambda: lease.valid, "the seat")
        assert not lease.is_local


@pytest.mark.real
def test_the_renewal_in_the_file_takes_over_at_midnight(local_license, site):
    last = datetime.now(UTC).date() + timedelta(days=10)
    year = local_license.write("CAM", expires=last).read_text()
    later = last + timedelta(days=365)
    renewal = local_license.write("CAM", starts=last + timedelta(days=1), expires=later).read_text()
    local_license.path.write_text(year + renewal)
    midnight = datetime(last.year, last.month, last.day, tzinfo=UTC) + timedelta(days=1)
    local_license.move_clock(days=((midnight - datetime.now(UTC)).total_seconds() - 3) / 86_400)
    with checkout("CAM", servers=site.servername, **local_license.arguments) as lease:
        assert stays_valid(lease, until=lambda: lease.license_expires != last)
        assert lease.license_expires == later
        assert lease.is_local is True
        assert in_use(site) == 0


def test_a_command_that_stops_at_a_loss_goes_on_with_the_renewal(local_license, monkeypatch):
    last = datetime.now(UTC).date() + timedelta(days=10)
    year = local_license.write("CAM", expires=last).read_text()
    renewal = local_license.write("CAM", starts=last + timedelta(days=1)).read_text()
    local_license.path.write_text(year + renewal)
    run_command = ChildProcess.run

    def run_past_midnight(command):
        local_license.move_clock(days=12)
        return run_command(command)

    monkeypatch.setattr(ChildProcess, "run", run_past_midnight)
    flags = ["--license-file", str(local_license.path), "--publisher-key", local_license.key.public]
    command = [sys.executable, "-c", "exit(7)"]
    assert cli.main(["exec", "CAM", "--on-loss", "stop", *flags, "--", *command]) == 7


def test_a_claim_is_put_off_if_the_trial_has_just_ended_and_no_server_is_set(local_license):
    """Else the renewal thread would repeat it for ever, and never come to report the end."""
    local_license.write_trial("CAM", shipped=True)
    with checkout("CAM", **local_license.arguments) as lease:
        record, thread = lease._record, lease._session.renewal_thread
        thread.stop()
        thread.join(WAIT_TIMEOUT_S)
        local_license.trial_path.unlink()
        record.valid_until = record.claim_at = ended_at = monotonic()
        may_claim, _ = run(record.context.prepare_claim(record, ended_at), None)
        assert not may_claim
        assert lease._session.leases.next_claim()[0] > ended_at


def test_with_reacquire_never_an_ended_license_stays_ended_until_refresh(local_license):
    local_license.write_trial("CAM", days=1)
    with checkout("CAM", reacquire="never", **local_license.arguments) as lease:
        local_license.write("CAM")
        local_license.move_clock(days=2)
        assert not lease.valid
        lease.refresh()
        assert lease.valid is True
        assert lease.is_trial is False
    with pytest.raises(LeaseLost, match="returned"):
        lease.refresh()


def test_the_user_of_a_site_whose_server_is_down_is_not_told_to_buy(local_license, nobody):
    local_license.write_trial("CAM", days=1, shipped=True)
    with checkout("CAM", servers=nobody, timeout=0, **local_license.arguments) as lease:
        local_license.move_clock(days=2)
        with pytest.raises(LeaseLost) as caught:
            lease.ensure_held()
    assert "supplier" not in caught.value.user_message


@pytest.mark.real
@pytest.mark.parametrize("own_client", [False, True])
def test_refresh_follows_the_server_that_the_user_saves(
    local_license, site, nobody, tmp_path, own_client
):
    local_license.write_trial("CAM", shipped=True)
    client, events = Client(**local_license.arguments), []
    start = client.checkout if own_client else palclient.checkout
    lease = start("CAM", on_event=events.append, **{} if own_client else local_license.arguments)
    save_servername(site.servername)
    lease.refresh()
    assert lease.valid is True
    assert lease.is_trial is False
    assert in_use(site) == 1
    seq = lease.grant.seq
    lease.refresh()
    assert lease.grant.seq == seq

    save_servername(nobody)
    with pytest.raises(NoServerReachable):
        lease.refresh(timeout=0)
    assert lease.valid is True
    assert lease.is_trial is False
    assert lease.grant.seq == seq

    # Other settings for the same server, whose only seat this lease has.
    save_servername(f"{site.port}@localhost")
    lease.refresh()
    assert lease.grant.seq == seq
    assert lease.master.host == "localhost"
    assert in_use(site) == 1

    with start_one_seat_server(tmp_path / "other", local_license.key) as other:
        save_servername(other.servername)
        lease.refresh()
        assert lease.valid is True
        assert in_use(other) == 1
        wait_until(lambda: in_use(site) == 0, "the first seat is back")
        client.close() if own_client else lease.checkin()
        assert lease.valid is False
        assert in_use(other) == 0
    wait_until(lambda: len(events) == 4, "the events")
    assert [type(each) for each in events[1:]] == [Reacquired, Reacquired, palclient.Returned]


@pytest.mark.real
def test_a_shared_seat_stays_one_seat_when_it_follows_a_saved_server(
    local_license, site, monkeypatch
):
    monkeypatch.setattr(renewal, "IDLE_TIMEOUT_S", 0.05)
    monkeypatch.setattr(shared_lease, "LINGER_S", 0.05)
    local_license.write_trial("CAM", shipped=True)
    use = partial(palclient.seat, "CAM", timeout=WAIT_TIMEOUT_S, **local_license.arguments)
    with use() as lease:
        first_thread = lease._session.renewal_thread
        save_servername(site.servername)
        with use() as before:
            assert before.id == lease.id
        lease.refresh()
        with use() as after:
            assert after.id == lease.id
            assert after.is_local is False
            assert in_use(site) == 1
        first_thread.join(WAIT_TIMEOUT_S)
    wait_until(lambda: in_use(site) == 0, "the seat is returned after its last use")


def test_refresh_takes_tls_and_an_access_key_from_the_file(local_license, tmp_path):
    import trustme

    authority, key = trustme.CA(), "k" * 32
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    authority.issue_cert(HOST).private_key_and_cert_chain_pem.write_to_path(tmp_path / "tls.pem")
    (tmp_path / "keys").write_text(key)
    flags = ["--tls-cert", tmp_path / "tls.pem", "--access-keys", tmp_path / "keys"]
    local_license.write_trial("CAM", shipped=True)
    ini = tmp_path / "cam.ini"
    with (
        start_one_seat_server(tmp_path / "site", local_license.key, *flags) as site,
        checkout("CAM", ini=ini, **local_license.arguments) as lease,
    ):
        settings = f"[License]\nSERVERNAME={site.servername}\nCAFILE=ca.pem\n"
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
def test_a_license_that_is_installed_frees_the_seat_but_keeps_the_loan(local_license, site):
    arguments = local_license.arguments | {"servers": site.servername}
    with checkout("CAM", **arguments) as lease:
        local_license.write("CAM")
        lease.refresh()
        assert lease.is_local
        wait_until(lambda: in_use(site) == 0, "the seat is back")
        local_license.path.unlink()
        lease.refresh()
        lease.borrow(for_s=3600)
        lease.refresh()
        assert lease.is_borrowed
        local_license.write("CAM")
        lease.refresh()
        assert lease.is_local is True
        assert lease.is_borrowed is False
    assert [seat.problem for seat in Client().borrowed()] == [""]


@pytest.mark.real
def test_refresh_can_wait_in_the_queue(local_license, site):
    local_license.write_trial("CAM", shipped=True)
    site.checkout(THEIRS, feature="CAM")

    def make_room(event):
        if isinstance(event, Waiting):
            site.checkin(THEIRS)

    with checkout("CAM", on_event=make_room, **local_license.arguments) as lease:
        save_servername(site.servername)
        with pytest.raises(SeatsTaken):
            lease.refresh()
        assert lease.valid is True
        assert lease.is_trial is True
        lease.refresh(wait=WAIT_TIMEOUT_S)
        assert not lease.is_local


def test_a_client_finds_the_server_that_is_saved_after_a_failed_checkout(local_license, nobody):
    with Client(**local_license.arguments) as client:
        with pytest.raises(ConfigError):
            client.checkout("CAM")
        save_servername(nobody)
        assert str(client.config.servername) == nobody


def test_a_trial_that_is_dropped_is_returned_at_once(local_license):
    local_license.write_trial("CAM", shipped=True)
    gc.disable()
    try:
        with pytest.warns(ResourceWarning):
            checkout("CAM", **local_license.arguments)
    finally:
        gc.enable()


@pytest.fixture
def idle_site(tmp_path):
    with ServerProcess(tmp_path / "idle") as running:
        running.write_license(CAM="permanent 1")
        running.options_file.write_text("TIMEOUT CAM 1\n")
        yield running.start()


@pytest.mark.real
def test_a_computation_is_not_idle(idle_site):
    events = []
    with checkout("CAM", servers=idle_site.servername, on_event=events.append) as lease:
        assert lease.grant.idle_s == 1
        other_thread = lease.busy()
        with lease.busy():
            thread = threading.Thread(target=other_thread.__enter__)
            thread.start()
            thread.join()
        assert not lease.wait_lost(2.5)
        other_thread.__exit__(None, None, None)
        assert lease.wait_lost(WAIT_TIMEOUT_S)
        with lease.busy():
            wait_until(lambda: lease.valid, "the seat is claimed again")
    assert sum(isinstance(each, Lost) for each in events) == 1


@pytest.mark.real
def test_a_user_who_is_back_from_idle_joins_the_queue(idle_site):
    site, events = idle_site, []
    with checkout("CAM", servers=site.servername, on_event=events.append) as first:
        first.touch()
        wait_until(lambda: site.checkout(SECOND, feature="CAM").status == 201, "the idle seat")
        with first.busy():
            wait_until(lambda: any(isinstance(each, Waiting) for each in events), "the queue")
            assert site.checkout(THIRD, feature="CAM", queue=True).body["position"] == 2
            site.checkin(SECOND)
            wait_until(lambda: first.valid, "the seat")
            assert site.checkout(THIRD, feature="CAM", queue=True).status == 202


@pytest.mark.real
def test_a_user_who_goes_idle_again_leaves_the_queue(idle_site):
    site = idle_site
    with checkout("CAM", servers=site.servername) as first:
        first.touch()
        wait_until(lambda: site.checkout(SECOND, feature="CAM").status == 201, "the idle seat")
        with first.busy():
            wait_until(lambda: site.pool("CAM")["queued"], "the queue")
        returned = first.grant.id
        wait_until(
            lambda: first.grant.id != returned and not site.pool("CAM")["queued"], "no place"
        )


@pytest.mark.triad(features={"CAM": 1}, signed=True)
def test_the_fixtures_go_from_a_trial_to_a_signed_triad(local_license, triad):
    assert local_license.publisher_keys == list(triad.publisher_keys)
    local_license.write_trial("CAM", days=14)
    with checkout("CAM", servers=triad.servername, **local_license.arguments) as lease:
        local_license.move_clock(days=13)
        assert lease.valid is True
        assert lease.is_trial is True
        local_license.move_clock(days=2)
        assert lease.valid is True
        assert lease.is_local is False


@pytest.fixture
def ended_with_the_test(monkeypatch):
    """Leases that must be returned once the fixtures after this one have ended."""
    monkeypatch.setattr(shared_lease, "LINGER_S", WAIT_TIMEOUT_S)
    yield (leases := [])
    assert [each.valid for each in leases] == [False]


def test_a_shared_seat_does_not_linger_into_the_next_test(ended_with_the_test, local_license):
    """Else it would be claimed from the triad of the next test, and fill its pool."""
    local_license.write("CAM")
    with palclient.seat("CAM", **local_license.arguments) as use:
        ended_with_the_test.append(use._shared.lease)


def test_move_clock_ends_a_running_trial(local_license):
    local_license.write_trial("CAM", days=14)
    with checkout("CAM", **local_license.arguments) as lease:
        local_license.move_clock(days=15)
        with pytest.raises(LeaseLost) as caught:
            lease.ensure_held()
        assert lease.is_trial is True
        assert caught.value.cause == "license-ended"


def test_a_notebook_is_told_of_the_argument_ini(tmp_path, monkeypatch):
    (tmp_path / "palclient.ini").write_text("[License]\nSERVERNAME=27000@lic1\n")
    monkeypatch.chdir(tmp_path)
    with pytest.raises(ConfigError, match="ini="):
        checkout("CAM")

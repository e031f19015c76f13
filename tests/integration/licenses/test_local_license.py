"""Checking out node-locked licenses and trials from ``license_file``."""

import asyncio
import json
import sys
from datetime import UTC, date, datetime, timedelta

import pytest

import palclient
from palclient import Client, ConfigError, LeaseLost, Lost, PalError, checkout, cli
from palclient.client import wall_clock
from palclient.issuing import Feature, PublisherKey, Server, issue_license
from palclient.licenses.file.signing import new_key
from palclient.licenses.file.text_signing import sign_license
from palclient.platforms.directories import find_state_directory
from tests.support.processes.children import WAIT_TIMEOUT_S, wait_until
from tests.support.processes.servers import HOST, ServerProcess

IN_100_DAYS = datetime.now(UTC).date() + timedelta(days=100)


def checkout_refusal(local_license, feature="CAM", **options):
    """Expect a checkout without a server to fail; return why the local license was refused."""
    with pytest.raises(ConfigError, match="SERVERNAME") as caught:
        checkout(feature, **local_license.arguments | options)
    assert caught.value.local_license.message in str(caught.value)
    return caught.value.local_license


def checkout_expiry_date(local_license):
    with checkout("CAM", **local_license.arguments) as lease:
        return lease.license_expires


def test_local_license_gives_lease_without_server_or_settings(local_license):
    """A node-locked lease has the license's terms, and the usual lease methods and events."""
    local_license.write("CAM", expires=IN_100_DAYS, vendor_string="Müller", version="2.0")
    events = []
    with checkout("CAM", count=9, on_event=events.append, **local_license.arguments) as lease:
        assert lease.valid is True
        assert lease.is_local is True
        assert lease.is_borrowed is False
        assert lease.license_expires == IN_100_DAYS
        assert lease.vendor_string == "Müller"
        assert lease.version == "2.0"
        assert lease.count == 9  # A node-locked license has no seat limit.
        assert lease.master is None

        # Reporting activity is harmless, but borrowing needs a server.
        lease.touch()
        with pytest.raises(ConfigError, match="nothing to borrow"):
            lease.borrow(for_s=60)

    assert not lease.valid
    wait_until(lambda: len(events) == 2, "the events")
    assert [type(event).__name__ for event in events] == ["Acquired", "Returned"]


def test_all_checkout_apis_and_exec_accept_license_file(local_license):
    """A node-locked license works without a server in the async API, the sync API and the CLI."""
    path = local_license.write("CAM")
    arguments = local_license.arguments

    async def check_async_apis():
        async with palclient.acheckout("CAM", **arguments) as lease_from_function:
            assert lease_from_function.is_local
        async with (
            palclient.AsyncClient(**arguments) as client,
            client.checkout("CAM") as lease_from_client,
        ):
            assert not await lease_from_client.wait_lost(0.01)

    asyncio.run(check_async_apis())

    with palclient.seat("CAM", **arguments) as shared_seat, Client(**arguments) as client:
        assert shared_seat.is_local is True
        assert shared_seat.license_expires is None
        lease = client.with_options(timeout=9).checkout("CAM")
        assert not lease.wait_lost(0.01)
        # A status query still needs a server.
        with pytest.raises(ConfigError, match="SERVERNAME"):
            client.status()
    # Closing the client has released its lease.
    assert not lease.valid

    # `exec` passes on the command's exit code, which shows that the command ran.
    flags = ["--license-file", str(path), "--publisher-key", local_license.key.public]
    assert cli.main(["exec", "CAM", *flags, "--", sys.executable, "-c", "exit(7)"]) == 7


def test_tilde_in_license_file_expands_to_home_directory(local_license, monkeypatch):
    path = local_license.write("F")
    for name in ("HOME", "USERPROFILE"):
        monkeypatch.setenv(name, str(path.parent))
    checkout("F", **local_license.arguments | {"license_file": f"~/{path.name}"}).checkin()


def test_license_file_requires_publisher_keys(local_license):
    with pytest.raises(ConfigError, match="publisher_keys"):
        checkout("CAM", license_file=local_license.write("CAM"))


def test_refusal_cause_identifies_what_is_wrong_with_license(local_license):
    assert checkout_refusal(local_license).cause == "missing"

    local_license.write("CAM", other_machine=True)
    assert checkout_refusal(local_license).cause == "other-machine"
    # FLEXnet's error number for an invalid host.
    assert checkout_refusal(local_license).code == -9

    local_license.write("CAM", starts=IN_100_DAYS)
    assert checkout_refusal(local_license).cause == "not-started"

    path = local_license.write("CAM", expires=IN_100_DAYS)
    assert checkout_refusal(local_license, "CAD").cause == "no-line"
    assert checkout_refusal(local_license, version="1.1").cause == "version"
    unrelated_keys = [PublisherKey.generate().public]
    assert checkout_refusal(local_license, publisher_keys=unrelated_keys).cause == "other-publisher"

    path.write_text(path.read_text().replace(" 1.0 ", " 9.0 "))
    assert checkout_refusal(local_license).cause == "changed"

    path.write_bytes(b"%PDF\0")
    assert checkout_refusal(local_license).cause == "unreadable"


@pytest.mark.parametrize(
    "feature_terms",
    [
        "permanent 5 HOSTID=ANY",
        "permanent uncounted HOSTID=USER=ann",
        "permanent uncounted HOSTID=HOSTNAME=*",
        "permanent uncounted HOSTID=ANY PLATFORMS=x64_n",
        "permanent uncounted HOSTID=DEMO",
        "permanent uncounted HOSTID=DEMO TRIAL_DAYS=many",
    ],
)
def test_license_line_that_client_cannot_enforce_is_refused_as_not_local(
    local_license, feature_terms
):
    key = new_key()
    text = sign_license(f"SERVER a ANY\nVENDOR acme\nFEATURE CAM acme 1.0 {feature_terms}", key)
    local_license.path.write_text(text)
    assert checkout_refusal(local_license, publisher_keys=[key.public.hex()]).cause == "not-local"


def test_trial_runs_from_first_use_and_cannot_be_prolonged(local_license):
    path = local_license.write_trial("CAM", days=14)
    # An unsigned attribute has no effect.
    path.write_text(path.read_text().replace(" HOSTID", " trial_days=9999 HOSTID"))
    local_license.move_clock(days=50)
    last_day = checkout_expiry_date(local_license)
    # 50 + 14 days, with a margin for midnight.
    assert (last_day - datetime.now(UTC).date()).days in {63, 64, 65}

    local_license.move_clock(days=13.9)
    assert checkout_expiry_date(local_license) == last_day
    local_license.move_clock(days=0.2)
    assert checkout_refusal(local_license).cause == "trial-ended"

    # Neither a new copy of the trial nor a clock rollback restarts it.
    local_license.write_trial("CAM", days=14, vendor_string="downloaded again")
    assert checkout_refusal(local_license).cause == "trial-ended"

    local_license.move_clock(days=-5)
    assert checkout_refusal(local_license).cause == "clock"

    # A permanent license still works.
    local_license.write("CAM")
    assert checkout_expiry_date(local_license) is None


def test_clock_rollback_does_not_restore_expired_license(local_license):
    local_license.write("CAM", expires=IN_100_DAYS)
    assert checkout_expiry_date(local_license) == IN_100_DAYS
    local_license.move_clock(days=5000)
    assert checkout_refusal(local_license).cause == "ended"
    local_license.move_clock(days=-5000)
    assert checkout_refusal(local_license).cause == "clock"
    # A new license still works.
    local_license.write("CAM", expires=date(2099, 1, 1))
    assert checkout_expiry_date(local_license) == date(2099, 1, 1)


def test_purchased_license_is_preferred_to_longer_trial_in_same_file(local_license):
    trial = local_license.write_trial("CAM", days=3000).read_text()
    purchased = local_license.write("CAM", expires=IN_100_DAYS).read_text()
    local_license.path.write_text(trial + purchased)
    assert checkout_expiry_date(local_license) == IN_100_DAYS


def test_lease_is_lost_when_license_expires(local_license, monkeypatch):
    local_license.write("CAM", expires=IN_100_DAYS)
    # The license expires at the end of its last day (UTC). Set the clock 0.3 s before that.
    expires_at = (
        datetime(IN_100_DAYS.year, IN_100_DAYS.month, IN_100_DAYS.day, tzinfo=UTC).timestamp()
        + 86_400
    )
    monkeypatch.setattr(wall_clock, "read_clock", lambda: expires_at - 0.3)

    events = []
    with checkout("CAM", on_event=events.append, **local_license.arguments) as lease:
        assert lease.wait_lost(WAIT_TIMEOUT_S)
        wait_until(lambda: any(isinstance(event, Lost) for event in events), "Lost")
        with pytest.raises(LeaseLost, match="license has ended"):
            lease.ensure_held()


def test_usage_record_in_newer_format_blocks_trial_and_is_not_overwritten(local_license):
    """Overwriting the record of an application with a newer palclient would restart the trial."""
    local_license.write_trial("CAM")
    # The first checkout creates the trial's usage record.
    checkout_expiry_date(local_license)
    # There may be several: an earlier test's lease can write its record here late.
    records = list((find_state_directory("palclient") / "local").glob("*.json"))
    # "palclient_use" holds the record's format version.
    newer_content = json.dumps({"palclient_use": 2})
    for record in records:
        record.write_text(newer_content)

    assert "newer version" in str(checkout_refusal(local_license))
    assert {record.read_text() for record in records} == {newer_content}


def test_only_trial_requires_writable_state_directory(local_license):
    find_state_directory("palclient").write_text("a file is in the way")
    local_license.write("CAM", expires=IN_100_DAYS)
    assert checkout_expiry_date(local_license) == IN_100_DAYS
    local_license.write_trial("CAM")
    # A trial must record its first use, so it is refused.
    assert checkout_refusal(local_license).cause == "state"


@pytest.mark.real
def test_checkout_uses_trial_until_expiry_then_server_seats(local_license, tmp_path):
    server_key = PublisherKey.generate()
    server_key.save(tmp_path / "server.pem")
    with ServerProcess(tmp_path / "site") as server:
        licensed_server = Server(name=HOST, hostid="ANY", port=server.port, key=server_key.public)
        # One order and two add-ons make a pool of three seats.
        for name, is_add_on in (("license.dat", False), ("more.lic", True), ("again.lic", True)):
            order = {
                "servers": [licensed_server],
                "features": [Feature("CAM", seats=1)],
                "add": is_add_on,
            }
            text = issue_license(local_license.key, vendor=server.vendor, **order)
            (server.license_file.parent / name).write_text(text)
        server.license_file = server.license_file.parent
        server.start("--server-key", tmp_path / "server.pem")
        arguments = local_license.arguments | {"servers": server.servername}

        local_license.write_trial("CAM", days=1)
        with checkout("CAM", **arguments) as lease:
            assert lease.is_local is True
            assert server.pool("CAM")["in_use"] == 0

        local_license.move_clock(days=2)
        with checkout("CAM", count=3, **arguments) as lease:
            assert lease.is_local is False
            assert server.pool("CAM")["in_use"] == 3
            with pytest.raises(PalError, match=r"(?s)trial has ended.*3 of 3") as caught:
                checkout("CAM", **arguments)
        assert isinstance(caught.value, palclient.SeatsTaken)


@pytest.mark.parametrize("expiry_dates", [(None, IN_100_DAYS), (IN_100_DAYS, None)])
def test_permanent_license_is_preferred_to_expiring_one_in_either_order(
    local_license, expiry_dates
):
    texts = [local_license.write("CAM", expires=expires).read_text() for expires in expiry_dates]
    local_license.path.write_text("\n".join(texts))
    assert checkout_expiry_date(local_license) is None

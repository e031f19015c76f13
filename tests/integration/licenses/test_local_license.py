"""One program serves a trial, a laptop and a floating pool."""

import asyncio
import json
import sys
from datetime import UTC, date, datetime, timedelta

import pytest

import palclient
from palclient import Client, ConfigError, LeaseLost, Lost, PalError, checkout, cli
from palclient.client import wall_clock
from palclient.directories import find_state_directory
from palclient.issuing import Feature, PublisherKey, Server, issue_license
from palclient.licenses.file.signing import new_key
from palclient.licenses.file.text_signing import sign_license
from tests.support.processes.children import WAIT_TIMEOUT_S, wait_until
from tests.support.processes.servers import HOST, ServerProcess

LATER = datetime.now(UTC).date() + timedelta(days=100)


def refusal(local_license, feature="CAM", **more):
    """Return why the license is refused, when no server is set either."""
    with pytest.raises(ConfigError, match="SERVERNAME") as caught:
        checkout(feature, **local_license.arguments | more)
    assert caught.value.local_license.message in str(caught.value)
    return caught.value.local_license


def use(local_license):
    with checkout("CAM", **local_license.arguments) as lease:
        return lease.license_expires


def test_a_laptop_needs_no_server_and_no_settings(local_license):
    local_license.write("CAM", expires=LATER, vendor_string="Müller", version="2.0")
    events = []
    with checkout("CAM", count=9, on_event=events.append, **local_license.arguments) as lease:
        assert lease.valid is True
        assert lease.is_local is True
        assert lease.is_borrowed is False
        assert lease.license_expires == LATER
        assert lease.vendor_string == "Müller"
        assert lease.version == "2.0"
        assert lease.count == 9
        assert lease.master is None
        lease.touch()
        with pytest.raises(ConfigError, match="nothing to borrow"):
            lease.borrow(for_s=60)
    assert not lease.valid
    wait_until(lambda: len(events) == 2, "the events")
    assert [type(each).__name__ for each in events] == ["Acquired", "Returned"]


def test_every_form_of_the_call_takes_it(local_license):
    path, arguments = local_license.write("CAM"), local_license.arguments

    async def on_a_loop():
        async with palclient.acheckout("CAM", **arguments) as one:
            assert one.is_local
        async with palclient.AsyncClient(**arguments) as client, client.checkout("CAM") as other:
            assert not await other.wait_lost(0.01)

    asyncio.run(on_a_loop())
    with palclient.seat("CAM", **arguments) as shared, Client(**arguments) as client:
        assert shared.is_local is True
        assert shared.license_expires is None
        lease = client.with_options(timeout=1).checkout("CAM")
        assert not lease.wait_lost(0.01)
        with pytest.raises(ConfigError, match="SERVERNAME"):
            client.status()
    assert not lease.valid
    flags = ["--license-file", str(path), "--publisher-key", local_license.key.public]
    assert cli.main(["exec", "CAM", *flags, "--", sys.executable, "-c", "exit(7)"]) == 7


def test_a_tilde_is_the_home_folder(local_license, monkeypatch):
    path = local_license.write("F")
    for name in ("HOME", "USERPROFILE"):
        monkeypatch.setenv(name, str(path.parent))
    checkout("F", **local_license.arguments | {"license_file": f"~/{path.name}"}).checkin()


def test_it_needs_the_keys_of_the_publisher(local_license):
    with pytest.raises(ConfigError, match="publisher_keys"):
        checkout("CAM", license_file=local_license.write("CAM"))


def test_each_refusal_has_its_cause(local_license):
    assert refusal(local_license).cause == "missing"
    local_license.write("CAM", other_machine=True)
    assert refusal(local_license).cause == "other-machine"
    assert refusal(local_license).code == -9
    local_license.write("CAM", starts=LATER)
    assert refusal(local_license).cause == "not-started"
    path = local_license.write("CAM", expires=LATER)
    assert refusal(local_license, "CAD").cause == "no-line"
    assert refusal(local_license, version="1.1").cause == "version"
    stranger = [PublisherKey.generate().public]
    assert refusal(local_license, publisher_keys=stranger).cause == "other-publisher"
    path.write_text(path.read_text().replace(" 1.0 ", " 9.0 "))
    assert refusal(local_license).cause == "changed"
    path.write_bytes(b"%PDF\0")
    assert refusal(local_license).cause == "unreadable"


@pytest.mark.parametrize(
    "rest",
    [
        "permanent 5 HOSTID=ANY",
        "permanent uncounted HOSTID=USER=ann",
        "permanent uncounted HOSTID=HOSTNAME=*",
        "permanent uncounted HOSTID=ANY PLATFORMS=x64_n",
        "permanent uncounted HOSTID=DEMO",
        "permanent uncounted HOSTID=DEMO TRIAL_DAYS=many",
    ],
)
def test_what_cannot_be_checked_is_no_local_license(local_license, rest):
    key = new_key()
    text = sign_license(f"SERVER a ANY\nVENDOR acme\nFEATURE CAM acme 1.0 {rest}", key)
    local_license.path.write_text(text)
    assert refusal(local_license, publisher_keys=[key.public.hex()]).cause == "not-local"


def test_a_trial_counts_from_its_first_use(local_license):
    path = local_license.write_trial("CAM", days=14)
    path.write_text(path.read_text().replace(" HOSTID", " trial_days=9999 HOSTID"))
    local_license.move_clock(days=50)
    last_day = use(local_license)
    assert (last_day - datetime.now(UTC).date()).days in {63, 64, 65}
    local_license.move_clock(days=13.9)
    assert use(local_license) == last_day
    local_license.move_clock(days=0.2)
    assert refusal(local_license).cause == "trial-ended"
    local_license.write_trial("CAM", days=14, vendor_string="downloaded again")
    assert refusal(local_license).cause == "trial-ended"
    local_license.move_clock(days=-5)
    assert refusal(local_license).cause == "clock"
    local_license.write("CAM")
    assert use(local_license) is None


def test_an_ended_license_does_not_come_back_with_the_clock(local_license):
    local_license.write("CAM", expires=LATER)
    assert use(local_license) == LATER
    local_license.move_clock(days=5000)
    assert refusal(local_license).cause == "ended"
    local_license.move_clock(days=-5000)
    assert refusal(local_license).cause == "clock"
    local_license.write("CAM", expires=date(2099, 1, 1))
    assert use(local_license) == date(2099, 1, 1)


def test_a_bought_line_wins_over_the_trial_beside_it(local_license):
    trial = local_license.write_trial("CAM", days=3000).read_text()
    bought = local_license.write("CAM", expires=LATER).read_text()
    local_license.path.write_text(trial + bought)
    assert use(local_license) == LATER


def test_the_lease_is_lost_when_the_license_ends(local_license, monkeypatch):
    local_license.write("CAM", expires=LATER)
    end = datetime(LATER.year, LATER.month, LATER.day, tzinfo=UTC).timestamp() + 86_400
    monkeypatch.setattr(wall_clock, "read_clock", lambda: end - 0.3)
    events = []
    with checkout("CAM", on_event=events.append, **local_license.arguments) as lease:
        assert lease.wait_lost(WAIT_TIMEOUT_S)
        wait_until(lambda: any(isinstance(each, Lost) for each in events), "Lost")
        with pytest.raises(LeaseLost, match="license has ended"):
            lease.ensure_held()


def test_the_record_of_a_newer_version_is_kept(local_license):
    local_license.write_trial("CAM")
    use(local_license)
    # The lease of an earlier test may note its end late, and in this test's folder.
    records = list((find_state_directory("palclient") / "local").glob("*.json"))
    newer = json.dumps({"palclient_use": 2})
    for record in records:
        record.write_text(newer)
    assert "newer version" in str(refusal(local_license))
    assert {record.read_text() for record in records} == {newer}


def test_only_a_trial_needs_a_state_folder(local_license):
    find_state_directory("palclient").write_text("a file is in the way")
    local_license.write("CAM", expires=LATER)
    assert use(local_license) == LATER
    local_license.write_trial("CAM")
    assert refusal(local_license).cause == "state"


@pytest.mark.real
def test_the_same_call_goes_from_a_trial_to_a_pool_with_a_second_order(local_license, tmp_path):
    server_key = PublisherKey.generate()
    server_key.save(tmp_path / "server.pem")
    with ServerProcess(tmp_path / "site") as site:
        server = Server(name=HOST, hostid="ANY", port=site.port, key=server_key.public)
        for name, add in (("license.dat", False), ("more.lic", True), ("again.lic", True)):
            sold = {"servers": [server], "features": [Feature("CAM", seats=1)], "add": add}
            text = issue_license(local_license.key, vendor=site.vendor, **sold)
            (site.license_file.parent / name).write_text(text)
        site.license_file = site.license_file.parent
        site.start("--server-key", tmp_path / "server.pem")
        arguments = local_license.arguments | {"servers": site.servername}
        local_license.write_trial("CAM", days=1)
        with checkout("CAM", **arguments) as lease:
            assert lease.is_local is True
            assert site.pool("CAM")["in_use"] == 0
        local_license.move_clock(days=2)
        with checkout("CAM", count=3, **arguments) as lease:
            assert lease.is_local is False
            assert site.pool("CAM")["in_use"] == 3
            with pytest.raises(PalError, match=r"(?s)trial has ended.*3 of 3") as caught:
                checkout("CAM", **arguments)
        assert isinstance(caught.value, palclient.SeatsTaken)


@pytest.mark.parametrize("order", [(None, LATER), (LATER, None)])
def test_a_permanent_line_beats_a_dated_one_in_either_order(local_license, order):
    texts = [local_license.write("CAM", expires=expires).read_text() for expires in order]
    local_license.path.write_text("\n".join(texts))
    assert use(local_license) is None

"""Settings that change back, change twice, or change before a call queues."""
# ruff: noqa: F811 - fixtures

import os

import pytest

import palclient
from palclient import (
    Client,
    ConfigError,
    Lost,
    Reacquired,
    Recovered,
    SeatsTaken,
    Suspect,
    TriadUnavailable,
    Waiting,
)
from palclient.runtime import file_io
from tests.support.fixtures.user_settings import environ, write_ini_file  # noqa: F401 - a fixture
from tests.support.simulated.clients import TTL_S
from tests.support.simulated.migration import isolated_default_clients  # noqa: F401 - a fixture
from tests.support.simulated.redirects import ONE_SEAT, TWO_SEATS, scenario  # noqa: F401 - a fixture
from tests.support.systems import needs_posix

pytestmark = pytest.mark.usefixtures("isolated_default_clients")


def checkout(scenario, **arguments):
    return scenario.checkout(palclient, **scenario.admin.client_options | arguments)


def restore(path, content, status):
    copy = write_ini_file(path.parent, content, "restored")
    os.utime(copy, ns=(status.st_atime_ns, status.st_mtime_ns))
    copy.replace(path)


def test_checkout_uses_a_file_that_is_restored_with_its_old_time(scenario):
    lease, backup = (
        checkout(scenario),
        (scenario.admin.ini_path.read_bytes(), scenario.admin.ini_path.stat()),
    )
    new, scenario.old_server.is_down = scenario.admin.redirect_to_new_server(TWO_SEATS), True
    assert scenario.stays_valid_over_time(lease)
    scenario.old_server.is_down = False
    restore(scenario.admin.ini_path, *backup)
    checkout(scenario)
    assert scenario.old_server.seats_in_use() == 1
    assert new.seats_in_use() == 1


def test_checkout_returns_to_the_site_file_when_the_users_file_is_removed(scenario):
    write_ini_file(scenario.directory / "site", scenario.admin.ini_path.read_bytes())
    lease, new, scenario.old_server.is_down = (
        checkout(scenario, ini=None),
        scenario.admin.redirect_to_new_server(TWO_SEATS),
        True,
    )
    own = write_ini_file(scenario.directory / "user", scenario.admin.ini_path.read_bytes())
    assert scenario.stays_valid_over_time(lease)
    scenario.old_server.is_down = False
    own.unlink()
    checkout(scenario, ini=None)
    assert scenario.old_server.seats_in_use() == 1
    assert new.seats_in_use() == 1


def test_checkout_notices_a_replacement_with_the_same_size_and_time(scenario):
    scenario.admin.redirect_to_new_server(TWO_SEATS)
    for _ in range(3):
        checkout(scenario).checkin()
    before, new = scenario.admin.ini_path.stat(), scenario.admin.redirect_to_new_server(TWO_SEATS)
    restore(scenario.admin.ini_path, scenario.admin.ini_path.read_bytes(), before)
    checkout(scenario)
    assert scenario.admin.ini_path.stat().st_size == before.st_size
    assert new.seats_in_use() == 1


@needs_posix("on Windows, st_ctime is the time of creation")
def test_checkout_notices_an_edit_in_place_with_the_same_size_and_time(scenario):
    ini = scenario.admin.ini_path
    scenario.admin.redirect_to_new_server(TWO_SEATS)
    for _ in range(3):
        checkout(scenario).checkin()
    before, new = ini.stat(), scenario.admin.redirect_to_new_server(TWO_SEATS)
    os.utime(ini, ns=(before.st_atime_ns, before.st_mtime_ns))
    after = ini.stat()
    assert after.st_ino == before.st_ino
    assert after.st_size == before.st_size
    checkout(scenario)
    assert new.seats_in_use() == 1


def test_a_new_trial_does_not_inherit_the_servers_of_a_deleted_file(scenario):
    scenario.make_client_with_trial()
    checkout(scenario, trial_file=scenario.directory / "trial.lic").checkin()
    scenario.admin.ini_path.unlink()
    lease = checkout(scenario, trial_file=scenario.directory / "trial.lic")
    assert scenario.stays_valid_over_time(lease) is True
    assert lease.is_trial is True


def test_acheckout_raises_an_error_in_the_file_before_it_is_awaited(scenario):
    scenario.admin.write_ini("[License]\n")
    with pytest.raises(ConfigError):
        palclient.acheckout("F", ini=scenario.admin.ini_path)


@pytest.mark.parametrize("call", ["checkout", "seat", "refresh"])
def test_the_wait_for_a_slow_file_is_part_of_the_timeout(scenario, monkeypatch, call):
    lease, scenario.old_server.is_down = scenario.checkout(), True
    scenario.simulation.advance(2 * TTL_S)
    delays = iter([3])
    monkeypatch.setattr(
        file_io, "start_thread", lambda read, _: scenario.call_later(next(delays, 0), read)
    )
    began = scenario.simulation.now
    with pytest.raises(TriadUnavailable):
        lease.refresh(timeout=5) if call == "refresh" else getattr(palclient, call)(
            "F", ini=scenario.admin.ini_path, timeout=5
        )
    assert 3 < scenario.simulation.now - began < 5.2


def test_a_checkout_does_not_queue_at_the_former_servers(scenario):
    scenario.checkout(count=2)
    for _ in range(2):
        new, began = scenario.admin.redirect_to_new_server(ONE_SEAT), scenario.simulation.now
        scenario.checkout(wait=35)
        assert scenario.simulation.now - began < 1
        assert new.seats_in_use() == 1
        assert scenario.events_of(Waiting) == []


def test_a_checkout_queues_at_the_new_servers_and_leaves_nothing_at_the_former(scenario):
    first = scenario.checkout(count=2)
    scenario.admin.redirect_to_new_server(ONE_SEAT).checkout("theirs", for_s=3600)
    scenario.call_later(1, lambda: first._session.checkin_later(first.id))
    with pytest.raises(SeatsTaken):
        scenario.checkout(wait=3)
    assert bool(scenario.events_of(Waiting)) is True
    assert scenario.old_server.seats_in_use() == 0


@pytest.mark.parametrize("change", ["not serving", "renamed", "invalid"])
def test_a_checkout_queues_at_its_servers_if_no_others_serve(scenario, change):
    first = scenario.checkout(count=2)
    if change == "not serving":
        scenario.admin.redirect_to_new_server(ONE_SEAT).is_down = True
    elif change == "renamed":
        scenario.admin.rename_server(keep_old_names=True)
    else:
        scenario.admin.write_ini("")
    scenario.call_later(5, lambda: first._session.checkin_later(first.id))
    scenario.checkout(wait=35)
    assert scenario.old_server.seats_in_use() == 1


def test_each_replacement_of_a_file_gets_its_grace_period_and_warning(scenario, caplog):
    own, content = (
        scenario.directory / "user/palclient/palclient.ini",
        scenario.admin.ini_path.read_bytes(),
    )
    other, client = scenario.admin.redirect_to_new_server(TWO_SEATS), Client()
    write_ini_file(scenario.directory / "site", scenario.admin.ini_path.read_bytes())
    write_ini_file(scenario.directory / "user", content)
    scenario.checkout(client, count=2)
    for _ in range(2):
        own.unlink()
        os.utime(own.parent, (0, scenario.simulation.wall_s))
        with pytest.raises(SeatsTaken, match="is missing"):
            scenario.checkout(client)
        own.write_bytes(content)
        scenario.simulation.advance(20)
        with pytest.raises(SeatsTaken):
            scenario.checkout(client)
    assert other.seats_in_use() == 0
    assert caplog.text.count("is missing") == 2


def test_a_lease_follows_a_second_redirect(scenario):
    lease = scenario.checkout()
    for _ in range(2):
        scenario.admin.server.is_down = True
        new = scenario.admin.redirect_to_new_server(ONE_SEAT)
        assert scenario.stays_valid_over_time(lease) is True
        assert len(scenario.events_of(Reacquired)) == 1
        assert new.seats_in_use() == 1


def test_each_outage_is_reported(scenario):
    lease = scenario.checkout()
    for last, recovery in [(Suspect, Recovered), (Lost, Reacquired)] * 2:
        scenario.events.clear()
        scenario.old_server.is_down = True
        for _ in range(int(2 * TTL_S)):
            scenario.simulation.advance(0 if scenario.events_of(last) else 1)
        scenario.old_server.is_down = False
        scenario.simulation.advance(TTL_S / 2)
        assert len(scenario.events_of(last)) == 1
        assert len(scenario.events_of(recovery)) == 1
        assert lease.valid is True


def test_each_refusal_to_turn_tls_off_is_logged(scenario, caplog):
    scenario.admin.secure_server()
    scenario.checkout()
    secure = scenario.admin.ini_path.read_text()
    for _ in range(2):
        scenario.admin.write_ini(secure.replace("TLS=yes", ""))
        scenario.old_server.is_down = True
        scenario.simulation.advance(TTL_S)
        scenario.admin.write_ini(secure)
        scenario.old_server.is_down = False
        scenario.simulation.advance(TTL_S)
    assert sum("disable TLS" in each for each in caplog.messages) == 2

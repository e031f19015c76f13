"""INI files that are restored, changed repeatedly, or changed before a checkout queues."""

import os
from functools import partial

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
from tests.support.fixtures.user_settings import write_ini_file
from tests.support.simulated.clients import TTL_S
from tests.support.simulated.redirects import ONE_SEAT, TWO_SEATS
from tests.support.systems import needs_posix

pytestmark = pytest.mark.usefixtures("settings_environ", "isolated_default_clients")


def top_level_checkout(scenario, **arguments):
    """Check out feature F with ``palclient.checkout``, which caches its clients."""
    return scenario.checkout(palclient, **scenario.admin.client_options | arguments)


def replace_with_timestamps(path, content, stat):
    """Replace a file with a new one that has the timestamps of ``stat``, as a backup tool does."""
    copy = write_ini_file(path.parent, content, "restored")
    os.utime(copy, ns=(stat.st_atime_ns, stat.st_mtime_ns))
    copy.replace(path)


def test_checkout_notices_ini_restored_with_old_mtime(scenario):
    lease = top_level_checkout(scenario)
    backup = (scenario.admin.ini_path.read_bytes(), scenario.admin.ini_path.stat())
    # Redirect the clients, and let the lease move to the new server.
    new_server = scenario.admin.redirect_to_new_server(TWO_SEATS)
    scenario.old_server.is_down = True
    assert scenario.stays_valid_over_time(lease)

    # After the restore, a new checkout goes to the old server. The first lease stays.
    scenario.old_server.is_down = False
    replace_with_timestamps(scenario.admin.ini_path, *backup)
    top_level_checkout(scenario)
    assert scenario.old_server.seats_in_use() == 1
    assert new_server.seats_in_use() == 1


def test_checkout_falls_back_to_site_file_when_user_file_is_deleted(scenario):
    # The site-wide INI file points to the old server.
    write_ini_file(scenario.directory / "site", scenario.admin.ini_path.read_bytes())
    lease = top_level_checkout(scenario, ini=None)

    # The user's INI file overrides it, and the lease moves to the new server.
    new_server = scenario.admin.redirect_to_new_server(TWO_SEATS)
    scenario.old_server.is_down = True
    user_ini = write_ini_file(scenario.directory / "user", scenario.admin.ini_path.read_bytes())
    assert scenario.stays_valid_over_time(lease)

    # Without the user's file, a new checkout goes to the old server. The first lease stays.
    scenario.old_server.is_down = False
    user_ini.unlink()
    top_level_checkout(scenario, ini=None)
    assert scenario.old_server.seats_in_use() == 1
    assert new_server.seats_in_use() == 1


def test_checkout_notices_replaced_ini_with_same_size_and_mtime(scenario):
    scenario.admin.redirect_to_new_server(TWO_SEATS)

    # Warm the settings cache.
    for _ in range(3):
        top_level_checkout(scenario).checkin()
    old_stat = scenario.admin.ini_path.stat()
    new_server = scenario.admin.redirect_to_new_server(TWO_SEATS)
    replace_with_timestamps(scenario.admin.ini_path, scenario.admin.ini_path.read_bytes(), old_stat)
    top_level_checkout(scenario)
    assert scenario.admin.ini_path.stat().st_size == old_stat.st_size
    assert new_server.seats_in_use() == 1


@needs_posix("on Windows, st_ctime is the time of creation")
def test_checkout_notices_ini_edited_in_place_with_same_size_and_mtime(scenario):
    ini = scenario.admin.ini_path
    scenario.admin.redirect_to_new_server(TWO_SEATS)

    # Warm the settings cache.
    for _ in range(3):
        top_level_checkout(scenario).checkin()
    old_stat = ini.stat()
    new_server = scenario.admin.redirect_to_new_server(TWO_SEATS)
    os.utime(ini, ns=(old_stat.st_atime_ns, old_stat.st_mtime_ns))
    new_stat = ini.stat()
    assert new_stat.st_ino == old_stat.st_ino
    assert new_stat.st_size == old_stat.st_size

    top_level_checkout(scenario)
    assert new_server.seats_in_use() == 1


def test_checkout_uses_trial_instead_of_servers_from_deleted_ini(scenario):
    # Creates trial.lic.
    scenario.make_client_with_trial()
    top_level_checkout(scenario, trial_file=scenario.directory / "trial.lic").checkin()
    scenario.admin.ini_path.unlink()
    lease = top_level_checkout(scenario, trial_file=scenario.directory / "trial.lic")
    assert scenario.stays_valid_over_time(lease) is True
    assert lease.is_trial is True


def test_acheckout_raises_config_error_before_being_awaited(scenario):
    scenario.admin.write_ini("[License]\n")
    with pytest.raises(ConfigError):
        palclient.acheckout("F", ini=scenario.admin.ini_path)


@pytest.mark.parametrize("call", ["checkout", "seat", "refresh"])
def test_slow_ini_read_counts_toward_timeout(scenario, monkeypatch, call):
    lease = scenario.checkout()
    scenario.old_server.is_down = True
    scenario.simulation.advance(2 * TTL_S)

    # The first read takes three seconds.
    delays = iter([3])
    monkeypatch.setattr(
        file_io, "start_thread", lambda read, _: scenario.call_later(next(delays, 0), read)
    )
    started_at = scenario.simulation.now
    if call == "refresh":
        operation = lease.refresh
    else:
        operation = partial(getattr(palclient, call), "F", ini=scenario.admin.ini_path)
    with pytest.raises(TriadUnavailable):
        operation(timeout=5)
    assert 3 < scenario.simulation.now - started_at < 5.2


def test_checkout_follows_redirect_instead_of_queuing_on_full_old_server(scenario):
    # Fill the pool. Each checkout below then fills its new server for the next round.
    scenario.checkout(count=2)
    for _ in range(2):
        new_server = scenario.admin.redirect_to_new_server(ONE_SEAT)
        started_at = scenario.simulation.now
        scenario.checkout(wait=35)
        assert scenario.simulation.now - started_at < 1
        assert new_server.seats_in_use() == 1
        assert scenario.events_of(Waiting) == []


def test_checkout_queued_on_new_server_takes_no_seat_on_old_server(scenario):
    # Both servers are full. The old one's seats come free after one second.
    blocking_lease = scenario.checkout(count=2)
    scenario.admin.redirect_to_new_server(ONE_SEAT).checkout("other-user", for_s=3600)
    scenario.call_later(1, lambda: blocking_lease._session.checkin_later(blocking_lease.id))
    with pytest.raises(SeatsTaken):
        scenario.checkout(wait=3)
    assert scenario.events_of(Waiting)
    assert scenario.old_server.seats_in_use() == 0


@pytest.mark.parametrize("change", ["not serving", "renamed", "invalid"])
def test_checkout_queues_on_old_server_if_ini_offers_no_alternative(scenario, change):
    """The pool is full, and the edited INI file names a dead server, the same server or none.

    The checkout must wait in the old server's queue instead of failing.
    """
    blocking_lease = scenario.checkout(count=2)
    if change == "not serving":
        scenario.admin.redirect_to_new_server(ONE_SEAT).is_down = True
    elif change == "renamed":
        scenario.admin.rename_server(keep_old_names=True)
    else:
        scenario.admin.write_ini("")

    # Both seats are checked in after five seconds.
    scenario.call_later(5, lambda: blocking_lease._session.checkin_later(blocking_lease.id))
    scenario.checkout(wait=35)
    assert scenario.old_server.seats_in_use() == 1


def test_each_deletion_of_user_ini_gets_grace_period_and_warning(scenario, caplog):
    """The file is briefly missing twice. The client must not switch to the site file's server."""
    user_ini = scenario.directory / "user/palclient/palclient.ini"
    content = scenario.admin.ini_path.read_bytes()
    site_server = scenario.admin.redirect_to_new_server(TWO_SEATS)
    client = Client()
    # The site file names the new server, and the user's file overrides it with the old one.
    write_ini_file(scenario.directory / "site", scenario.admin.ini_path.read_bytes())
    write_ini_file(scenario.directory / "user", content)
    # Fill the pool, so that each further checkout is denied and reloads the settings.
    scenario.checkout(client, count=2)
    for _ in range(2):
        user_ini.unlink()
        os.utime(user_ini.parent, (0, scenario.simulation.wall_s))
        with pytest.raises(SeatsTaken, match="is missing"):
            scenario.checkout(client)
        user_ini.write_bytes(content)
        scenario.simulation.advance(20)
        with pytest.raises(SeatsTaken):
            scenario.checkout(client)

    assert site_server.seats_in_use() == 0
    assert caplog.text.count("is missing") == 2


@pytest.mark.long(each_python=True)
def test_lease_follows_second_redirect(scenario):
    lease = scenario.checkout()
    for _ in range(2):
        scenario.admin.server.is_down = True
        new_server = scenario.admin.redirect_to_new_server(ONE_SEAT)
        assert scenario.stays_valid_over_time(lease) is True
        assert len(scenario.events_of(Reacquired)) == 1
        assert new_server.seats_in_use() == 1


def test_repeated_outages_each_emit_failure_and_recovery_event(scenario):
    lease = scenario.checkout()
    for failure_event, recovery_event in [(Suspect, Recovered), (Lost, Reacquired)] * 2:
        scenario.events.clear()
        scenario.old_server.is_down = True
        # Keep the server down until the event is emitted.
        for _ in range(int(2 * TTL_S)):
            scenario.simulation.advance(0 if scenario.events_of(failure_event) else 1)
        scenario.old_server.is_down = False
        scenario.simulation.advance(TTL_S / 2)
        assert len(scenario.events_of(failure_event)) == 1
        assert len(scenario.events_of(recovery_event)) == 1
        assert lease.valid is True


def test_each_attempt_to_disable_tls_logs_warning(scenario, caplog):
    scenario.admin.secure_server()
    scenario.checkout()
    ini_with_tls = scenario.admin.ini_path.read_text()
    # Remove TLS from the INI file, then restore it. The outage makes the client reload the file.
    for _ in range(2):
        scenario.admin.write_ini(ini_with_tls.replace("TLS=yes", ""))
        scenario.old_server.is_down = True
        scenario.simulation.advance(TTL_S)
        scenario.admin.write_ini(ini_with_tls)
        scenario.old_server.is_down = False
        scenario.simulation.advance(TTL_S)
    assert sum("disable TLS" in message for message in caplog.messages) == 2

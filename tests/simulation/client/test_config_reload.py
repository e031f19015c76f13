"""When a running client reloads its INI file, and how it handles unusable files."""

import os
import shutil
from pathlib import Path

import pytest

import palclient
from palclient import Client, PalError, TriadUnavailable
from palclient.client.connection import config_loader
from palclient.platforms.directories import SITE_DIRECTORY
from tests.simulation.client.helpers import logged_warnings
from tests.support.simulated.clients import SERVERNAME, TTL_S
from tests.support.simulated.redirects import ONE_SEAT, TWO_SEATS

pytestmark = pytest.mark.usefixtures("isolated_default_clients")


def test_healthy_lease_ignores_redirect_and_reads_no_ini_file(scenario, monkeypatch):
    lease = scenario.checkout()
    new_server = scenario.admin.redirect_to_new_server(TWO_SEATS)

    # Any attempt to reload the settings now raises TypeError.
    monkeypatch.setattr(config_loader, "find_servername", None)
    monkeypatch.setattr(config_loader, "fingerprint_files", None)
    monkeypatch.setattr(config_loader, "start_thread", None)
    assert scenario.stays_valid_over_time(lease)
    assert scenario.old_server.seats_in_use() == 1
    assert new_server.seats_in_use() == 0
    assert str(scenario.client.config.servername) == SERVERNAME


def test_lease_with_explicit_servers_ignores_ini_changes(scenario):
    publisher_keys = scenario.admin.client_options["publisher_keys"]
    pinned_lease = scenario.simulation.track_lease(
        palclient.checkout("F", servers=SERVERNAME, publisher_keys=publisher_keys)
    )
    redirected_lease = scenario.simulation.track_lease(
        palclient.checkout("F", **scenario.admin.client_options)
    )
    # The old host names stop resolving, and only the INI file has the new ones.
    scenario.admin.rename_server()
    scenario.simulation.advance(2 * TTL_S)

    assert pinned_lease.valid is False
    assert redirected_lease.valid is True


def test_reload_uses_original_environment_and_working_directory(scenario, monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PALCLIENT_INI", "site.ini")
    lease = scenario.checkout(
        Client(publisher_keys=scenario.admin.client_options["publisher_keys"])
    )
    # With either of these changes, a reload would miss the server's new names in site.ini.
    monkeypatch.chdir(tmp_path / "state")
    monkeypatch.setenv("PALCLIENT_SERVERNAME", "1@elsewhere.invalid")
    scenario.admin.rename_server()

    assert scenario.stays_valid_over_time(lease)


@pytest.mark.parametrize("ini_text", [None, "", "[License]\nSERVERNAME=a;b;c\n"])
def test_missing_or_invalid_ini_keeps_previous_settings_and_warns_once(scenario, ini_text, caplog):
    # `seat()` calls share one underlying lease, as long as their settings are the same.
    lease = scenario.simulation.track_lease(palclient.seat("F", **scenario.admin.client_options))
    scenario.simulation.track_lease(lease._shared.lease)
    if ini_text is None:
        scenario.admin.ini_path.unlink()
    else:
        scenario.admin.write_ini(ini_text)

    # Failed renewals make the client reload the file.
    scenario.old_server.is_down = True
    scenario.simulation.advance(TTL_S * 0.75)
    second_lease = palclient.seat("F", **scenario.admin.client_options)
    scenario.simulation.track_lease(second_lease)
    assert second_lease.id == lease.id

    scenario.old_server.is_down = False
    assert scenario.stays_valid_over_time(lease)

    [warning] = logged_warnings(caplog)
    assert "Keeping the previous settings" in warning


def test_unexpected_reload_error_is_logged_once(scenario, monkeypatch, caplog):
    lease = scenario.checkout()
    monkeypatch.setattr(config_loader, "find_servername", lambda **_: 1 / 0)

    # Failed renewals make the client reload the file.
    scenario.old_server.is_down = True
    scenario.simulation.advance(TTL_S * 0.75)
    scenario.old_server.is_down = False
    assert scenario.stays_valid_over_time(lease)

    [warning] = logged_warnings(caplog)
    assert "ZeroDivisionError" in warning


@pytest.mark.parametrize("is_deleted", [True, False])
@pytest.mark.parametrize("missing_s", [0, 6, 11])
def test_fallback_ini_takes_effect_10_seconds_after_active_ini_is_removed(
    scenario, monkeypatch, missing_s, is_deleted
):
    """first.ini is deleted or emptied, so site.ini takes over after a 10-second grace period.

    The period starts at the file's change, although the client only notices it ``missing_s`` later.
    """
    monkeypatch.setattr(
        "palclient.config.environment.find_application_directory", lambda: str(scenario.directory)
    )
    publisher_keys = scenario.admin.client_options["publisher_keys"]
    first_ini = scenario.directory / "first.ini"
    first_ini.write_text(scenario.admin.ini_path.read_text())
    client = Client(ini_names=("first.ini", "site.ini"), publisher_keys=publisher_keys)
    client.usage()

    # Only site.ini points to the new server.
    new_server = scenario.admin.redirect_to_new_server(ONE_SEAT)
    scenario.old_server.is_down = True
    scenario.simulation.advance(100)

    if is_deleted:
        first_ini.unlink()
    else:
        first_ini.write_text("")
    removed_at = scenario.simulation.now
    file_times = (0, scenario.simulation.wall_s)
    scenario.simulation.advance(missing_s)
    # Give the change its simulated time. A deletion shows in the directory's modification time.
    os.utime(scenario.directory if is_deleted else first_ini, file_times)
    scenario.checkout(client, timeout=20)
    assert new_server.seats_in_use() == 1

    expected_at = removed_at + max(10, missing_s)
    assert 0 <= scenario.simulation.now - expected_at < 1.5


@pytest.fixture
def first_ini(scenario, monkeypatch):
    """A copy of site.ini. Both files are in the application's directory."""
    monkeypatch.setattr(
        "palclient.config.environment.find_application_directory", lambda: str(scenario.directory)
    )
    first_ini = scenario.directory / "first.ini"
    first_ini.write_text(scenario.admin.ini_path.read_text())
    return first_ini


def search_both_files(scenario):
    """Return the arguments for a client that searches first.ini, and then site.ini."""
    publisher_keys = scenario.admin.client_options["publisher_keys"]
    return {"ini_names": ("first.ini", "site.ini"), "publisher_keys": publisher_keys}


def test_running_client_keeps_servers_when_servername_is_emptied(scenario, first_ini):
    """Emptying first.ini must not move a running lease to the server in the fallback, site.ini."""
    client = Client(**search_both_files(scenario))
    lease = scenario.checkout(client)
    # Only site.ini points to the new server.
    site_servers = scenario.admin.redirect_to_new_server(ONE_SEAT)
    first_ini.write_text("[License]\nSERVERNAME=\n")
    # Failed renewals make the client reload its settings.
    scenario.old_server.is_down = True
    scenario.simulation.advance(100)
    assert site_servers.seats_in_use() == 0

    scenario.old_server.is_down = False
    scenario.simulation.advance(100)
    assert lease.valid
    assert str(client.config.servername) == SERVERNAME


def test_emptied_servername_affects_new_checkout_but_not_existing_lease(scenario, first_ini):
    """``palclient.checkout`` falls back to site.ini, but must not take the older lease along."""
    arguments = search_both_files(scenario)
    older_lease = scenario.checkout(palclient, **arguments)
    # Only site.ini points to the new server.
    site_servers = scenario.admin.redirect_to_new_server(TWO_SEATS)
    first_ini.write_text("[License]\nSERVERNAME=\n")
    with scenario.checkout(palclient, **arguments):
        assert site_servers.seats_in_use() == 1
    # The older lease stays away from that server even in an outage.
    scenario.old_server.is_down = True
    scenario.simulation.advance(100)
    assert site_servers.seats_in_use() == 0

    # A real redirect still moves it.
    first_ini.write_text(scenario.admin.ini_path.read_text())
    scenario.simulation.advance(100)
    assert older_lease.valid
    assert site_servers.seats_in_use() == 1


@pytest.mark.parametrize("uses_default_client", [True, False])
def test_refresh_keeps_servers_when_servername_is_emptied(scenario, first_ini, uses_default_client):
    if uses_default_client:
        lease = scenario.checkout(palclient, **search_both_files(scenario))
    else:
        lease = scenario.checkout(Client(**search_both_files(scenario)))
    # Only site.ini points to the new server.
    site_servers = scenario.admin.redirect_to_new_server(ONE_SEAT)
    first_ini.write_text("[License]\nSERVERNAME=\n")

    # The second call would move the lease if the first had stored the settings from site.ini.
    lease.refresh()
    lease.refresh()
    assert scenario.old_server.seats_in_use() == 1
    assert site_servers.seats_in_use() == 0

    # A real redirect still moves it.
    first_ini.write_text(scenario.admin.ini_path.read_text())
    lease.refresh()
    assert site_servers.seats_in_use() == 1


def test_refresh_uses_servername_variable_after_file_is_emptied(scenario, first_ini, monkeypatch):
    lease = scenario.checkout(Client(**search_both_files(scenario)))
    new_servers = scenario.admin.redirect_to_new_server(ONE_SEAT)
    first_ini.write_text("[License]\nSERVERNAME=\n")

    new_servername = palclient.find_servername(ini=scenario.admin.ini_path).servername
    monkeypatch.setenv("PALCLIENT_SERVERNAME", str(new_servername))
    lease.refresh()
    assert new_servers.seats_in_use() == 1


@pytest.mark.parametrize("missing_s", [0, 9, 11])
def test_deleted_site_file_stays_in_effect_for_10_seconds(scenario, monkeypatch, missing_s):
    """A site file's old access key overrides the user's new one until 10 s after its deletion."""
    site_dir = scenario.directory / "site"
    site_dir.mkdir()
    config_dirs = ((SITE_DIRECTORY, str(site_dir)),)
    monkeypatch.setattr(
        "palclient.config.environment.list_config_directories", lambda _: config_dirs
    )
    # Require an access key. With LICENSE_SITE_SETTINGS, the user's file inherits the site's key.
    scenario.admin.secure_server(has_tls=False)
    site_ini = Path(shutil.copy(scenario.admin.ini_path, site_dir / "palclient.ini"))
    scenario.admin.write_ini(scenario.admin.ini_path.read_text() + "LICENSE_SITE_SETTINGS=yes\n")
    scenario.client.usage()

    # Rotate the access key.
    scenario.admin.secure_server(has_tls=False)
    scenario.admin.write_ini(scenario.admin.ini_path.read_text() + "LICENSE_SITE_SETTINGS=yes\n")
    # Delete the site file. The directory's modification time tells the client when that happened.
    site_ini.unlink()
    os.utime(site_dir, (0, scenario.simulation.wall_s))
    scenario.simulation.advance(missing_s)
    if missing_s < 10:
        with pytest.raises(PalError, match=r"palclient\.ini is missing"):
            scenario.checkout()
    else:
        assert scenario.checkout().valid


def test_hanging_ini_read_uses_one_thread_and_does_not_block_renewals(scenario, monkeypatch):
    lease = scenario.checkout()
    threads = []

    # Reader threads are recorded, but never run.
    monkeypatch.setattr(config_loader, "start_thread", lambda *args: threads.append(args))
    # Failed renewals make the client reload the file.
    scenario.old_server.is_down = True
    scenario.simulation.advance(TTL_S * 0.75)
    scenario.old_server.is_down = False
    assert scenario.stays_valid_over_time(lease) is True
    assert len(threads) == 1


def test_successful_calls_do_not_reload_ini_file(scenario, monkeypatch):
    scenario.client.status()

    # Any attempt to reload the settings now raises TypeError.
    monkeypatch.setattr(config_loader, "start_thread", None)
    monkeypatch.setattr(config_loader, "fingerprint_files", None)
    lease = scenario.checkout()
    lease.borrow(for_s=600)
    lease.return_borrowed()
    assert scenario.client.usage()[0].in_use == 1
    assert scenario.client.status().master


def test_connection_error_mentions_ini_file_that_became_invalid(scenario):
    scenario.client.usage()
    scenario.admin.write_ini("[License]\nSERVERNAME=a;b;c\n")
    scenario.old_server.is_down = True
    with pytest.raises(TriadUnavailable, match=r"Keeping the previous settings.*semicolons"):
        scenario.client.usage(timeout=1)


def test_slow_ini_reload_counts_toward_checkout_timeout(scenario, monkeypatch):
    """Time spent reloading the INI file must not extend the caller's four-second timeout."""
    # Connect the client, and fill the old server's two seats.
    scenario.checkout().checkin()
    scenario.old_server.checkout("other-user", for_s=3600)
    scenario.checkout()
    # The new server is down, so the checkout keeps trying it until the timeout.
    scenario.admin.redirect_to_new_server(ONE_SEAT).is_down = True

    # The pool is full, so the checkout is denied and reloads the file, which takes 3 s.
    monkeypatch.setattr(config_loader, "start_thread", lambda read, _: scenario.call_later(3, read))
    started_at = scenario.simulation.now
    with pytest.raises(PalError):
        scenario.checkout(timeout=4)
    assert scenario.simulation.now - started_at == pytest.approx(4, abs=0.1)

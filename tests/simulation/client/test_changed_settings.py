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
from tests.support.simulated.migration import own_default_clients  # noqa: F401 - a fixture
from tests.support.simulated.redirects import ONE, TWO, day  # noqa: F401 - a fixture
from tests.support.systems import needs_posix

pytestmark = pytest.mark.usefixtures("own_default_clients")


def checkout(day, **arguments):
    return day.checkout(palclient, **day.admin.arguments | arguments)


def restore(path, content, status):
    copy = write_ini_file(path.parent, content, "restored")
    os.utime(copy, ns=(status.st_atime_ns, status.st_mtime_ns))
    copy.replace(path)


def test_checkout_uses_a_file_that_is_restored_with_its_old_time(day):
    lease, backup = checkout(day), (day.admin.ini.read_bytes(), day.admin.ini.stat())
    new, day.old.is_off = day.admin.move(TWO), True
    assert day.stays_valid(lease)
    day.old.is_off = False
    restore(day.admin.ini, *backup)
    checkout(day)
    assert day.old.seats_in_use() == 1
    assert new.seats_in_use() == 1


def test_checkout_returns_to_the_site_file_when_the_users_file_is_removed(day):
    write_ini_file(day.folder / "site", day.admin.ini.read_bytes())
    lease, new, day.old.is_off = checkout(day, ini=None), day.admin.move(TWO), True
    own = write_ini_file(day.folder / "user", day.admin.ini.read_bytes())
    assert day.stays_valid(lease)
    day.old.is_off = False
    own.unlink()
    checkout(day, ini=None)
    assert day.old.seats_in_use() == 1
    assert new.seats_in_use() == 1


def test_checkout_notices_a_replacement_with_the_same_size_and_time(day):
    day.admin.move(TWO)
    for _ in range(3):
        checkout(day).checkin()
    before, new = day.admin.ini.stat(), day.admin.move(TWO)
    restore(day.admin.ini, day.admin.ini.read_bytes(), before)
    checkout(day)
    assert day.admin.ini.stat().st_size == before.st_size
    assert new.seats_in_use() == 1


@needs_posix("on Windows, st_ctime is the time of creation")
def test_checkout_notices_an_edit_in_place_with_the_same_size_and_time(day):
    ini = day.admin.ini
    day.admin.move(TWO)
    for _ in range(3):
        checkout(day).checkin()
    before, new = ini.stat(), day.admin.move(TWO)
    os.utime(ini, ns=(before.st_atime_ns, before.st_mtime_ns))
    after = ini.stat()
    assert after.st_ino == before.st_ino
    assert after.st_size == before.st_size
    checkout(day)
    assert new.seats_in_use() == 1


def test_a_new_trial_does_not_inherit_the_servers_of_a_deleted_file(day):
    day.with_trial()
    checkout(day, trial_file=day.folder / "trial.lic").checkin()
    day.admin.ini.unlink()
    lease = checkout(day, trial_file=day.folder / "trial.lic")
    assert day.stays_valid(lease) is True
    assert lease.is_trial is True


def test_acheckout_raises_an_error_in_the_file_before_it_is_awaited(day):
    day.admin.write("[License]\n")
    with pytest.raises(ConfigError):
        palclient.acheckout("F", ini=day.admin.ini)


@pytest.mark.parametrize("call", ["checkout", "seat", "refresh"])
def test_the_wait_for_a_slow_file_is_part_of_the_timeout(day, monkeypatch, call):
    lease, day.old.is_off = day.checkout(), True
    day.office.wait(2 * TTL_S)
    delays = iter([3])
    monkeypatch.setattr(file_io, "start_thread", lambda read, _: day.later(next(delays, 0), read))
    began = day.office.now
    with pytest.raises(TriadUnavailable):
        lease.refresh(timeout=5) if call == "refresh" else getattr(palclient, call)(
            "F", ini=day.admin.ini, timeout=5
        )
    assert 3 < day.office.now - began < 5.2


def test_a_checkout_does_not_queue_at_the_former_servers(day):
    day.checkout(count=2)
    for _ in range(2):
        new, began = day.admin.move(ONE), day.office.now
        day.checkout(wait=35)
        assert day.office.now - began < 1
        assert new.seats_in_use() == 1
        assert day.heard(Waiting) == []


def test_a_checkout_queues_at_the_new_servers_and_leaves_nothing_at_the_former(day):
    first = day.checkout(count=2)
    day.admin.move(ONE).checkout("theirs", for_s=3600)
    day.later(1, lambda: first._session.checkin_later(first.id))
    with pytest.raises(SeatsTaken):
        day.checkout(wait=3)
    assert bool(day.heard(Waiting)) is True
    assert day.old.seats_in_use() == 0


@pytest.mark.parametrize("change", ["not serving", "renamed", "invalid"])
def test_a_checkout_queues_at_its_servers_if_no_others_serve(day, change):
    first = day.checkout(count=2)
    if change == "not serving":
        day.admin.move(ONE).is_off = True
    elif change == "renamed":
        day.admin.rename(keeps_old_names=True)
    else:
        day.admin.write("")
    day.later(5, lambda: first._session.checkin_later(first.id))
    day.checkout(wait=35)
    assert day.old.seats_in_use() == 1


def test_each_replacement_of_a_file_gets_its_grace_period_and_warning(day, caplog):
    own, content = day.folder / "user/palclient/palclient.ini", day.admin.ini.read_bytes()
    other, client = day.admin.move(TWO), Client()
    write_ini_file(day.folder / "site", day.admin.ini.read_bytes())
    write_ini_file(day.folder / "user", content)
    day.checkout(client, count=2)
    for _ in range(2):
        own.unlink()
        os.utime(own.parent, (0, day.office.wall_s))
        with pytest.raises(SeatsTaken, match="is missing"):
            day.checkout(client)
        own.write_bytes(content)
        day.office.wait(20)
        with pytest.raises(SeatsTaken):
            day.checkout(client)
    assert other.seats_in_use() == 0
    assert caplog.text.count("is missing") == 2


def test_a_lease_follows_a_second_redirect(day):
    lease = day.checkout()
    for _ in range(2):
        day.admin.site.is_off = True
        new = day.admin.move(ONE)
        assert day.stays_valid(lease) is True
        assert len(day.heard(Reacquired)) == 1
        assert new.seats_in_use() == 1


def test_each_outage_is_reported(day):
    lease = day.checkout()
    for last, recovery in [(Suspect, Recovered), (Lost, Reacquired)] * 2:
        day.events.clear()
        day.old.is_off = True
        for _ in range(int(2 * TTL_S)):
            day.office.wait(0 if day.heard(last) else 1)
        day.old.is_off = False
        day.office.wait(TTL_S / 2)
        assert len(day.heard(last)) == 1
        assert len(day.heard(recovery)) == 1
        assert lease.valid is True


def test_each_refusal_to_turn_tls_off_is_logged(day, caplog):
    day.admin.secure()
    day.checkout()
    secure = day.admin.ini.read_text()
    for _ in range(2):
        day.admin.write(secure.replace("TLS=yes", ""))
        day.old.is_off = True
        day.office.wait(TTL_S)
        day.admin.write(secure)
        day.old.is_off = False
        day.office.wait(TTL_S)
    assert sum("disable TLS" in each for each in caplog.messages) == 2

"""A triad's usage history outlives any one machine, and counts nothing twice."""

import sqlite3
from contextlib import closing
from datetime import timedelta

import pytest

from palserver.history.report import build_report
from palserver.history.usage_counter import UsageRow, local_day
from palserver.triad.history import backup
from tests.simulation.etcd_triad.history import prepared
from tests.simulation.etcd_triad.profiles import PROFILES
from tests.simulation.fake_triad.clients import WALL_S
from tests.simulation.fake_triad.history import FEATURE

pytestmark = pytest.mark.long


class Site:
    """Three servers without faults."""

    def __init__(self, history):
        self.history, self.etcd = history, history.etcd
        self.primary, self.secondary, self.tertiary = history.nodes
        for server in history.nodes:
            server.install(history.license(primary_is_master=True, seats=100))
            server.start()
        self.wait(6)

    def wait(self, seconds):
        """Let time pass."""
        self.history.world.run_until(self.history.world.now + seconds)

    def take(self, count):
        """Check out, as one user after another, and give the copy its time."""
        for client in self.history.clients[:count]:
            client.checkout(FEATURE, 1, 12.0, 0.0, lambda key, _, c=client: c.checkin(key))
        self.wait(4)

    def report(self, at, since="", until=""):
        """Return the report at a server."""
        asking = at.administer("history", since=since, until=until)
        self.wait(2)
        return build_report(at.state_dir, asking.result(), since, until)

    def checkouts(self, at):
        """Return the checkouts of the feature, and what the report misses."""
        report = self.report(at)
        total = sum(line["checkouts"] for line in report.features)
        assert sum(line["checkouts"] for line in report.users) == total
        return total, report.missing

    def copied_days(self):
        """Return the day of each key of the copies."""
        keys = [key.decode().split("/") for key in self.etcd.state.pairs]
        return [key[5] for key in keys if key[3] == "history" and key[5] != "server"]


@pytest.fixture
def site():
    """See `Site`."""
    with prepared(1, PROFILES["one fault"]) as history:
        history.checks.pool = 100
        yield Site(history)


@pytest.mark.parametrize("victim", range(3))
def test_any_one_machine_can_be_lost(site, victim):
    """While it is away, and when it is back with an empty disk."""
    site.take(3)
    site.primary.stop()
    site.wait(2)
    site.take(2)
    site.primary.start()
    site.wait(3)
    lost, asked = site.history.nodes[victim], site.history.nodes[victim - 1]
    assert site.checkouts(asked) == (5, [])
    lost.lose_disk()
    site.wait(8)
    assert site.checkouts(asked) == (5, [])
    lost.start()
    site.wait(3)
    site.take(1)
    assert site.checkouts(asked) == site.checkouts(lost) == (6, [])


def test_a_restored_etcd_gets_the_copy_again(site):
    """Then the next loss costs nothing either."""
    site.take(3)
    site.history.faults["restore"](site.history, (0.0, 0.0, 0.5, 0.0))
    site.wait(15)
    site.primary.lose_disk()
    site.wait(8)
    assert site.checkouts(site.tertiary) == (3, [])


def test_writes_without_an_answer_or_late_ones_count_once(site):
    """Old versions of a day may stand beside the latest."""
    site.take(2)
    old = {key: pair for key, pair in site.etcd.state.pairs.items() if b"/history/" in key}
    site.take(3)
    site.primary.lose_disk()
    site.etcd.state.pairs |= old
    assert len(site.copied_days()) == 2
    site.wait(8)
    assert site.checkouts(site.tertiary) == (5, [])


def test_a_file_that_was_moved_away_is_counted_once(site):
    """The log advises that for a damaged one."""
    site.take(2)
    site.primary.node.history.user_history.close()
    (site.primary.state_dir / "history.db").rename(site.primary.state_dir / "damaged")
    site.take(1)
    site.wait(10)
    assert site.checkouts(site.primary) == site.checkouts(site.tertiary) == (3, [])
    site.primary.lose_disk()
    site.wait(8)
    assert site.checkouts(site.tertiary) == (3, [])


def test_an_earlier_history_is_copied_whole_and_reads_as_the_original(site, monkeypatch):
    """In several parts a day, for any period, and for no more days than are kept."""
    monkeypatch.setattr(backup, "ROWS_PER_PART", 2)
    days = [(local_day(WALL_S) - timedelta(days=back)).isoformat() for back in range(1, 420)]
    rows = [
        UsageRow(day, "OLD", user, back % 7, 0, 60.0 * back, back, 2, 1, 0)
        for back, day in enumerate(days)
        for user in (["", "ann", "b\xf6b/x"] if back < 9 else [""])
    ]
    site.tertiary.crash()
    with closing(sqlite3.connect(site.tertiary.state_dir / "history.db")) as db, db:
        db.executemany("INSERT INTO days VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?)", rows)
    site.tertiary.start()
    site.wait(12)
    assert len(set(site.copied_days())) == 401
    periods = [(days[398], ""), (days[6], days[2])]
    originals = [site.report(site.secondary, *period) for period in periods]
    site.tertiary.lose_disk()
    site.wait(5)
    assert [site.report(site.secondary, *period) for period in periods] == originals
    assert [len(each.users) for each in originals] == [2, 2]


def test_a_history_without_a_copy_is_named(site):
    """A server of 0.2 makes none."""
    site.take(2)
    site.primary.lose_disk()
    site.wait(1)
    for key in [key for key in site.etcd.state.pairs if b"/history/" in key]:
        del site.etcd.state.pairs[key]
    site.wait(8)
    silent = "The history of 27001@127.0.0.1 is missing. It did not respond."
    assert site.checkouts(site.tertiary) == (0, [silent])
    site.primary.start()
    site.wait(3)
    (sentence,) = site.report(site.tertiary).missing
    assert sentence.startswith("The history of 27001@127.0.0.1 is missing up to 20")
    assert site.report(site.tertiary, since="2999-01-01").missing == []

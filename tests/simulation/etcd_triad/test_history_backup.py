"""A triad's usage history outlives any one machine, and counts nothing twice."""

import sqlite3
from contextlib import closing
from datetime import timedelta

import pytest

from palserver.history.report import build_report
from palserver.history.usage_counter import UsageRow, local_day
from palserver.triad.history import backup
from tests.simulation.engine.clients import START_WALL_S
from tests.simulation.engine.history import FEATURE
from tests.simulation.etcd_triad.etcd_state import EMPTY_SNAPSHOT
from tests.simulation.etcd_triad.history import create_history
from tests.simulation.etcd_triad.profiles import PROFILES
from tests.simulation.etcd_triad.triad_control import restore_etcd

pytestmark = pytest.mark.long


class UsageBackupHarness:
    """Three running servers, with helpers to create and report usage."""

    def __init__(self, history):
        self.history = history
        self.etcd = history.etcd
        self.primary, self.secondary, self.tertiary = history.nodes
        for server in history.nodes:
            server.install_license(history.build_license(primary_is_master=True, seats=100))
            server.start()
        self.advance(6)

    def advance(self, seconds):
        """Advance the virtual clock."""
        self.history.world.advance(seconds)

    def record_checkouts(self, count):
        """Let ``count`` users check a seat out and in, and wait for the backup to etcd."""
        for client in self.history.clients[:count]:
            client.checkout(
                FEATURE,
                count=1,
                timeout_s=12.0,
                wait_s=0.0,
                on_done=lambda key, _, c=client: c.checkin(key),
            )
        self.advance(4)

    def report(self, server, since="", until=""):
        """Return the usage history report, as requested from this server."""
        task = server.run_admin_command("history", since=since, until=until)
        self.advance(2)
        return build_report(server.state_dir, task.result(), since, until)

    def checkout_total_and_gaps(self, server):
        """Return the report's number of checkouts, and its messages about missing history."""
        report = self.report(server)
        total = sum(line["checkouts"] for line in report.features)
        assert sum(line["checkouts"] for line in report.users) == total
        return total, report.missing

    def backed_up_days(self):
        """Return the day of each history backup key in etcd."""
        keys = [key.decode().split("/") for key in self.etcd.state.pairs]
        return [key[5] for key in keys if key[3] == "history" and key[5] != "server"]


@pytest.fixture
def triad():
    """A running triad with 100 seats."""
    with create_history(seed=1, profile=PROFILES["one fault"]) as history:
        history.checks.pool_size = 100
        yield UsageBackupHarness(history)


@pytest.mark.parametrize("lost_index", range(3))
def test_usage_history_survives_loss_of_any_server(triad, lost_index):
    # The primary records three checkouts, and the secondary two.
    triad.record_checkouts(3)
    triad.primary.stop()
    triad.advance(2)
    triad.record_checkouts(2)
    triad.primary.start()
    triad.advance(3)
    # Each report must have all checkouts, and no messages about missing history.
    lost_server = triad.history.nodes[lost_index]
    survivor = triad.history.nodes[lost_index - 1]
    assert triad.checkout_total_and_gaps(survivor) == (5, [])

    lost_server.lose_disk()
    triad.advance(8)
    assert triad.checkout_total_and_gaps(survivor) == (5, [])

    lost_server.start()
    triad.advance(3)
    triad.record_checkouts(1)
    assert (
        triad.checkout_total_and_gaps(survivor)
        == triad.checkout_total_and_gaps(lost_server)
        == (6, [])
    )


def test_history_is_backed_up_again_after_etcd_loses_its_data(triad):
    triad.record_checkouts(3)
    restore_etcd(triad.history, EMPTY_SNAPSHOT)
    triad.advance(15)
    # Without the primary's disk, only a new backup can supply its three checkouts.
    triad.primary.lose_disk()
    triad.advance(8)
    assert triad.checkout_total_and_gaps(triad.tertiary) == (3, [])


def test_stale_backup_of_same_day_is_not_counted_twice(triad):
    """A delayed or unacknowledged write can leave an old version of a day beside the latest."""
    triad.record_checkouts(2)
    stale_backup = {
        key: pair for key, pair in triad.etcd.state.pairs.items() if b"/history/" in key
    }
    triad.record_checkouts(3)
    triad.primary.lose_disk()
    triad.etcd.state.pairs |= stale_backup
    assert len(triad.backed_up_days()) == 2

    triad.advance(8)
    assert triad.checkout_total_and_gaps(triad.tertiary) == (5, [])


def test_checkouts_count_once_after_history_db_is_moved_away(triad):
    """Moving a damaged history.db away, as the log advises, must not change the checkout total."""
    triad.record_checkouts(2)
    triad.primary.node.history.user_history.close()
    (triad.primary.state_dir / "history.db").rename(triad.primary.state_dir / "damaged")
    triad.record_checkouts(1)
    triad.advance(10)
    assert (
        triad.checkout_total_and_gaps(triad.primary)
        == triad.checkout_total_and_gaps(triad.tertiary)
        == (3, [])
    )

    # The backup in etcd alone gives the same total.
    triad.primary.lose_disk()
    triad.advance(8)
    assert triad.checkout_total_and_gaps(triad.tertiary) == (3, [])


def test_report_from_backup_matches_report_from_original_history(triad, monkeypatch):
    """Usage reports must not change when a server's disk is lost and its etcd backup is used."""
    # Force the backup to split a day's rows into several parts.
    monkeypatch.setattr(backup, "ROWS_PER_PART", 2)

    # Give the tertiary 419 days of usage with arbitrary counters. The empty user is the total, and
    # the most recent days also have two named users.
    days = [
        (local_day(START_WALL_S) - timedelta(days=days_ago)).isoformat()
        for days_ago in range(1, 420)
    ]
    rows = [
        UsageRow(day, "OLD", user, days_ago % 7, 0, 60.0 * days_ago, days_ago, 2, 1, 0)
        for days_ago, day in enumerate(days)
        for user in (["", "ann", "b\xf6b/x"] if days_ago < 9 else [""])
    ]
    triad.tertiary.crash()
    with closing(sqlite3.connect(triad.tertiary.state_dir / "history.db")) as db, db:
        db.executemany("INSERT INTO days VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)", rows)
    triad.tertiary.start()
    triad.advance(12)
    # Older days are past the retention limit.
    assert len(set(triad.backed_up_days())) == 401

    # Compare the reports for a long and a short (since, until) period.
    periods = [(days[398], ""), (days[6], days[2])]
    originals = [triad.report(triad.secondary, *period) for period in periods]
    triad.tertiary.lose_disk()
    triad.advance(5)
    assert [triad.report(triad.secondary, *period) for period in periods] == originals
    assert [len(report.users) for report in originals] == [2, 2]


def test_report_names_lost_server_whose_history_has_no_backup(triad):
    """A usage report must say which server's data is missing, instead of silently omitting it."""
    triad.record_checkouts(2)
    triad.primary.lose_disk()
    triad.advance(1)
    # Delete the backup from etcd, to imitate a 0.2 server, which makes none.
    for key in [key for key in triad.etcd.state.pairs if b"/history/" in key]:
        del triad.etcd.state.pairs[key]
    triad.advance(8)
    message = "The history of 27001@127.0.0.1 is missing. It did not respond."
    assert triad.checkout_total_and_gaps(triad.tertiary) == (0, [message])

    # After a restart with an empty disk, the gap has an end date ("20" starts its year).
    triad.primary.start()
    triad.advance(3)
    (gap,) = triad.report(triad.tertiary).missing
    assert gap.startswith("The history of 27001@127.0.0.1 is missing up to 20")
    # A report for a later period has no gap.
    assert triad.report(triad.tertiary, since="2999-01-01").missing == []

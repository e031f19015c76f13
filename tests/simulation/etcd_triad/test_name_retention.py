"""A triad deletes old names only while its running servers agree on ``keep-names``."""

import asyncio
import zlib
from base64 import b64decode
from dataclasses import replace
from datetime import timedelta
from unittest.mock import AsyncMock

import pytest

from palclient import PalError
from palserver.history.usage_counter import local_day
from palserver.node import name_retention
from palserver.triad.history import backup
from tests.simulation.engine.clients import START_WALL_S
from tests.simulation.etcd_triad.triad_control import (
    get_warnings,
    run_until,
    start_server,
    unstarted_triad,
)
from tests.support.old_names import files_naming, store_day

GRACE_PERIOD_S = 4.0
OLD_DAY = local_day(START_WALL_S) - timedelta(days=40)


class RetentionTriad:
    """Three servers that have each recorded an old user. Their hour lasts `GRACE_PERIOD_S`."""

    def __init__(self, history):
        self.history = history
        self.servers = history.nodes
        for server in self.servers:
            server.install_license(history.build_license(primary_is_master=False))
            server.skew_s = 0.0
            store_day(server.state_dir, OLD_DAY, "olduser")

    def start(self, *values):
        """Start as many servers as there are values of ``keep-names``, and let them upload."""
        for server, days in zip(self.servers, values, strict=False):
            self.start_server(server, days)
        self.wait(2)

    def start_server(self, server, days):
        """Start a server and its retention task."""
        server.change_settings(keep_names=days)
        start_server(server)
        server.loop.start(server.admin.name_retention.run())

    def wait(self, seconds=GRACE_PERIOD_S + 1):
        """Advance the virtual clock."""
        self.history.world.advance(seconds)

    def list_files_with_name(self):
        """Return for each server whether its files still name the old user."""
        return [bool(files_naming(server.state_dir, "olduser")) for server in self.servers]

    def count_backups_with_name(self):
        """Count the keys in etcd that still name the old user."""
        pairs = self.history.etcd.state.pairs.items()
        values = [pair["value"] for key, pair in pairs if str(OLD_DAY).encode() in key]
        return sum(b"olduser" in zlib.decompress(b64decode(value)) for value in values)

    def get_warning(self, index=0):
        """Return a server's warnings about ``keep-names``."""
        server = self.servers[index]
        server.inspect(server.admin.name_retention.publish_alerts)
        return " ".join(text for text in get_warnings(server) if "keep-names" in text)

    def reread(self, *values):
        """Give the running servers these values, reread on the first, and return the output."""
        for server, days in zip(self.servers, values, strict=False):
            files = server.node.files
            server.node.files = replace(files, settings=replace(files.settings, keep_names=days))
            server.node.store.request_poll = lambda: None  # It is slow to publish the value.
        primary = self.servers[0]
        tasks = []
        coroutine = primary.admin.execute("reread", {})
        primary.loop.run_callback(lambda: tasks.append(asyncio.create_task(coroutine)))
        run_until(primary.world, tasks[0].done)
        return str(tasks[0].result())


@pytest.fixture
def triad(monkeypatch):
    monkeypatch.setattr(name_retention, "GRACE_PERIOD_S", GRACE_PERIOD_S)
    monkeypatch.setattr(backup, "RETRY_INTERVAL_S", 0.5)
    monkeypatch.setattr(name_retention, "POLL_INTERVAL_S", 0.5)
    # The simulated servers have no debug log.
    monkeypatch.setattr(name_retention, "trim_debug_logs", AsyncMock())
    with unstarted_triad() as history:
        yield RetentionTriad(history)


def test_two_servers_that_agree_clean_all_backups_and_their_own_files(triad):
    triad.start(30, 30, 30)
    assert triad.count_backups_with_name() == 3
    triad.servers[1].crash()
    triad.wait()
    assert triad.count_backups_with_name() == 0
    assert triad.list_files_with_name() == [False, True, False]
    assert not triad.get_warning()


@pytest.mark.parametrize("other_value", [3, None])
def test_one_different_value_blocks_every_server(triad, other_value):
    triad.start(30, 30, other_value)
    triad.wait()
    assert triad.count_backups_with_name() == 3
    assert triad.list_files_with_name() == [True] * 3
    assert "27003@" in triad.get_warning(0)
    assert "27002@" not in triad.get_warning(0)
    assert "27001@" in triad.get_warning(2)


def test_hour_begins_when_second_server_joins(triad):
    triad.start(30)
    triad.wait()
    assert "second server" in triad.get_warning()
    triad.start_server(triad.servers[1], 30)
    triad.wait(GRACE_PERIOD_S - 1)
    assert triad.list_files_with_name() == [True] * 3
    triad.wait(3)
    assert triad.list_files_with_name() == [False, False, True]


def test_survivor_without_etcd_deletes_nothing_although_it_still_lists_its_peers(triad):
    triad.start(30, 30, 30)
    for server in triad.servers[1:]:
        server.crash()
    triad.history.etcd.stop_and_restore(triad.history.etcd.state.snapshot())
    triad.wait(GRACE_PERIOD_S + 4)
    assert triad.servers[0].node.store.cluster.peers
    assert triad.list_files_with_name() == [True] * 3
    assert "names remain in etcd" in triad.get_warning()


def test_servers_do_not_clean_backups_of_another_triad(triad, monkeypatch):
    triad.start(30, 30, 30)
    cluster_state = type(triad.servers[0].node.store.cluster)
    monkeypatch.setattr(cluster_state, "has_foreign_table", True)
    triad.wait()
    assert triad.count_backups_with_name() == 3
    assert "another triad" in triad.get_warning()


def test_reread_names_only_peers_that_still_differ(triad):
    triad.start(None, None, None)
    output = triad.reread(30, 30, 3)
    assert "but 3 on 27003@" in output
    assert "on 27002@" not in output
    assert "no names are deleted" not in triad.reread(30, 30, 30)


def test_reread_announces_deletion_although_peer_does_not_respond(triad):
    triad.start(None, None, None)
    triad.servers[2].stop()
    triad.wait(1)
    with pytest.raises(PalError, match="did not respond") as exc_info:
        triad.reread(30, 30)
    assert f"kept is now {OLD_DAY + timedelta(days=10)}" in str(exc_info.value)

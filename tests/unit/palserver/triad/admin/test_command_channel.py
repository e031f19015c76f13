"""Exchanging admin commands and their responses through etcd."""

import asyncio
from types import SimpleNamespace

import pytest

from palserver.triad.admin.command_channel import (
    FORWARD_TIMEOUT_S,
    REQUESTS_PREFIX,
    PeerCommandChannel,
)

COMMAND_S = 1.0
ARGUMENTS = {"numbers": list(range(20))}


class StubStore:
    """A server that polls etcd, and responds to each command with its arguments."""

    def __init__(self, process, name):
        self.etcd = process.etcd
        self.quorum = True
        self.view = lambda: SimpleNamespace(quorum=self.quorum)
        self.local = SimpleNamespace(server=name)
        self.cluster = SimpleNamespace(other_servers={"lic1", "lic2"} - {name})
        self.session = SimpleNamespace(entries={})
        self.commands = []
        self.channel = PeerCommandChannel(self, self._execute)
        process.start(self._poll())

    async def _poll(self):
        while True:
            await asyncio.sleep(COMMAND_S / 5)
            response = await self.etcd.read(self.etcd.key_range(REQUESTS_PREFIX))
            self.session.entries = self.etcd.parse_entries(response)
            self.channel.dispatch_requests()

    async def _execute(self, command, arguments):
        self.commands.append(command)
        await asyncio.sleep(COMMAND_S)
        return arguments


@pytest.fixture
def sender(process):
    return StubStore(process, "lic1")


@pytest.fixture
def peer(process):
    return StubStore(process, "lic2")


def start_command(process, sender):
    """Send a command to lic2, and return the sender's task once it is running there."""
    task = process.start(sender.channel.send_command(["lic2"], "events", ARGUMENTS))
    process.advance(COMMAND_S / 2)
    return task


def test_chunked_response_is_read_once_complete_and_then_deleted(
    process, sender, peer, monkeypatch
):
    monkeypatch.setattr("palserver.triad.admin.command_channel.CHUNK_BYTES", 7)
    process.world.network.delay_s = 0.02, 0.02  # The sender polls between the chunks.
    responses = process.run(sender.channel.send_command(["lic2", "stopped"], "events", ARGUMENTS))
    assert responses == {"lic2": {"result": ARGUMENTS}}
    assert (sender.commands, peer.commands) == ([], ["events"])
    assert process.world.now < FORWARD_TIMEOUT_S
    assert process.read_all() == {}


def test_command_whose_response_is_not_collected_runs_once(process, sender, peer):
    start_command(process, sender).cancel()
    process.advance(2 * COMMAND_S)
    assert peer.commands == ["events"]
    assert peer.channel.is_handling_request


def test_request_is_not_in_progress_without_quorum(process, sender, peer):
    start_command(process, sender)
    peer.quorum = False
    assert not peer.channel.is_handling_request


def test_abandoned_command_finishes_and_logs_lost_response(process, sender, peer, caplog):
    task = start_command(process, sender)
    sender.cluster.other_servers.clear()
    process.advance(COMMAND_S / 2)
    assert task.result() == {}
    assert peer.channel.is_handling_request
    process.advance(COMMAND_S)
    assert not peer.channel.is_handling_request
    assert "events command" in caplog.text


def test_etcd_failure_counts_as_no_response(process, sender):
    process.cluster.state.is_full = True
    assert start_command(process, sender).result() == {}

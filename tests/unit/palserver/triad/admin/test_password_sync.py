"""When a server sends its console password to its peers."""

from types import SimpleNamespace

import pytest

from palserver.state_dir.password import PasswordHash, decode_password, write_password
from palserver.triad.admin.password_sync import (
    POLL_INTERVAL_S,
    RETRY_INTERVAL_S,
    sync_password_to_peers,
)

PASSWORD = PasswordHash(serial=7)


class StubTriad:
    """Stands in for both the store and the channel of lic1."""

    def __init__(self):
        self.quorum = True
        self.cluster = SimpleNamespace(peers=[SimpleNamespace(server=f"lic{n}") for n in (2, 3)])
        self.responses = {"lic2": {"result": {}}, "lic3": {"result": {}}}
        self.recipients = []

    def view(self):
        """Return whether there is a quorum."""
        return SimpleNamespace(quorum=self.quorum)

    async def send_command(self, servers, command, arguments):
        """Record who receives the password."""
        assert (command, decode_password(arguments)) == ("password", PASSWORD)
        self.recipients.append(servers)
        return self.responses


@pytest.fixture
def triad(process, tmp_path):
    write_password(tmp_path, PASSWORD)
    stub = StubTriad()
    node = SimpleNamespace(store=stub, settings=SimpleNamespace(state_dir=tmp_path))
    process.start(sync_password_to_peers(node, stub))
    return stub


def test_password_is_sent_once_per_start_of_peer(process, triad):
    process.advance(2 * RETRY_INTERVAL_S)
    stopped = triad.cluster.peers.pop()
    process.advance(POLL_INTERVAL_S)
    triad.cluster.peers.append(stopped)
    process.advance(POLL_INTERVAL_S)
    assert triad.recipients == [["lic2", "lic3"], ["lic3"]]


@pytest.mark.parametrize("failure", [{}, {"lic3": {"error": "Disk full."}}])
def test_failed_peer_is_retried_after_interval(process, triad, failure):
    triad.responses = {"lic2": {"result": {}}} | failure
    process.advance(RETRY_INTERVAL_S + 3 * POLL_INTERVAL_S)
    assert triad.recipients == [["lic2", "lic3"], ["lic3"]]


def test_password_is_not_sent_until_there_is_quorum(process, triad):
    triad.quorum = False
    process.advance(POLL_INTERVAL_S)
    assert triad.recipients == []
    triad.quorum = True
    process.advance(POLL_INTERVAL_S)
    assert triad.recipients == [["lic2", "lic3"]]


def test_peer_that_started_before_first_password_needs_no_sync(process, triad, tmp_path):
    write_password(tmp_path, PasswordHash())
    process.advance(POLL_INTERVAL_S)
    write_password(tmp_path, PASSWORD)
    process.advance(2 * RETRY_INTERVAL_S)
    assert triad.recipients == []

"""How a server sends batches of relayed messages, and which ones it accepts."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import Mock, patch

import pytest

from palserver.model.timing import MIN_TOMBSTONE_LIFETIME_S
from palserver.triad.election.roster import ClusterState, PublishedServerInfo
from palserver.triad.etcd.client import KeyValue
from palserver.triad.messaging.channel import AGE_MARGIN_S, RelayChannel
from palserver.triad.messaging.messages import (
    BatchHeader,
    RelayedRequest,
    RelayedResponse,
    encode_message,
    split_batch,
)
from palserver.triad.replication.lineage import SeatTableLineage, WriteId

SERVERS = ["primary", "secondary", "tertiary"]
REQUEST = RelayedRequest("1", "GET", "/v1/usage", "", "10.0.0.7")
RESPONSE = RelayedResponse("1", 200, {})


def make_batch(sender, message=REQUEST, *, token="current", seq=1, revision=50, lease=7):  # noqa: S107
    value = encode_message(BatchHeader(token, seq, revision)) + encode_message(message)
    return KeyValue(sender, value, 1, 1, lease)


def receive(*batches, recipient="primary", revisions=()):
    """Return the messages that a server accepts, after polling these revisions a second apart."""

    async def watch(prefix, _after):
        yield [batch._replace(key=prefix + batch.key) for batch in batches]

    records = {
        name: PublishedServerInfo(server=name, name=name, servers=SERVERS, alphabetical=SERVERS)
        for name in (*SERVERS, "retired")
    }
    cluster = ClusterState(
        local=records.pop(recipient),
        other_servers=records,
        master="primary",
        lineage=SeatTableLineage(last_write=WriteId(token="current")),  # noqa: S106
    )
    session = SimpleNamespace(revision=0, lease_ttl_s=3)
    channel = RelayChannel(SimpleNamespace(watch=watch), session, lambda: cluster)
    messages = []
    channel.on_request = lambda _sender, request: messages.append(request)
    channel.on_response = lambda response, _size: messages.append(response)
    for second, revision in enumerate(revisions):
        session.revision = revision
        channel._advance_age_limit(second)
    asyncio.run(channel._watch_inbox())
    return messages


@pytest.mark.parametrize("sender, accepted", [("tertiary", [REQUEST]), ("retired", [])])
def test_requests_are_accepted_only_from_peers(sender, accepted):
    assert receive(make_batch(sender)) == accepted


@pytest.mark.parametrize("sender, accepted", [("primary", [RESPONSE]), ("secondary", [])])
def test_responses_are_accepted_only_from_master(sender, accepted):
    assert receive(make_batch(sender, RESPONSE), recipient="tertiary") == accepted


def test_batch_of_another_term_is_dropped():
    assert receive(make_batch("tertiary", token="previous")) == []  # noqa: S106


def test_repeated_and_overtaken_batches_are_dropped():
    assert receive(*(make_batch("tertiary", seq=seq) for seq in (2, 2, 1, 3))) == [REQUEST] * 2


def test_restarted_sender_may_start_counting_again():
    assert len(receive(make_batch("tertiary", seq=9), make_batch("tertiary", lease=8))) == 2


@pytest.mark.parametrize(
    "revisions, accepted",
    [
        pytest.param([50, *[60] * 4], [REQUEST], id="recent"),
        pytest.param([50, *[60] * 8], [], id="old"),
        pytest.param([50] * 20, [REQUEST], id="idle etcd"),
        pytest.param([*[900] * 8, 50], [REQUEST], id="restored etcd"),
    ],
)
def test_old_batch_is_dropped(revisions, accepted):
    assert receive(make_batch("tertiary", revision=50), revisions=revisions) == accepted


@pytest.mark.parametrize("value", [b"", b"text", encode_message(RESPONSE)])
def test_unreadable_batch_is_skipped_and_logged_once(value, caplog):
    batch = make_batch("tertiary")
    assert receive(*[batch._replace(value=value)] * 2, batch) == [REQUEST]
    assert caplog.text.count("Cannot read a batch of relayed messages from tertiary") == 1


def test_deleted_key_is_not_logged(caplog):
    assert receive(KeyValue("tertiary", b"", 0, 1, 0)) == []
    assert caplog.messages == []


class StubServer:
    """One end of a channel through a fake etcd. The primary is master."""

    def __init__(self, process, name):
        self.process = process
        records = {
            server: PublishedServerInfo(server=server, name="", servers=SERVERS, alphabetical=[])
            for server in SERVERS
        }
        self.cluster = ClusterState(
            local=records.pop(name), other_servers=records, master="primary"
        )
        lease = process.cluster.state.execute("lease/grant", {"TTL": 600})
        self.session = SimpleNamespace(inbox_revision=0, lease_ttl_s=3, lease_id=int(lease["ID"]))
        self.channel = RelayChannel(process.etcd, self.session, lambda: self.cluster)
        self.received = []
        self.channel.on_request = self.channel.on_response = lambda *args: self.received.append(
            args
        )
        self.channel.on_batch = Mock()
        self.poll()

    def poll(self, after_s=0):
        """Wait, and then read etcd's revision."""
        self.process.advance(after_s)
        self.session.revision = self.process.cluster.state.revision
        self.process.run(self.channel.after_poll())

    def log_deferred_failures(self):
        """Let the failover time pass without an election."""
        self.process.advance(10)
        view = SimpleNamespace(master="primary", term=0, failover_s=3)
        self.process.call(self.channel.failures.review, view)

    def send(self, *messages, recipient="primary"):
        """Queue messages, without waiting for their delivery."""
        for message in messages:
            self.process.call(self.channel.send, recipient, encode_message(message))


@pytest.fixture
def master(process):
    return StubServer(process, "primary")


@pytest.fixture
def standby(process):
    return StubServer(process, "tertiary")


def test_messages_queued_during_write_share_next_batch(process, master, standby):
    responses = [RESPONSE._replace(id=name) for name in ("a", "bc", "def")]
    master.send(*responses, recipient="tertiary")
    process.advance()
    assert standby.received == [(item, len(encode_message(item))) for item in responses]
    assert master.channel.on_batch.call_count == standby.channel.on_batch.call_count == 2


def test_batch_ends_at_size_limit(process, master, standby, monkeypatch):
    limit_bytes = len(encode_message(REQUEST)) + len(encode_message(BatchHeader("", 1, 1))) // 2
    monkeypatch.setattr("palserver.triad.messaging.channel.MAX_BATCH_BYTES", limit_bytes)
    standby.send(*[REQUEST] * 3)
    process.advance()
    assert master.received == [("tertiary", REQUEST)] * 3
    assert master.channel.on_batch.call_count == 3


def test_queued_message_is_not_delivered_in_next_term(process, master, standby):
    standby.send(REQUEST, REQUEST)
    for server in master, standby:
        server.cluster = replace(server.cluster, lineage=SeatTableLineage(WriteId(2, 0, "next")))
    standby.send(REQUEST._replace(id="new"))
    process.advance()
    assert [request.id for _, request in master.received] == ["new"]


def test_failed_write_does_not_block_later_messages(process, master, standby, caplog):
    for is_full in True, False:
        process.cluster.state.is_full = is_full
        standby.send(REQUEST)
        process.advance()
    assert master.received == [("tertiary", REQUEST)]
    standby.log_deferred_failures()
    assert "Cannot write" in caplog.text


def test_unexpected_error_in_write_drops_only_waiting_messages(process, master, standby, caplog):
    with patch("palserver.triad.messaging.channel.BatchHeader", side_effect=RuntimeError):
        for _ in range(2):
            standby.send(REQUEST._replace(id="old"))
            process.advance()
    standby.send(REQUEST)
    process.advance()
    assert master.received == [("tertiary", REQUEST)]
    assert [record.exc_info[0] for record in caplog.records] == [RuntimeError]


def test_failed_write_of_previous_term_is_not_logged(process, standby, caplog):
    process.cluster.state.is_full = True
    standby.send(REQUEST)
    standby.cluster = replace(standby.cluster, lineage=SeatTableLineage(WriteId(2, 0, "next")))
    process.advance()
    standby.log_deferred_failures()
    assert caplog.messages == []


@pytest.mark.parametrize("error", [TypeError, KeyError])
@pytest.mark.parametrize("callback", ["on_request", "on_response", "on_batch"])
def test_error_in_callback_is_logged_once_and_costs_no_other_message(
    master, standby, caplog, callback, error
):
    master.channel.on_request = Mock()
    standby.channel.on_response = Mock()
    channel = standby.channel if callback == "on_response" else master.channel
    getattr(channel, callback).side_effect = error
    standby.send(*[REQUEST] * 3)
    master.send(*[RESPONSE] * 3, recipient="tertiary")
    master.poll()
    standby.poll()
    assert master.channel.on_request.call_count == standby.channel.on_response.call_count == 3
    assert [record.exc_info[0] for record in caplog.records] == [error]


def test_no_batch_outlives_etcd_lease_of_sender(process, standby):
    standby.send(REQUEST)
    process.advance()
    assert process.read_all()
    process.cluster.state.revoke_all_leases()
    standby.session.lease_id = 0
    standby.send(REQUEST)
    process.advance()
    assert process.read_all() == {}


def test_close_stops_watch_and_discards_queued_messages(process, standby):
    standby.send(REQUEST, REQUEST._replace(id="queued"))
    process.run(standby.channel.close())
    process.advance()
    (batch,) = process.read_all().values()
    _header, (request, _) = split_batch(batch)
    assert request["id"] == REQUEST.id
    assert process.cluster.watches == []


@pytest.mark.parametrize(
    "lease_ttl_s, max_age_s", [(3, 3 + AGE_MARGIN_S), (120, MIN_TOMBSTONE_LIFETIME_S / 2)]
)
def test_batch_expires_after_failover_time_and_well_before_tombstones(
    process, master, standby, caplog, *, lease_ttl_s, max_age_s
):
    master.session.lease_ttl_s = lease_ttl_s
    process.put({"other": b"1"})  # The standby's last poll was before this write.
    master.poll()
    for wait_s in max_age_s - 0.5, 1:
        master.poll(after_s=wait_s)
        standby.send(REQUEST)
        process.advance()
        assert len(master.received) == 1
    master.log_deferred_failures()
    assert "too late" in caplog.text


def test_watch_that_misses_batch_is_replaced_after_grace_period(process, master, standby):
    for watch in list(process.cluster.watches):
        watch.close()
    standby.send(REQUEST._replace(id="missed"))
    process.advance()
    master.session.inbox_revision = process.cluster.state.revision
    master.poll()
    master.poll(after_s=0.4 * process.etcd.timeout_s)
    assert process.cluster.watches == []
    master.poll(after_s=0.2 * process.etcd.timeout_s)
    standby.send(REQUEST)
    process.advance()
    assert master.received == [("tertiary", REQUEST)]


@pytest.mark.parametrize("lag", [0, 1])
def test_watch_that_makes_progress_is_not_replaced(process, master, standby, lag):
    watches = list(process.cluster.watches)
    for _ in range(2):
        standby.send(REQUEST)
        process.advance()
        master.session.inbox_revision = process.cluster.state.revision + lag
        master.poll(after_s=process.etcd.timeout_s)
    master.session.inbox_revision -= lag
    master.poll(after_s=process.etcd.timeout_s)
    assert process.cluster.watches == watches


def test_watch_that_is_ahead_of_restored_etcd_is_replaced(process, master, standby):
    snapshot = process.cluster.state.snapshot()
    standby.send(REQUEST)
    process.advance()
    process.cluster.state.restore(snapshot)
    master.poll()
    master.poll(after_s=process.etcd.timeout_s)
    standby.send(REQUEST)
    process.advance()
    assert len(master.received) == 2

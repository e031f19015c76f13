"""Which batches of relayed messages a server accepts."""

import asyncio
from types import SimpleNamespace

import pytest

from palserver.triad.election.roster import ClusterState, PublishedServerInfo
from palserver.triad.etcd.client import KeyValue
from palserver.triad.messaging.channel import RelayChannel
from palserver.triad.messaging.messages import (
    BatchHeader,
    RelayedRequest,
    RelayedResponse,
    encode_message,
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
def test_unreadable_batch_is_skipped(value):
    batch = make_batch("tertiary")
    assert receive(batch._replace(value=value), batch) == [REQUEST]

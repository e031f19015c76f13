"""When a server may rely on a renewal of its etcd lease."""

import asyncio
import json

import httpx
import pytest

from palserver import clock
from palserver.triad.election.roster import PublishedServerInfo
from palserver.triad.election.session import EtcdSession
from palserver.triad.etcd.client import EtcdClient, EtcdError
from palserver.triad.etcd.health import EtcdHealthMonitor

LOCAL_SERVER = PublishedServerInfo(
    server="a", name="1@a", servers=list("abc"), alphabetical=list("abc")
)


def make_scripted_client(monkeypatch, *responses):
    """Return an etcd client that receives these (HTTP status, JSON body) responses in order."""
    remaining = iter(responses)

    async def respond(_transport, _request):
        status, body = next(remaining)
        return httpx.Response(status, content=json.dumps(body))

    monkeypatch.setattr(httpx.AsyncHTTPTransport, "handle_async_request", respond)
    return EtcdClient(["http://127.0.0.1:2379"], "/test/", timeout_s=600)


def ok_response(raft_term, **fields):
    """Return the (HTTP status, JSON body) of a successful etcd response in this Raft term."""
    return 200, {"header": {"revision": "7", "raft_term": str(raft_term)}, **fields}


@pytest.mark.parametrize("raft_term_of_read, is_trusted", [(4, True), (5, False)])
def test_lease_renewal_is_trusted_only_if_raft_term_is_unchanged(
    monkeypatch, raft_term_of_read, is_trusted
):
    """A deposed etcd leader may confirm a renewal that the new leader never sees (rule T7)."""
    renewal_response = ok_response(raft_term=4, ID="9", TTL="600")
    read_response = ok_response(raft_term=raft_term_of_read)
    session = EtcdSession(make_scripted_client(monkeypatch, renewal_response, read_response))
    session.lease_id = 9
    asyncio.run(session.renew(600))
    asyncio.run(session.read_cluster_state(LOCAL_SERVER))
    assert (session.valid_until > clock.elapsed_s()) == is_trusted


NO_SPACE_MESSAGE = "etcdserver: mvcc: database space exceeded"


@pytest.mark.parametrize(
    "response",
    [
        (429, {"error": NO_SPACE_MESSAGE, "code": 8, "message": NO_SPACE_MESSAGE}),
        (429, {"code": 8, "message": NO_SPACE_MESSAGE}),
        (200, {"error": {"grpc_code": 8, "http_code": 429, "message": NO_SPACE_MESSAGE}}),
        (429, {"error": {"code": 8, "message": NO_SPACE_MESSAGE}}),
    ],
    ids=["3.4 and 3.5", "3.6", "a stream of 3.4 and 3.5", "a stream of 3.6"],
)
def test_out_of_space_error_is_parsed_for_each_etcd_version(monkeypatch, response):
    """etcd 3.6 changed the JSON format of errors. Code 8 is gRPC's RESOURCE_EXHAUSTED."""
    with pytest.raises(EtcdError) as exc_info:
        asyncio.run(make_scripted_client(monkeypatch, response).call("kv/put", {}))
    assert exc_info.value.code == 8
    assert exc_info.value.is_out_of_space is True


def test_call_tries_next_member_after_learner_rejects_it(monkeypatch):
    """Since etcd 3.6, a learner responds with FAILED_PRECONDITION (9), which is normally final."""
    refusal = {"code": 9, "message": "etcdserver: rpc not supported for learner"}
    etcd = make_scripted_client(monkeypatch, (400, refusal), ok_response(raft_term=4))
    etcd.urls = (*etcd.urls, "http://127.0.0.1:2381")
    assert "header" in asyncio.run(etcd.call("kv/range", {}))
    assert etcd.url == etcd.urls[1]


def test_call_raises_failed_precondition_error(monkeypatch):
    etcd = make_scripted_client(
        monkeypatch, (400, {"code": 9, "message": "Peer URLs already exists"})
    )
    with pytest.raises(EtcdError, match="already exists"):
        asyncio.run(etcd.call("cluster/member/add", {}))


@pytest.mark.parametrize(
    "version, expect_warning, expect_advice",
    [
        ("3.4.23", False, True),
        ("3.5.0", True, False),
        ("3.5.2", True, False),
        ("3.5.17", False, True),
        ("3.5.18", False, False),
        ("3.5.21", False, False),
        ("3.6.0-rc.1", False, False),
    ],
)
def test_buggy_etcd_version_causes_warning_or_advice_but_no_outage(
    monkeypatch, version, expect_warning, expect_advice
):
    """Versions that corrupt data cause a warning. Lesser bugs only cause upgrade advice."""
    etcd = make_scripted_client(monkeypatch, ok_response(raft_term=4, version=version))
    health = EtcdHealthMonitor(etcd)
    asyncio.run(health.check(reclaim_space=False))
    assert len(health.warnings()) == (1 if expect_warning else 0)
    assert len(health.advice()) == (1 if expect_advice else 0)
    assert all(version in text for text in [*health.warnings(), *health.advice()])
    assert not health.outage_cause

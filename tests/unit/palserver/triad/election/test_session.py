"""What a server concludes from etcd's answers, which a script gives here."""

import asyncio
import json

import httpx
import pytest

from palserver import clock
from palserver.triad.election.roster import PublishedServerInfo
from palserver.triad.election.session import EtcdSession
from palserver.triad.etcd.client import EtcdClient, EtcdError
from palserver.triad.etcd.health import EtcdHealthMonitor

OWN = PublishedServerInfo(server="a", name="1@a", servers=list("abc"), alphabetical=list("abc"))


def answering(monkeypatch, *answers):
    """Return a client that gets these statuses and bodies, one for each request."""
    left = iter(answers)

    async def answer(_transport, _request):
        status, body = next(left)
        return httpx.Response(status, content=json.dumps(body))

    monkeypatch.setattr(httpx.AsyncHTTPTransport, "handle_async_request", answer)
    return EtcdClient(["http://127.0.0.1:2379"], "/test/", timeout_s=600)


def in_term(raft_term, **members):
    """Return the answer of a member that knows the leader of this term."""
    return 200, {"header": {"revision": "7", "raft_term": str(raft_term)}, **members}


@pytest.mark.parametrize("read_in, counts", [(4, True), (5, False)])
def test_a_renewal_by_a_deposed_etcd_leader_does_not_count(monkeypatch, read_in, counts):
    """T7: the new leader has not seen it, and lets the lease end."""
    session = EtcdSession(answering(monkeypatch, in_term(4, ID="9", TTL="600"), in_term(read_in)))
    session.lease_id = 9
    asyncio.run(session.renew(600))
    asyncio.run(session.read_cluster_state(OWN))
    assert (session.valid_until > clock.elapsed_s()) == counts


FULL = "etcdserver: mvcc: database space exceeded"


@pytest.mark.parametrize(
    "answer",
    [
        (429, {"error": FULL, "code": 8, "message": FULL}),
        (429, {"code": 8, "message": FULL}),
        (200, {"error": {"grpc_code": 8, "http_code": 429, "message": FULL}}),
        (429, {"error": {"code": 8, "message": FULL}}),
    ],
    ids=["3.4 and 3.5", "3.6", "a stream of 3.4 and 3.5", "a stream of 3.6"],
)
def test_the_errors_of_each_version_are_read(monkeypatch, answer):
    """3.6 has another gateway."""
    with pytest.raises(EtcdError) as raised:
        asyncio.run(answering(monkeypatch, answer).call("kv/put", {}))
    assert raised.value.code == 8
    assert raised.value.is_out_of_space is True


def test_a_learner_does_not_keep_the_others_from_being_asked(monkeypatch):
    """Since 3.6 it refuses with the code of errors that each member would give."""
    refusal = {"code": 9, "message": "etcdserver: rpc not supported for learner"}
    etcd = answering(monkeypatch, (400, refusal), in_term(4))
    etcd.urls = (*etcd.urls, "http://127.0.0.1:2381")
    assert "header" in asyncio.run(etcd.call("kv/range", {}))
    assert etcd.url == etcd.urls[1]
    etcd = answering(monkeypatch, (400, {"code": 9, "message": "Peer URLs already exists"}))
    with pytest.raises(EtcdError, match="already exists"):
        asyncio.run(etcd.call("cluster/member/add", {}))


@pytest.mark.parametrize(
    "version, warns, advises",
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
def test_an_unsound_version_is_named_and_served(monkeypatch, version, warns, advises):
    """Only one that corrupts data calls the administrator."""
    health = EtcdHealthMonitor(answering(monkeypatch, in_term(4, version=version)))
    asyncio.run(health.check(reclaim_space=False))
    assert [version in text for text in health.warnings()] == [True] * warns
    assert [version in text for text in health.advice()] == [True] * advises
    assert not health.outage_cause

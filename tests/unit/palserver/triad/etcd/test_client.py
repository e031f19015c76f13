"""How the etcd client handles error responses."""

import asyncio

import pytest

from palserver.triad.etcd.client import EtcdError
from tests.support.stubs.etcd_clients import make_scripted_client, ok_response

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

"""When a server may rely on a renewal of its etcd lease."""

import asyncio

import pytest

from palserver import clock
from palserver.triad.election.roster import PublishedServerInfo
from palserver.triad.election.session import EtcdSession
from tests.support.stubs.etcd_clients import make_scripted_client, ok_response

LOCAL_SERVER = PublishedServerInfo(
    server="a", name="1@a", servers=list("abc"), alphabetical=list("abc")
)


@pytest.mark.parametrize("raft_term_of_read, is_trusted", [(4, True), (5, False)])
def test_lease_renewal_is_trusted_only_if_raft_term_is_unchanged(
    monkeypatch, raft_term_of_read, is_trusted
):
    """A deposed etcd leader may confirm a renewal that the new leader never sees.

    Trusting it could leave two masters, so the next read must report the same Raft term.
    """
    renewal_response = ok_response(raft_term=4, ID="9", TTL="600")
    read_response = ok_response(raft_term=raft_term_of_read)
    session = EtcdSession(make_scripted_client(monkeypatch, renewal_response, read_response))
    session.lease_id = 9
    asyncio.run(session.renew(600))
    asyncio.run(session.read_cluster_state(LOCAL_SERVER))
    assert (session.valid_until > clock.elapsed_s()) == is_trusted

"""Diagnosing etcd members that do not match the license's servers."""

import pytest

from palserver.triad.etcd.member_config import build_members
from palserver.triad.managed_etcd.membership import REBUILD_ADVICE, explain_orphaned_member


@pytest.mark.parametrize(
    "etcd_hosts, expect_rebuild", [("a b c", False), ("a b d", False), ("a d e", True), ("", False)]
)
def test_rebuild_is_advised_only_if_both_etcd_peers_are_unlicensed(etcd_hosts, expect_rebuild):
    licensed = build_members(["a", "b", "c"])
    # None means that etcd's member list is unknown.
    member_list = [{"peerURLs": [f"https://{host}:2380"]} for host in etcd_hosts.split()] or None
    explanation = explain_orphaned_member(licensed[0], member_list, licensed)
    assert (REBUILD_ADVICE in explanation) is expect_rebuild

"""Matching the running etcd members to a new license's servers."""

from palserver.triad.etcd.member_config import EtcdMember, reconcile_members


def test_renamed_member_with_same_key_keeps_current_hostname():
    """A new hostname takes effect only at a restart."""

    def make_members(**key_by_host):
        return [
            EtcdMember(name=host, host=host, port=2379, public_key=key)
            for host, key in key_by_host.items()
        ]

    current = make_members(a="1", b="2", c="3")
    # The new license renames b and c, which keep their keys, and replaces a with d.
    licensed = make_members(B="2", C="3", d="4")
    assert reconcile_members(current, licensed) == make_members(b="2", c="3", d="4")

"""Which etcd is advised, and which ones may run together."""

import asyncio
from types import SimpleNamespace

import pytest

from palclient import PalError
from palserver.triad.etcd.client import EtcdClient, EtcdError
from palserver.triad.etcd.health import EtcdHealthMonitor
from palserver.triad.etcd.versions import ReportedVersions, advice, check_compatible, warnings


@pytest.mark.parametrize(
    "version, wanted",
    [("3.3.27", "3.4"), ("3.4.23", "3.5"), ("3.5.1", "3.5"), ("3.5.9", "3.5"), ("3.5.18", "")],
)
def test_no_advice_skips_a_minor_version(version, wanted):
    said = [*advice([version]), *warnings({"a": version})]
    assert [f"latest {wanted} " in each for each in said] == [True] * bool(wanted)


@pytest.mark.parametrize(
    "own, others, cluster, wanted",
    [
        ("3.6.4", ["3.4.23", "3.4.23"], "3.4.0", "3.5"),
        ("3.6.4", ["3.5.30", "3.4.23"], "3.4.0", "3.5"),
        ("3.4.23", ["3.6.4"], "", "3.5"),
        ("3.5.30", ["3.6.4", "3.6.4"], "3.6.0", "3.6"),
        ("3.4.23", ["3.6.4", "3.6.4"], "3.6.0", "3.6"),
        ("3.5.30", ["3.4.23", "3.4.23"], "3.4.0", ""),
        ("3.5.30", ["3.6.4", "3.6.4"], "3.5.0", ""),
        ("3.5.30", ["3.6.4", "3.4.23"], "3.4.0", ""),
        ("3.6.4", ["3.6.1"], "3.0.0", ""),
        ("3.10.0", ["3.9.1"], "3.9.0", ""),
        ("", ["3.6.4"], "3.6.0", ""),
    ],
)
def test_which_program_may_start(own, others, cluster, wanted):
    running = {
        f"lic{number}": ReportedVersions(each, cluster) for number, each in enumerate(others)
    }
    if not wanted:
        assert check_compatible(own, running) is None
        return
    with pytest.raises(PalError, match=f"etcd {own} .* {others[0]} at lic0") as refused:
        check_compatible(own, running)
    assert f"etcd {wanted} " in refused.value.advice


def test_a_mismatch_is_named_also_when_it_has_crashed_the_older_members():
    members = dict.fromkeys(["http://a:1", "http://b:1", "http://c:1"], "3.4.23")

    async def post(ask):
        if not members[ask.url]:
            raise EtcdError("connection refused")
        if not all(members.values()) and "grpc-metadata-hasleader" in ask.headers:
            raise EtcdError("no leader", 14)
        return {"version": members[ask.url]}

    async def follow():
        etcd = EtcdClient(list(members), "", timeout_s=1)
        etcd.gateway = SimpleNamespace(post=post)
        health = EtcdHealthMonitor(etcd)
        for change in (
            {},
            {"http://a:1": "3.5.30"},
            dict(zip(members, ["3.6.4", "", ""], strict=True)),
        ):
            members.update(change)
            health.last_error = "asked at once"
            await health.check(reclaim_space=False)
            said.append(" ".join(health.warnings()))

    said = []
    asyncio.run(follow())
    assert "3.4.23" not in said[0]
    assert "different versions: 3.5.30 at http://a:1, 3.4.23 at http://b:1" in said[1]
    assert "incompatible versions: 3.6.4 at http://a:1, 3.4.23 at http://b:1" in said[2]
    assert "latest 3.5 release before" in said[2]

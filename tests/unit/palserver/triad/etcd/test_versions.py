"""Upgrade advice for etcd, and which versions can run together."""

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from palclient import PalError
from palserver.triad.etcd.client import EtcdClient, EtcdError
from palserver.triad.etcd.health import EtcdHealthMonitor
from palserver.triad.etcd.member_config import build_members
from palserver.triad.etcd.versions import (
    ReportedVersions,
    advice,
    check_compatible,
    explain_missing_ed25519_support,
    program_version,
    query_peers,
    read_version_output,
    warnings,
)
from tests.support.systems import needs_linux


@pytest.mark.parametrize(
    "version, advised_version",
    [("3.3.27", "3.4"), ("3.4.23", "3.5"), ("3.5.1", "3.5"), ("3.5.9", "3.5"), ("3.6.0", "")],
)
def test_upgrade_advice_never_skips_minor_version(version, advised_version):
    messages = [*advice([version]), *warnings({"a": version})]
    if advised_version:
        (message,) = messages
        assert f"latest {advised_version} " in message
    else:
        assert messages == []


@pytest.mark.parametrize(
    "local_version, peer_versions, cluster_version, advised_version",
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
        ("3.6.4", [], "", ""),
    ],
)
def test_incompatible_local_etcd_is_rejected_with_version_to_install(
    local_version, peer_versions, cluster_version, advised_version
):
    """An empty ``advised_version`` means that the local version can join the running peers."""
    running = {
        f"lic{number}": ReportedVersions(version, cluster_version)
        for number, version in enumerate(peer_versions)
    }
    if not advised_version:
        assert check_compatible(local_version, running) is None
        return
    with pytest.raises(
        PalError, match=f"etcd {local_version} .* {peer_versions[0]} at lic0"
    ) as exc_info:
        check_compatible(local_version, running)
    assert f"etcd {advised_version} " in exc_info.value.advice


def test_version_mismatch_is_reported_even_after_older_members_crash():
    """Member a is upgraded to 3.5 and then to 3.6, at which point its 3.4 peers go down.

    The warning must still name their last known version.
    """
    # The version of each member. An empty one means that the member is down.
    versions = dict.fromkeys(["http://a:1", "http://b:1", "http://c:1"], "3.4.23")

    async def post(request):
        if not versions[request.url]:
            raise EtcdError("connection refused")
        # With its peers down, a member has no leader, and rejects requests that require one.
        if not all(versions.values()) and "grpc-metadata-hasleader" in request.headers:
            raise EtcdError("no leader", 14)  # gRPC status UNAVAILABLE.
        return {"version": versions[request.url]}

    etcd = EtcdClient(list(versions), "", timeout_s=1)
    etcd.gateway = SimpleNamespace(post=post)
    health = EtcdHealthMonitor(etcd)

    def check_warnings():
        health.last_error = "any error forces an immediate check"
        asyncio.run(health.check(reclaim_space=False))
        return " ".join(health.warnings())

    assert "3.4.23" not in check_warnings()

    versions["http://a:1"] = "3.5.30"
    assert "different versions: 3.5.30 at http://a:1, 3.4.23 at http://b:1" in check_warnings()

    versions.update({"http://a:1": "3.6.4", "http://b:1": "", "http://c:1": ""})
    warning = check_warnings()
    assert "incompatible versions: 3.6.4 at http://a:1, 3.4.23 at http://b:1" in warning
    assert "latest 3.5 release before" in warning


@pytest.mark.parametrize(
    "version_output, expected",
    [
        ("etcd Version: 3.4.18\nGo Version: go1.12.17", True),
        ("etcd Version: 3.4.9", True),
        ("etcd Version: 3.4.16\nGo Version: go1.13.15", False),
        ("etcd Version: 3.4.19", False),
        ("", False),
    ],
)
def test_missing_ed25519_support_is_reported_only_for_old_builds(version_output, expected):
    assert ("cannot read Ed25519" in explain_missing_ed25519_support(version_output)) is expected


@needs_linux("a shell script as a program")
def test_version_output_includes_go_version(tmp_path):
    program = tmp_path / "etcd"
    program.write_text("#!/bin/sh\necho etcd Version: 3.4.16; echo Go Version: go1.13.15\n")
    program.chmod(0o755)
    assert read_version_output(program).splitlines()[1] == "Go Version: go1.13.15"
    assert program_version(program) == "3.4.16"


def test_missing_program_has_no_version(tmp_path):
    assert program_version(tmp_path / "etcd") == ""


@pytest.mark.parametrize(
    "version, drawback", [("3.4.23", "fixes"), ("3.5.9", "events"), ("3.5.30", "fixes")]
)
def test_upgrade_advice_names_drawback_of_version(version, drawback):
    (text,) = advice([version])
    assert drawback in text
    assert "to the latest 3.5 release and then to 3.6" in text


def test_cluster_version_applies_even_if_one_peer_does_not_know_it():
    peers = {"lic2": ReportedVersions("3.6.4", ""), "lic3": ReportedVersions("3.6.4", "3.6.0")}
    with pytest.raises(PalError, match=r"requires 3\.6"):
        check_compatible("3.5.30", peers)


@pytest.mark.parametrize("unusable", [None, {}, {"etcdserver": "?", "etcdcluster": "3.5.0"}])
def test_peer_without_readable_version_is_omitted(monkeypatch, unusable):
    responses = [
        {"etcdserver": "3.6.4", "etcdcluster": "3.5.0"},
        unusable,
        {"etcdserver": "3.5.30", "etcdcluster": "not_decided"},
    ]
    monkeypatch.setattr(
        "palserver.triad.etcd.versions.query_peer_port", AsyncMock(side_effect=responses)
    )
    reported = asyncio.run(query_peers(build_members(["a", "b", "c"]), tls=None))
    assert reported == {"a": ("3.6.4", "3.5.0"), "c": ("3.5.30", "")}

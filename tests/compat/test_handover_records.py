"""The records that earlier releases publish in etcd during a handover are still understood.

A missing field is read as its default, so only behavior reveals a broken format.
``programs/store_handover.py`` wrote the fixtures.
"""

import json
from dataclasses import replace
from datetime import UTC, datetime

import pytest

from palserver.triad.election.handover import HandoverPolicy
from palserver.triad.election.roster import ClusterState, PublishedServerInfo
from palserver.triad.election.selection_warnings import selection_warnings
from palserver.triad.replication.lineage import SeatTableLineage, WriteId
from tests.support.releases import (
    HANDOVER_RELEASES,
    RELAY_RELEASES,
    STORED_FIXTURES_DIR,
    with_stored_files,
)


@pytest.fixture(params=with_stored_files(HANDOVER_RELEASES))
def fixture_dir(request):
    """The records of a primary that stepped aside, and of the secondary that reported a client."""
    return STORED_FIXTURES_DIR / request.param / "handover"


def read_server_info(path):
    return PublishedServerInfo.decode(path.read_bytes())


@pytest.mark.parametrize("name", ["stranded.json", "stepped-aside.json"])
def test_server_info_is_published_with_released_fields(fixture_dir, name):
    """During an upgrade, the release reads the records of this version."""
    released = json.loads((fixture_dir / name).read_text())
    del released["served_digests"]  # Only releases before 0.19.0 require it.
    current = json.loads(read_server_info(fixture_dir / name).encode())
    assert {key: current[key] for key in released} == released


def test_master_steps_aside_for_client_reported_by_released_standby(fixture_dir):
    term = json.loads((fixture_dir / "facts.json").read_text())["term"]
    primary = read_server_info(fixture_dir / "stepped-aside.json")
    secondary = read_server_info(fixture_dir / "stranded.json")
    cluster = ClusterState(
        local=replace(primary, is_ready=True, stepped_aside_term=0),
        other_servers={secondary.server: secondary},
        master=primary.server,
        lineage=SeatTableLineage(WriteId(term=term)),
    )
    policy = HandoverPolicy()
    for now in range(30):
        policy.update(cluster, now, is_master=True, can_elect=True)
    assert secondary.stranded_clients == ["pc7 (127.0.0.1)"]
    assert policy.stepped_aside_term == term


def test_standby_warns_that_released_master_stepped_aside(fixture_dir):
    primary = read_server_info(fixture_dir / "stepped-aside.json")
    secondary = read_server_info(fixture_dir / "stranded.json")
    cluster = ClusterState(local=secondary, other_servers={primary.server: primary})
    [warning] = selection_warnings(cluster, is_unlicensed=False)
    assert warning.startswith(f"{primary.name} stepped aside")


@pytest.mark.parametrize("fixture_dir", with_stored_files(RELAY_RELEASES), indirect=True)
def test_warning_gives_released_masters_time_of_return(fixture_dir):
    path = fixture_dir / "stepped-aside.json"
    returns_at = datetime.fromtimestamp(json.loads(path.read_text())["earliest_return_s"], UTC)
    primary = replace(read_server_info(path), primary_is_master=True)
    [warning] = selection_warnings(ClusterState(local=primary), is_unlicensed=False)
    assert f"at {returns_at:%Y-%m-%d %H:%M:%S} UTC at the earliest" in warning

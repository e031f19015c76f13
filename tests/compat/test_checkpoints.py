"""Managed etcd checkpoints from earlier releases, stored by ``programs/store_keyed_triad.py``."""

import asyncio
import json
from unittest.mock import AsyncMock

import pytest

from palserver.triad.etcd.client import EtcdClient
from palserver.triad.etcd.member_config import build_members
from palserver.triad.managed_etcd.divergence_monitor import DivergenceMonitor
from tests.support.releases import CHECKPOINT_RELEASES, STORED_FIXTURES_DIR, with_stored_files


@pytest.fixture(params=with_stored_files(CHECKPOINT_RELEASES))
def fixture_dir(request):
    """The files that an earlier release's triad wrote."""
    return STORED_FIXTURES_DIR / request.param / "keyed"


@pytest.fixture
def peer_response(fixture_dir):
    """A recorded etcd response listing the same keys as the release's ``checkpoints.json``."""
    return json.loads((fixture_dir / "etcd-checkpoints.json").read_text())


async def check_saved_state(fixture_dir, peer_response):
    """Compare the stored ``checkpoints.json`` with two stub peers, and return the alert kinds."""
    local, *peers = build_members(["lic3", "lic1", "lic2"])
    etcd = EtcdClient([local.url()], "", timeout_s=1)
    etcd.gateway.post = AsyncMock(return_value=peer_response)
    monitor = DivergenceMonitor(fixture_dir / "lic3")
    await monitor.check_saved_state(etcd, local, peers)
    await etcd.close()
    return [alert.kind for alert in monitor.alerts(local)]


def test_released_checkpoints_raise_no_alert_when_peers_agree(fixture_dir, peer_response):
    """An earlier release's checkpoints file must not make etcd look diverged after an upgrade."""
    assert asyncio.run(check_saved_state(fixture_dir, peer_response)) == []


def test_released_checkpoints_raise_alert_when_peer_has_lost_key(fixture_dir, peer_response):
    """Checkpoints that an earlier release saved must still reveal that etcd has diverged."""
    del peer_response["kvs"][0]
    assert asyncio.run(check_saved_state(fixture_dir, peer_response)) == ["etcd-diverged"]

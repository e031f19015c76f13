"""A release's checkpoints of a managed etcd. ``programs/store_keyed_triad.py`` stored them."""

import asyncio
import json
from unittest.mock import AsyncMock

import pytest

from palserver.triad.etcd.client import EtcdClient
from palserver.triad.etcd.member_config import build_members
from palserver.triad.managed_etcd.divergence_monitor import DivergenceMonitor
from tests.support.releases import CHECKPOINT_RELEASES, STORED_FIXTURES_DIR


@pytest.fixture(params=CHECKPOINT_RELEASES)
def stored(request):
    return STORED_FIXTURES_DIR / request.param / "keyed"


@pytest.fixture
def peer_response(stored):
    return json.loads((stored / "etcd-checkpoints.json").read_text())


async def check_saved_state(stored, peer_response):
    """Compare the stored ``checkpoints.json`` with two stub peers, and return the alert kinds."""
    local, *peers = build_members(["lic3", "lic1", "lic2"])
    etcd = EtcdClient([local.url()], "", timeout_s=1)
    etcd.gateway.post = AsyncMock(return_value=peer_response)
    monitor = DivergenceMonitor(stored / "lic3")
    await monitor.check_saved_state(etcd, local, peers)
    await etcd.close()
    return [alert.kind for alert in monitor.alerts(local)]


def test_stored_checkpoints_match_stored_keys(stored, peer_response):
    assert asyncio.run(check_saved_state(stored, peer_response)) == []


def test_stored_checkpoints_reveal_lost_key(stored, peer_response):
    del peer_response["kvs"][0]
    assert asyncio.run(check_saved_state(stored, peer_response)) == ["etcd-diverged"]

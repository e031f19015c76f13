"""The contract that the simulation's stand-in keeps, against a real etcd."""

import asyncio

import pytest

from palserver.triad.etcd.client import EtcdClient
from tests.support.etcd.contract import *  # noqa: F403


@pytest.fixture
def run(etcd):
    """Run a check with a timeout so long that no request is sent twice."""

    async def run_check(check):
        client = EtcdClient(etcd.urls, "/test/", timeout_s=300)
        try:
            await check(client)
        finally:
            await client.close()

    return lambda check: asyncio.run(run_check(check))

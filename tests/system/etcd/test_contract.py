"""Run the etcd contract tests against real etcd. The simulated etcd must pass them too."""

import asyncio

import pytest

from palserver.triad.etcd.client import EtcdClient
from tests.support.etcd.contract import *  # noqa: F403

# aiohttp warns of any body over 1 MiB, and one test must exceed etcd's limit of 1.5 MiB.
pytestmark = pytest.mark.filterwarnings("ignore:Sending a large body:ResourceWarning")


@pytest.fixture
def run(etcd):
    """Return a function that runs ``check(client)``. The long timeout avoids retries."""

    async def run_check(check):
        client = EtcdClient(etcd.urls, "/test/", timeout_s=300)
        try:
            await check(client)
        finally:
            await client.close()

    return lambda check: asyncio.run(run_check(check))

"""One real `EtcdStore` on the fake etcd, whose peers are only records that the test writes."""

import asyncio
from contextlib import closing, contextmanager
from unittest.mock import patch

from palserver import clock
from palserver.triad.election.roster import PublishedServerInfo
from palserver.triad.election.session import JOINED_PREFIX, MASTER_KEY, SERVERS_PREFIX
from palserver.triad.etcd.client import EtcdClient
from palserver.triad.ha_loop import HaLoop
from palserver.triad.replication.local_copy import LocalSeatTableCopy
from palserver.triad.store import EtcdStore
from tests.simulation.engine.world import DiscreteEventSimulator, DriftingClock
from tests.simulation.etcd_triad.etcd_cluster import URLS, FakeEtcdCluster, SimulatedEtcdGateway
from tests.simulation.etcd_triad.loop import SimulatedEventLoop
from tests.simulation.etcd_triad.triad_control import run_until
from tests.support.simulated.election import WALL_OFFSET_S, server_info, table_lineage

LEASE_TTL_S = 3
MOMENT_S = 0.05
"""Enough for a few round trips to etcd, but not for the next regular poll."""


class LoneStore:
    """The store of the secondary, "b". In etcd, the primary is master of term 1."""

    def __init__(self, local_copy):
        self.world = world = DiscreteEventSimulator(seed=1)
        world.network.delay_s = 0.001, 0.001
        world.advance(1000)
        self.etcd = FakeEtcdCluster(world)
        self.loop = SimulatedEventLoop(world, DriftingClock())
        with patch("palserver.triad.etcd.client.GatewayTransport", lambda _tls: None):
            self.client = EtcdClient(list(URLS), "/palserver/acme/", timeout_s=LEASE_TTL_S)
        self.client.gateway = SimulatedEtcdGateway(self.etcd, "b", self.loop)
        self.local_copy = local_copy
        self.clock = clock.Clock(lambda: world.now + WALL_OFFSET_S, lambda: world.now)
        self.loop.context.run(clock.CLOCK_OVERRIDE.set, self.clock)
        self.store = self.loop.context.run(
            EtcdStore,
            self.client,
            local_copy,
            server_info("b"),
            lease_ttl_s=LEASE_TTL_S,
            tombstone_ttl_s=60,
        )
        self.store.server_names = {server: server_info(server).name for server in "abc"}
        self.write(table_lineage(1, cluster="triad").to_rows() | {MASTER_KEY: b"a"})
        self.register_peer("a")
        self.register_peer("c")

    def start(self):
        """Start the HA loop, and let it load the seat table."""
        self.task = self.loop.start(HaLoop(self.store).run())
        self.advance(MOMENT_S)
        return self

    def advance(self, seconds):
        """Run the callbacks that the test has caused, and advance the time."""
        self.loop.run_callback(lambda: None)
        self.world.advance(seconds)

    def run(self, coroutine):
        """Advance the time until a coroutine has finished, and return its result."""
        task = self.loop.start(coroutine)
        run_until(self.world, task.done)
        return task.result()

    def poll(self):
        """Make the store poll etcd, and return its view."""
        self.store.request_poll()
        self.advance(MOMENT_S)
        return self.store.view()

    def write(self, rows):
        """Write keys in etcd, or delete those whose value is None, and let the store react."""
        writes = [self.client.put_op(key, value) for key, value in rows.items()]
        self.etcd.state.execute("kv/txn", {"success": writes})
        self.advance(MOMENT_S)

    def read(self, key):
        """Return the value of a key in etcd, or None."""
        response = self.etcd.state.execute("kv/range", self.client.key_range(key))
        entry = self.client.parse_entries(response).get(key)
        return entry.value if entry else None

    def register_peer(self, server, servers="abc", **fields):
        """Publish the record of another server."""
        record = server_info(server, servers, **fields).encode()
        self.write({SERVERS_PREFIX + server: record, JOINED_PREFIX + server: b"1"})

    def remove_peers(self, servers):
        """Delete the records of other servers."""
        self.write({SERVERS_PREFIX + server: None for server in servers})

    @property
    def record(self):
        """The record that the store has published."""
        return PublishedServerInfo.decode(self.read(SERVERS_PREFIX + "b"))

    @property
    def warnings(self):
        """The texts of the store's alerts, as one string."""
        return "\n".join(alert.text for alert in self.store.view().alerts)

    @property
    def tasks(self):
        """The tasks that are still running."""
        return asyncio.all_tasks(self.loop)


@contextmanager
def lone_store(directory):
    """Yield a `LoneStore` that has not been started, and put the caller on its clock."""
    with closing(LocalSeatTableCopy(directory)) as local_copy:
        server = LoneStore(local_copy)
        token = clock.CLOCK_OVERRIDE.set(server.clock)
        try:
            yield server
        finally:
            server.loop.close()
            clock.CLOCK_OVERRIDE.reset(token)

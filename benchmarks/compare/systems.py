"""The three-machine clusters to compare. A machine is a list of processes that fail together."""

import shutil
import time
from contextlib import suppress
from importlib.util import find_spec

from benchmarks.compare.pool_clients import (
    CALL_TIMEOUT_S,
    POOLS,
    REQUEST_TIMEOUT_S,
    TTL_S,
    EtcdPoolClient,
    RedisPoolClient,
)
from palclient import Client, PalError, SeatsTaken
from palserver.triad.configuration import DEFAULT_LEASE_S
from tests.support.etcd.cluster import ETCD, HOST, EtcdCluster, RestartableProcess, free_port
from tests.support.etcd.triad import TRIAD_TIMEOUT_S, PalserverTriad
from tests.support.processes.children import wait_until


class PalclientAdapter:
    """Adapts palclient to the interface of `SeatPoolClient`."""

    def __init__(self, servername):
        self._client = Client(servername, timeout=CALL_TIMEOUT_S, reacquire="never")
        self._lease = None
        self.close = self._client.close

    @property
    def is_valid(self):
        """Whether the lease is still valid."""
        return self._lease.valid

    def checkout(self, pool):
        """Request a seat. Return False if the pool is full; raise TimeoutError on other errors."""
        try:
            self._lease = self._client.checkout(pool)
        except SeatsTaken:
            return False
        except PalError as error:
            raise TimeoutError from error
        return True

    def checkin(self):
        """Release the seat."""
        self._lease.checkin()


class PalserverSystem:
    """A triad, with one palserver and one etcd member per machine."""

    name = "palserver"
    missing_tools = "" if ETCD else "etcd"

    def __init__(self, directory, stack):
        self._etcd = stack.enter_context(EtcdCluster(directory))
        self._triad = triad = stack.enter_context(
            PalserverTriad(directory, self._etcd, "--ttl", TTL_S)
        )
        triad.write_license(**{pool: f"permanent {seats}" for pool, seats in POOLS.items()})
        triad.start()
        self.machines = list(zip(triad.nodes, self._etcd.members, strict=True))

    def wait_for_leader(self):
        """Wait until the cluster is healthy, and return the index of the master's machine."""
        self._etcd.heal()
        return self._triad.nodes.index(self._triad.wait_until_serving())

    def new_client(self):
        """Return a new client for this cluster."""
        return PalclientAdapter(self._triad.servername)


class EtcdSystem:
    """Three etcd members, configured as they are for palserver."""

    name = "etcd"
    missing_tools = PalserverSystem.missing_tools

    def __init__(self, directory, stack):
        self._etcd = stack.enter_context(EtcdCluster(directory))
        self.machines = [[member] for member in self._etcd.members]

    def wait_for_leader(self):
        """Wait until the cluster is healthy, and return the index of the leader's machine."""
        self._etcd.heal()
        return self._etcd.leader_index()

    def new_client(self):
        """Return a new client for this cluster."""
        return EtcdPoolClient(self._etcd.urls)


class RedisSystem:
    """One Redis server and one sentinel per machine, with palserver's failure detection timeout."""

    name = "Redis"
    missing_tools = (
        "" if shutil.which("redis-server") and find_spec("redis") else "redis-server, redis-py"
    )

    SERVER_CONFIG = (
        'save ""\nappendonly yes\nappendfsync everysec\nrepl-diskless-sync-delay 0\n'
        "min-replicas-to-write 1\nmin-replicas-max-lag 2\n"
    )
    SENTINEL_CONFIG = (
        f"sentinel down-after-milliseconds pool {DEFAULT_LEASE_S * 1000}\n"
        "sentinel failover-timeout pool 3000\n"
    )

    def __init__(self, directory, stack):
        """Start three simulated machines, each with a Redis server and a sentinel."""
        self._ports = [free_port() for _ in range(3)]
        self._sentinel_ports = [free_port() for _ in range(3)]
        master_address = f"{HOST} {self._ports[0]}"

        def start_redis(port, settings, *flags):
            """Write a config file, and return a Redis process that runs until ``stack`` closes."""
            process = RestartableProcess(
                ["redis-server", "redis.conf", *flags], directory / str(port)
            )
            (process.directory / "redis.conf").write_text(f"bind {HOST}\nport {port}\n{settings}")
            stack.callback(process.kill)
            process.restart()
            return process

        # The first server is the master, and the others replicate it. The sentinel quorum is 2.
        self.machines = [
            [
                start_redis(
                    port,
                    self.SERVER_CONFIG + f"replicaof {master_address}\n" * (port != self._ports[0]),
                ),
                start_redis(
                    sentinel,
                    f"sentinel monitor pool {master_address} 2\n{self.SENTINEL_CONFIG}",
                    "--sentinel",
                ),
            ]
            for port, sentinel in zip(self._ports, self._sentinel_ports, strict=True)
        ]

    def wait_for_leader(self):
        """Wait until the cluster is healthy, and return the index of the master's machine."""
        wait_until(
            self._is_healthy, "the sentinels agree on a master with two replicas", TRIAD_TIMEOUT_S
        )
        return self._ports.index(self._query_info(self._sentinel_ports[0])[1])

    def _query_info(self, port):
        """Return a Redis process's INFO, and the master's port (0 unless it is a sentinel)."""
        import redis

        with redis.Redis(HOST, port, socket_timeout=REQUEST_TIMEOUT_S) as connection:
            info = connection.info()
        return info, int(info.get("master0", {}).get("address", "0").rpartition(":")[2])

    def _is_healthy(self):
        """Return whether all sentinels agree on one master that has two online replicas."""
        import redis

        time.sleep(0.2)
        with suppress(redis.RedisError):
            sentinel_infos, master_ports = zip(
                *map(self._query_info, self._sentinel_ports), strict=True
            )
            master = self._query_info(master_ports[0])[0]
            replicas = [master.get(f"slave{number}", {}).get("state") for number in range(2)]
            sentinel_states = {
                (
                    info["sentinel_tilt"],
                    *map(info["master0"].get, ("status", "slaves", "sentinels")),
                )
                for info in sentinel_infos
            }
            # Each sentinel is out of TILT mode, and sees two replicas and three sentinels.
            return (len({*master_ports}), replicas, sentinel_states) == (
                1,
                ["online"] * 2,
                {(0, "ok", 2, 3)},
            )
        return False

    def new_client(self):
        """Return a new client for this cluster."""
        return RedisPoolClient(self._sentinel_ports)


SYSTEMS = (PalserverSystem, RedisSystem, EtcdSystem)

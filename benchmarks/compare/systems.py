"""Three machines of each system. A machine is the list of the programs that fail together."""

import shutil
import time
from contextlib import suppress
from importlib.util import find_spec

from benchmarks.compare.recipes import CALL_S, POOLS, REQUEST_S, TTL_S, EtcdRecipe, RedisRecipe
from palclient import Client, PalError, SeatsTaken
from palserver.triad.configuration import DEFAULT_LEASE_S
from tests.support.etcd.cluster import ETCD, HOST, EtcdCluster, RestartableProcess, free_port
from tests.support.etcd.triad import TRIAD_TIMEOUT_S, PalserverTriad
from tests.support.processes.children import wait_until


class PalRecipe:
    """palclient, with the calls of a `Recipe`."""

    def __init__(self, servername):
        self._client, self._lease = Client(servername, timeout=CALL_S, reacquire="never"), None
        self.close = self._client.close

    @property
    def is_valid(self):
        """See `Recipe`."""
        return self._lease.valid

    def take(self, pool):
        """See `Recipe`."""
        try:
            self._lease = self._client.checkout(pool)
        except SeatsTaken:
            return False
        except PalError as error:
            raise TimeoutError from error
        return True

    def give_back(self):
        """See `Recipe`."""
        self._lease.checkin()


class Palserver:
    """Each machine has a server and a member of etcd."""

    name, lacks = "palserver", "" if ETCD else "etcd"

    def __init__(self, folder, stack):
        self._etcd = stack.enter_context(EtcdCluster(folder))
        self._triad = triad = stack.enter_context(
            PalserverTriad(folder, self._etcd, "--ttl", TTL_S)
        )
        triad.write_license(**{pool: f"permanent {seats}" for pool, seats in POOLS.items()})
        triad.start()
        self.machines = list(zip(triad.nodes, self._etcd.members, strict=True))

    def leader(self):
        """Wait until all machines work, and return the number of the one that leads."""
        self._etcd.heal()
        return self._triad.nodes.index(self._triad.wait_until_serving())

    def client(self):
        """Return a new one."""
        return PalRecipe(self._triad.servername)


class Etcd:
    """Three members, with the settings that they have below palserver."""

    name, lacks = "etcd", Palserver.lacks

    def __init__(self, folder, stack):
        self._etcd = stack.enter_context(EtcdCluster(folder))
        self.machines = [[member] for member in self._etcd.members]

    def leader(self):
        """See `Palserver`."""
        self._etcd.heal()
        return self._etcd.leader_index()

    def client(self):
        """Return a new one."""
        return EtcdRecipe(self._etcd.urls)


class Redis:
    """Each machine has a server and a sentinel, which waits as long as palserver does."""

    name = "Redis"
    lacks = "" if shutil.which("redis-server") and find_spec("redis") else "redis-server, redis-py"

    SERVER = (
        'save ""\nappendonly yes\nappendfsync everysec\nrepl-diskless-sync-delay 0\n'
        "min-replicas-to-write 1\nmin-replicas-max-lag 2\n"
    )
    SENTINEL = (
        f"sentinel down-after-milliseconds pool {DEFAULT_LEASE_S * 1000}\n"
        "sentinel failover-timeout pool 3000\n"
    )

    def __init__(self, folder, stack):
        self._ports, self._sentinels = ([free_port() for _ in range(3)] for _ in range(2))
        first = f"{HOST} {self._ports[0]}"

        def start(port, settings, *flags):
            program = RestartableProcess(["redis-server", "redis.conf", *flags], folder / str(port))
            (program.directory / "redis.conf").write_text(f"bind {HOST}\nport {port}\n{settings}")
            stack.callback(program.kill)
            program.restart()
            return program

        self.machines = [
            [
                start(port, self.SERVER + f"replicaof {first}\n" * (port != self._ports[0])),
                start(sentinel, f"sentinel monitor pool {first} 2\n{self.SENTINEL}", "--sentinel"),
            ]
            for port, sentinel in zip(self._ports, self._sentinels, strict=True)
        ]

    def leader(self):
        """See `Palserver`."""
        wait_until(
            self._is_whole, "the sentinels agree on a master with two replicas", TRIAD_TIMEOUT_S
        )
        return self._ports.index(self._info(self._sentinels[0])[1])

    def _info(self, port):
        """Return the INFO of a program, and the port of the master that it names."""
        import redis

        with redis.Redis(HOST, port, socket_timeout=REQUEST_S) as link:
            info = link.info()
        return info, int(info.get("master0", {}).get("address", "0").rpartition(":")[2])

    def _is_whole(self):
        import redis

        time.sleep(0.2)
        with suppress(redis.RedisError):
            views, ports = zip(*map(self._info, self._sentinels), strict=True)
            master = self._info(ports[0])[0]
            replicas = [master.get(f"slave{number}", {}).get("state") for number in range(2)]
            known = {
                (
                    each["sentinel_tilt"],
                    *map(each["master0"].get, ("status", "slaves", "sentinels")),
                )
                for each in views
            }
            return (len({*ports}), replicas, known) == (1, ["online"] * 2, {(0, "ok", 2, 3)})
        return False

    def client(self):
        """Return a new one."""
        return RedisRecipe(self._sentinels)


SYSTEMS = (Palserver, Redis, Etcd)

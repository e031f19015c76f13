"""A pool of seats as one would build it on Redis or etcd. Each client holds one seat at most."""

import threading
import time
import uuid
from base64 import b64decode
from contextlib import suppress

import httpx

from tests.support.etcd.cluster import HOST, to_base64

POOLS = {"FEW": 3, "MANY": 100}
TTL_S = 24.0
"""Long enough for a seat of palserver to outlast any failover."""
CALL_S = 15.0
REQUEST_S = 1.0


class Recipe:
    """Retries and renews. A subclass has ``errors``, ``_take``, ``_renew`` and ``_give_back``."""

    def __init__(self):
        self.holder, self.pool, self._valid_until = uuid.uuid4().hex, None, 0.0
        self._is_closed = threading.Event()
        self._renewer = threading.Thread(target=self._keep)
        self._renewer.start()

    @property
    def is_valid(self):
        """Whether the client believes that it has its seat."""
        return time.monotonic() < self._valid_until

    def take(self, pool):
        """Return False if the pool is full. Raises TimeoutError."""
        asked_at = time.monotonic()
        if is_taken := self._retry(lambda: self._take(pool)):
            self.pool, self._valid_until = pool, asked_at + TTL_S
        return is_taken

    def give_back(self):
        """Raises TimeoutError."""
        pool, self.pool = self.pool, None
        self._retry(lambda: self._give_back(pool))

    def close(self):
        """Stop renewing."""
        self._is_closed.set()
        self._renewer.join()

    def _retry(self, attempt):
        deadline = time.monotonic() + CALL_S
        while time.monotonic() < deadline:
            with suppress(self.errors):
                return attempt()
            time.sleep(0.05)
        raise TimeoutError

    def _keep(self):
        while not self._is_closed.wait(TTL_S / 3):
            asked_at = time.monotonic()
            with suppress(TimeoutError):
                self._valid_until = asked_at + TTL_S if self._retry(self._renew) else 0.0


class RedisRecipe(Recipe):
    """A sorted set of holders by their expiry, counted by a script on the master."""

    # With a limit of 0 it only renews.
    SCRIPT = """
    local now = redis.call('TIME')
    now = now[1] + now[2] / 1e6
    redis.call('ZREMRANGEBYSCORE', KEYS[1], '-inf', now)
    if redis.call('ZSCORE', KEYS[1], ARGV[1]) or redis.call('ZCARD', KEYS[1]) < ARGV[3] + 0 then
      redis.call('ZADD', KEYS[1], now + ARGV[2], ARGV[1])
      return 1
    end
    return 0
    """

    def __init__(self, ports):
        from redis import RedisError, Sentinel
        from redis.backoff import NoBackoff
        from redis.retry import Retry

        options = {"socket_timeout": REQUEST_S, "retry": Retry(NoBackoff(), 0)}
        sentinels = [(HOST, port) for port in ports]
        group = Sentinel(sentinels, min_other_sentinels=1, sentinel_kwargs=options, **options)
        self.errors, self._master = RedisError, group.master_for("pool")
        self._script = self._master.register_script(self.SCRIPT)
        super().__init__()

    def _take(self, pool):
        return bool(self._script([pool], [self.holder, TTL_S, POOLS[pool]]))

    def _renew(self):
        pool = self.pool
        return pool and self._script([pool], [self.holder, TTL_S, 0])

    def _give_back(self, pool):
        self._master.zrem(pool, self.holder)


class EtcdRecipe(Recipe):
    """A key for each seat, created only if it is absent, with the lease of the client."""

    errors = httpx.HTTPError

    def __init__(self, urls):
        self._urls, self._lease, self._key = urls, None, None
        self._http = httpx.Client(timeout=REQUEST_S, trust_env=False)
        super().__init__()

    def close(self):
        """Also close the connections."""
        super().close()
        self._http.close()

    def _call(self, path, **body):
        try:
            answer = self._http.post(f"{self._urls[0]}/v3/{path}", json=body)
            if answer.status_code == httpx.codes.NOT_FOUND:
                self._lease = None
            return answer.raise_for_status().json()
        except httpx.HTTPError:
            self._urls = [*self._urls[1:], self._urls[0]]
            raise

    def _take(self, pool):
        self._lease = self._lease or self._call("lease/grant", TTL=int(TTL_S))["ID"]
        own = {"value": to_base64(self.holder), "lease": self._lease}
        for seat in range(POOLS[pool]):
            key = self._key = {"key": to_base64(f"{pool}/{seat}")}
            answer = self._call(
                "kv/txn",
                compare=[key | {"target": "CREATE", "create_revision": 0}],
                success=[{"request_put": key | own}],
                failure=[{"request_range": key}],
            )
            if answer.get("succeeded"):
                return True
            # An earlier attempt may have succeeded.
            (found,) = answer["responses"][0]["response_range"]["kvs"]
            if b64decode(found["value"]).decode() == self.holder:
                return True
        return False

    def _renew(self):
        if not self._lease:
            return False
        answer = self._call("lease/keepalive", ID=self._lease)
        if "result" not in answer:
            raise httpx.HTTPError(str(answer))
        return "TTL" in answer["result"]

    def _give_back(self, _pool):
        is_own = self._key | {"target": "VALUE", "value": to_base64(self.holder)}
        self._call("kv/txn", compare=[is_own], success=[{"request_delete_range": self._key}])

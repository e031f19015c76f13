"""Clients for typical seat pools on Redis and etcd. Each client holds at most one seat."""

import threading
import time
import uuid
from base64 import b64decode
from contextlib import suppress

import httpx

from tests.support.etcd.cluster import HOST, to_base64

POOLS = {"FEW": 3, "MANY": 100}
TTL_S = 24.0
"""Long enough for a palserver lease to survive any failover."""
CALL_TIMEOUT_S = 15.0
REQUEST_TIMEOUT_S = 1.0


class SeatPoolClient:
    """Base class that retries requests and renews the seat in the background.

    Subclasses define ``errors`` (retryable exceptions), ``_checkout``, ``_renew`` and ``_checkin``.
    """

    def __init__(self):
        self.holder = uuid.uuid4().hex
        self.pool = None
        self._valid_until = 0.0
        self._is_closed = threading.Event()
        self._renewer = threading.Thread(target=self._renew_until_closed)
        self._renewer.start()

    @property
    def is_valid(self):
        """Whether the lease is still valid by the client's own clock."""
        return time.monotonic() < self._valid_until

    def checkout(self, pool):
        """Request a seat. Return False if the pool is full; raise TimeoutError if retries fail."""
        sent_at = time.monotonic()
        if is_granted := self._retry(lambda: self._checkout(pool)):
            self.pool = pool
            self._valid_until = sent_at + TTL_S
        return is_granted

    def checkin(self):
        """Release the seat. Raise TimeoutError if retries fail."""
        pool = self.pool
        self.pool = None
        self._retry(lambda: self._checkin(pool))

    def close(self):
        """Stop renewing."""
        self._is_closed.set()
        self._renewer.join()

    def _retry(self, attempt):
        deadline = time.monotonic() + CALL_TIMEOUT_S
        while time.monotonic() < deadline:
            with suppress(self.errors):
                return attempt()
            time.sleep(0.05)
        raise TimeoutError

    def _renew_until_closed(self):
        while not self._is_closed.wait(TTL_S / 3):
            sent_at = time.monotonic()
            with suppress(TimeoutError):
                self._valid_until = sent_at + TTL_S if self._retry(self._renew) else 0.0


class RedisPoolClient(SeatPoolClient):
    """Stores holders in a sorted set, scored by expiry. A Lua script enforces the seat limit."""

    # Arguments: holder, TTL, seat limit. A limit of 0 renews a seat but never grants one.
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

        options = {"socket_timeout": REQUEST_TIMEOUT_S, "retry": Retry(NoBackoff(), 0)}
        sentinels = [(HOST, port) for port in ports]
        group = Sentinel(sentinels, min_other_sentinels=1, sentinel_kwargs=options, **options)
        self.errors = RedisError
        self._master = group.master_for("pool")
        self._script = self._master.register_script(self.SCRIPT)
        super().__init__()

    def _checkout(self, pool):
        return bool(self._script([pool], [self.holder, TTL_S, POOLS[pool]]))

    def _renew(self):
        """Extend the held seat, if any. The seat limit of 0 prevents a new grant."""
        pool = self.pool
        return pool and self._script([pool], [self.holder, TTL_S, 0])

    def _checkin(self, pool):
        self._master.zrem(pool, self.holder)


class EtcdPoolClient(SeatPoolClient):
    """Stores one key per seat, created only if absent and attached to the client's etcd lease."""

    errors = httpx.HTTPError

    def __init__(self, urls):
        self._urls = urls
        self._lease = None
        self._key = None
        self._http = httpx.Client(timeout=REQUEST_TIMEOUT_S, trust_env=False)
        super().__init__()

    def close(self):
        """Stop renewing, and close the connections."""
        super().close()
        self._http.close()

    def _post(self, path, **body):
        """Call etcd's JSON API. After an error, the next call goes to the next member."""
        try:
            response = self._http.post(f"{self._urls[0]}/v3/{path}", json=body)
            if response.status_code == httpx.codes.NOT_FOUND:
                # The etcd lease has expired.
                self._lease = None
            return response.raise_for_status().json()
        except httpx.HTTPError:
            self._urls = [*self._urls[1:], self._urls[0]]
            raise

    def _checkout(self, pool):
        """Claim the first free seat key in the pool. Return False if there is none."""
        # Seat keys are attached to an etcd lease, so they are deleted when it expires.
        self._lease = self._lease or self._post("lease/grant", TTL=int(TTL_S))["ID"]
        ownership = {"value": to_base64(self.holder), "lease": self._lease}
        for seat in range(POOLS[pool]):
            key = self._key = {"key": to_base64(f"{pool}/{seat}")}
            # Atomically create the key if it does not exist (revision 0), or else read its holder.
            response = self._post(
                "kv/txn",
                compare=[key | {"target": "CREATE", "create_revision": 0}],
                success=[{"request_put": key | ownership}],
                failure=[{"request_range": key}],
            )
            if response.get("succeeded"):
                return True
            # An earlier attempt may have succeeded.
            (entry,) = response["responses"][0]["response_range"]["kvs"]
            if b64decode(entry["value"]).decode() == self.holder:
                return True
        return False

    def _renew(self):
        """Refresh the etcd lease, and return whether it still exists."""
        if not self._lease:
            return False
        response = self._post("lease/keepalive", ID=self._lease)
        if "result" not in response:
            raise httpx.HTTPError(str(response))
        return "TTL" in response["result"]

    def _checkin(self, _pool):
        """Delete the seat's key, unless another client has claimed it since."""
        ownership_check = self._key | {"target": "VALUE", "value": to_base64(self.holder)}
        self._post(
            "kv/txn", compare=[ownership_check], success=[{"request_delete_range": self._key}]
        )

"""A client for the JSON gateway (the HTTP API) of etcd 3.4 and later.

A request goes to the etcd member that answered last. If the answer is late, the request also goes
to the next member. So etcd may execute a request several times, even after the caller has its
answer. A write that must not happen twice needs a condition that is false once the write is done,
such as "this etcd key still has its old value".
"""

from __future__ import annotations

import asyncio
import copy
import ssl
from base64 import b64decode, b64encode
from collections.abc import AsyncGenerator, AsyncIterator, Mapping, Sequence
from contextlib import aclosing
from typing import NamedTuple

from palserver.triad.etcd.gateway import (
    TIMEOUT_PREFIX,
    EtcdError,
    GatewayTransport,
    Json,
    MemberRequest,
)

__all__ = [
    "OUT_OF_RANGE",
    "PERMISSION_DENIED",
    "EtcdClient",
    "EtcdError",
    "Json",
    "KeyValue",
    "get_cluster_id",
    "get_raft_term",
    "get_revision",
]

PAGE_SIZES = (1_000, 2_000, 4_000)
"""How many etcd keys the first, the second and each later request of a long read fetches.

The numbers grow to keep the requests few, because etcd walks over all remaining keys each time.
"""

LONG_TIMEOUT_S = 30.0
RETRY_INTERVAL_S = 0.05

NESTED_OPERATIONS = 64
"""How many operations go into each inner transaction when a large etcd transaction is split.

etcd refuses a transaction with more than 128 operations, but an operation may itself be a
transaction. 64 inner transactions of 64 operations each are within that limit.
"""

# Status codes of gRPC.
PERMISSION_DENIED = 7
OUT_OF_RANGE = 11
_UNAUTHENTICATED = 16
_PERMANENT_CODES = frozenset({3, 5, PERMISSION_DENIED, 9, OUT_OF_RANGE})


class KeyValue(NamedTuple):
    """A key of etcd with its value.

    Attributes:
        key: The key's name, without the prefix that all keys of this triad share.
        created: The revision at which the key was created.
        changed: The revision of its last change.
        lease: The id of the etcd lease that the key is attached to; 0 for none.
    """

    key: str
    value: bytes
    create_revision: int
    mod_revision: int
    lease: int


class EtcdClient:
    """A client for one etcd cluster, which uses only the etcd keys that begin with ``prefix``.

    `get`, `put`, `created_at` and `equals` only build the parts of a transaction, and `transact`
    sends them. ``user`` is the name and the password with which to log in to etcd.

    Attributes:
        prefix: The text that is put before each key, such as ``/palserver/acme/``. It is None until
            the triad's prefix has been found, and any use of a key then raises EtcdError.
        url: The URL of the etcd member that answered last.
        timeout_s: How long a request is retried before it fails.
    """

    def __init__(
        self,
        urls: Sequence[str],
        prefix: str | None,
        *,
        timeout_s: float,
        tls: ssl.SSLContext | None = None,
        user: tuple[str, str] | None = None,
    ) -> None:
        self.urls = tuple(urls)
        self.url = self.urls[0]
        self.timeout_s = timeout_s
        self.gateway = GatewayTransport(tls)
        self.prefix = prefix
        self._user = user
        self._last_latency_s = 0.0
        self._tokens: dict[str, str] = {}
        self._logins: dict[str, asyncio.Task[EtcdError | None]] = {}

    async def close(self) -> None:
        """Close all connections."""
        for login in self._logins.values():
            login.cancel()
        await self.gateway.close()

    def set_endpoints(self, urls: Sequence[str]) -> None:
        """Send further requests to the etcd members at these URLs."""
        self.urls = tuple(urls)
        if self.url not in self.urls:
            self.url = self.urls[0]

    def with_prefix(self, prefix: str) -> EtcdClient:
        """Return a client that uses the same connections to etcd, but another key ``prefix``."""
        other = copy.copy(self)
        other.prefix = prefix
        return other

    # --- parts of requests and answers ------------------------------------------------------------

    @property
    def _prefix(self) -> bytes:
        if self.prefix is None:
            raise EtcdError("the keys of this triad have not been found yet")
        return self.prefix.encode()

    def key_range(self, key: str) -> Json:
        """Return the part of a request that selects one etcd key, or all keys with a prefix.

        If ``key`` is empty or ends with a slash, it selects all keys that begin with it.
        """
        whole = self._prefix + key.encode()
        if whole.endswith(b"/"):
            return {"key": _to_base64(whole), "range_end": _to_base64(whole[:-1] + b"0")}
        return {"key": _to_base64(whole)}

    def get_op(self, key: str) -> Json:
        """Return the operation for `transact` that reads an etcd key.

        If ``key`` ends with a slash, the operation reads all keys that begin with it.
        """
        return {"request_range": self.key_range(key)}

    def put_op(self, key: str, value: bytes | None, lease: int = 0) -> Json:
        """Return the operation for `transact` that writes or deletes an etcd key.

        A ``value`` of None deletes the key; if ``key`` ends with a slash, it deletes all keys that
        begin with it. ``lease`` is the id of an etcd lease, at whose end etcd deletes the key.
        """
        request = self.key_range(key)
        if value is None:
            return {"request_delete_range": request}
        request["value"] = _to_base64(value)
        if lease:
            request["lease"] = str(lease)
        return {"request_put": request}

    def compare_create_revision(self, key: str, revision: int) -> Json:
        """Return the condition for `transact` that an etcd key was created at this revision.

        With the revision 0, the condition is that the key does not exist.
        """
        return {**self.key_range(key), "target": "CREATE", "create_revision": str(revision)}

    def compare_value(self, key: str, value: bytes | None) -> Json:
        """Return the condition for `transact` that an etcd key has this ``value``.

        If ``value`` is None, the condition is that the key does not exist.
        """
        if value is None:
            return self.compare_create_revision(key, 0)
        return {**self.key_range(key), "target": "VALUE", "value": _to_base64(value)}

    def parse_entries(self, answer: Json) -> dict[str, KeyValue]:
        """Return the entries that etcd's ``answer`` to a read or a transaction contains, by key."""
        ranges = [each.get("response_range", {}) for each in answer.get("responses", ())]
        found = [
            self._parse_entry(pair) for each in (answer, *ranges) for pair in each.get("kvs", ())
        ]
        return {entry.key: entry for entry in found}

    def _parse_entry(self, pair: Json) -> KeyValue:
        # The gateway leaves out members that are zero or empty.
        return KeyValue(
            b64decode(pair["key"])[len(self._prefix) :].decode(errors="replace"),
            b64decode(pair.get("value", "")),
            int(pair.get("create_revision", 0)),
            int(pair.get("mod_revision", 0)),
            int(pair.get("lease", 0)),
        )

    # --- calls; all raise EtcdError ---------------------------------------------------------------

    async def transact(
        self, then: Sequence[Json], *, when: Sequence[Json] = (), otherwise: Sequence[Json] = ()
    ) -> Json:
        """Send one transaction, and return etcd's answer.

        etcd executes the operations ``then`` if all conditions ``when`` hold, and else the
        operations ``otherwise``. ``then`` may have at most 4,096 operations, and the whole request
        at most 1.5 MiB. A read in a transaction never returns outdated values.
        """
        size = NESTED_OPERATIONS
        if len(then) > 2 * size:
            starts = range(0, len(then), size)
            then = [{"request_txn": {"success": then[start : start + size]}} for start in starts]
        return await self.call("kv/txn", {"compare": when, "success": then, "failure": otherwise})

    async def read(self, *ranges: Json) -> Json:
        """Read several etcd keys or ranges of keys, all as of one moment, and return the answer.

        Each of ``ranges`` is a result of the method `keys`. Pass the answer to the method `entries`
        to get the keys and values.
        """
        try:
            return await self.transact([{"request_range": each} for each in ranges])
        except EtcdError as error:
            if not error.is_out_of_space:
                raise
        # Beyond its quota, etcd 3.4.16 refuses even a transaction that only reads.
        first = await self.call("kv/range", ranges[0])
        then = {"revision": get_revision(first)}
        found = [first, *[await self.call("kv/range", each | then) for each in ranges[1:]]]
        return {"header": first["header"], "responses": [{"response_range": e} for e in found]}

    async def read_pages(
        self, folder: str, sizes: Sequence[int] = PAGE_SIZES, *, keys_only: bool = False
    ) -> AsyncIterator[tuple[int, Mapping[str, KeyValue]]]:
        """Read all etcd keys with the prefix ``folder``, one page at a time, as of one revision.

        Yields that revision and the entries of each page. ``sizes`` has the number of keys for the
        first page, the second and so on; its last number repeats. ``keys_only`` leaves out the
        values.
        """
        request = self.key_range(folder)
        limits = iter(sizes)
        if keys_only:
            request["keys_only"] = True
        has_more = True
        while has_more:
            request["limit"] = next(limits, sizes[-1])
            answer = await self.call("kv/range", request, timeout_s=LONG_TIMEOUT_S)
            yield request.setdefault("revision", get_revision(answer)), self.parse_entries(answer)
            if has_more := answer.get("more", False):
                request["key"] = _to_base64(b64decode(answer["kvs"][-1]["key"]) + b"\0")

    async def watch(self, folder: str, after: int) -> AsyncGenerator[list[KeyValue], None]:
        """Yield the changes to etcd keys with the prefix ``folder``, as they happen.

        Each list has the changes of one or more whole transactions, beginning after the revision
        ``after``. A deleted key is an `KeyValue` whose ``created`` is 0.

        The changes come from a single etcd member. If that member freezes, this generator just
        waits, and raises no error.
        """
        body = {"create_request": {**self.key_range(folder), "start_revision": after + 1}}
        request = self._build_request(self.url, "watch", body, self.timeout_s)
        async with aclosing(self.gateway.stream(request)) as results:
            async for result in results:
                if result.get("canceled"):
                    raise EtcdError(result.get("cancel_reason", "compacted"), OUT_OF_RANGE)
                if events := result.get("events"):
                    yield [self._parse_entry(event["kv"]) for event in events]

    async def call(self, path: str, body: Json, *, timeout_s: float | None = None) -> Json:
        """Send a request to etcd, and return the answer of the first etcd member that succeeds.

        ``path`` names the operation, such as ``kv/range``. If a member fails or is slow, the
        request also goes to the next member. Raises EtcdError if etcd refuses the request, or if no
        member has succeeded within ``timeout_s``.
        """
        timeout_s = timeout_s or self.timeout_s
        loop = asyncio.get_running_loop()
        deadline = loop.time() + timeout_s
        turn = self.urls.index(self.url)
        failure = EtcdError(f"{TIMEOUT_PREFIX} within {timeout_s:g} s")
        asked: dict[asyncio.Task[Json | EtcdError], tuple[str, float]] = {}
        # A slow cluster must not get each request several times.
        late_s = min(timeout_s / 3, max(timeout_s / 10, 2 * self._last_latency_s))
        try:
            # Also a member that still owes an answer is asked again: etcd drops, without a word,
            # what it has forwarded to a leader that is lost.
            while loop.time() < deadline:
                url = self.urls[turn % len(self.urls)]
                asking = loop.create_task(self.call_member(url, path, body, timeout_s + late_s))
                asked[asking] = url, loop.time()
                turn += 1
                done, _ = await asyncio.wait(
                    asked, timeout=late_s, return_when=asyncio.FIRST_COMPLETED
                )
                for task in [each for each in asked if each in done]:
                    (url, asked_at), answer = asked.pop(task), task.result()
                    if not isinstance(answer, EtcdError):
                        if url in self.urls:  # `use` may have dropped it meanwhile
                            self.url = url
                        self._last_latency_s = loop.time() - asked_at
                        return answer
                    if _is_permanent(answer):
                        raise answer
                    # A member's own refusal says more than a failed connection to another.
                    failure = answer if answer.code or not failure.code else failure
                if done:
                    await asyncio.sleep(RETRY_INTERVAL_S)
            raise failure
        finally:
            for task in asked:
                task.cancel()

    async def call_member(
        self, url: str, path: str, body: Json, timeout_s: float = LONG_TIMEOUT_S
    ) -> Json | EtcdError:
        """Send a request once, to the etcd member at ``url``; return its answer or the error."""
        try:
            if self._user and url not in self._tokens:
                # One at a time, and to its end: a password costs etcd much CPU time.
                if url not in self._logins or self._logins[url].done():
                    self._logins[url] = asyncio.create_task(self._log_in(url, *self._user))
                async with asyncio.timeout(timeout_s):
                    if refused := await asyncio.shield(self._logins[url]):
                        return refused
            return await self.gateway.post(self._build_request(url, path, body, timeout_s))
        except TimeoutError:
            return EtcdError(f"{TIMEOUT_PREFIX} in time")
        except EtcdError as error:
            if error.code == _UNAUTHENTICATED or "auth store is old" in str(error):
                self._tokens.pop(url, None)
            return error

    async def _log_in(self, url: str, name: str, password: str) -> EtcdError | None:
        login = {"name": name, "password": password}
        try:
            request = self._build_request(url, "auth/authenticate", login, LONG_TIMEOUT_S)
            self._tokens[url] = (await self.gateway.post(request))["token"]
        except EtcdError as error:
            return error
        return None

    def _build_request(self, url: str, path: str, body: Json, timeout_s: float) -> MemberRequest:
        # With this header a member without a leader refuses at once, and ends its watches.
        headers = {"grpc-metadata-hasleader": "true"}
        if url in self._tokens:
            headers["authorization"] = self._tokens[url]
        return MemberRequest(url, path, body, headers, timeout_s)


def get_revision(answer: Json) -> int:
    """Return the revision that etcd had reached when it sent this ``answer``."""
    return int(answer["header"]["revision"])


def get_cluster_id(answer: Json) -> str:
    """Return the id of the etcd cluster from which an ``answer`` has come."""
    return str(answer["header"].get("cluster_id", ""))


def get_raft_term(answer: Json) -> int:
    """Return etcd's Raft term from an ``answer``: a number that rises with each new etcd leader."""
    return int(answer["header"].get("raft_term", 0))


def _is_permanent(error: EtcdError) -> bool:
    """Return whether every member of etcd would give this error, so that a retry is useless.

    The error code usually decides. The exception is a *learner*, a new etcd member that is still
    catching up. It refuses requests with a code that is otherwise final, although another member
    would accept them.
    """
    return error.is_out_of_space or (
        error.code in _PERMANENT_CODES and "for learner" not in str(error)
    )


def _to_base64(content: bytes) -> str:
    return b64encode(content).decode("ascii")

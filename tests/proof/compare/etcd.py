"""etcd: a slot is a key that is created only if absent, with the lease of the client's session.

Clients use the JSON gateway of the v3 API.
"""

from __future__ import annotations

import random
import threading
import uuid
from base64 import b64decode, b64encode
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import httpx

from palclient.transport import monotonic
from tests.ports import free_ports
from tests.proof.compare.peer import (
    CALL_TIMEOUT_S,
    NODES,
    POOLS,
    REQUEST_S,
    SILENCE_S,
    TTL_S,
    Failed,
    NoSeat,
    Seat,
)
from tests.proof.compare.renewal import RenewedLease, RenewedSeat, Renewer, retry_until
from tests.proof.compare.servers import (
    HOST,
    Machines,
    Node,
    found,
    program_version,
    seen_elected,
    wait_until,
)

NAME = "etcd"
START_S = 30.0
HEARTBEAT_MS = int(SILENCE_S * 100)  # a tenth of the election timeout, as the manual recommends
NO_LEASE = "requested lease not found"


class Etcd(Machines):
    """Three members."""

    name = NAME
    settings = (
        f"lease {TTL_S:g} s a client, kept alive each {TTL_S / 3:g} s; election-timeout"
        f" {SILENCE_S:g} s, heartbeat-interval {HEARTBEAT_MS} ms; client: JSON gateway, any member,"
        f" request timeout {REQUEST_S:g} s, then the next member, tries for {CALL_TIMEOUT_S:g} s"
    )

    def __init__(self) -> None:
        super().__init__()
        self._program = found("etcd", "ETCD")
        self.version = f"{program_version(self._program, '--version')}, httpx {httpx.__version__}"
        self._ports: list[int] = []
        self._ids: list[str] = []
        self._http: httpx.Client | None = None

    def start(self, folder: Path) -> None:
        """Start a new cluster."""
        self._http = httpx.Client(timeout=REQUEST_S, trust_env=False)
        ports = free_ports(2 * NODES)
        self._ports, peers = ports[:NODES], ports[NODES:]
        cluster = ",".join(
            f"node-{number}=http://{HOST}:{port}" for number, port in enumerate(peers)
        )
        for number in range(NODES):
            self.nodes.append(self._made(number, folder, peers[number], cluster))
            self.nodes[number].start()
        wait_until(
            lambda: all(self._status(number) for number in range(NODES)),
            START_S,
            "all members answer",
        )
        self._ids = [
            str((self._status(number) or {})["header"]["member_id"]) for number in range(NODES)
        ]
        self.wait_whole(START_S)

    def _made(self, number: int, folder: Path, peer_port: int, cluster: str) -> Node:
        home, client, peer = (
            folder / f"node-{number}",
            f"http://{HOST}:{self._ports[number]}",
            f"http://{HOST}:{peer_port}",
        )
        words = [
            self._program,
            "--name",
            f"node-{number}",
            "--data-dir",
            str(home / "data"),
            "--log-level",
            "warn",
            "--logger",
            "zap",
        ]
        words += ["--listen-client-urls", client, "--advertise-client-urls", client]
        words += [
            "--listen-peer-urls",
            peer,
            "--initial-advertise-peer-urls",
            peer,
            "--initial-cluster",
            cluster,
            "--initial-cluster-state",
            "new",
        ]
        words += [
            "--heartbeat-interval",
            str(HEARTBEAT_MS),
            "--election-timeout",
            str(int(SILENCE_S * 1000)),
        ]
        return Node(commands=(words,), folder=home)

    def access(self) -> dict[str, Any]:
        """Return the members' ports."""
        return {"ports": self._ports}

    # --- queries ----------------------------------------------------------------------------------

    def _ask(self, number: int, path: str, body: dict[str, Any]) -> dict[str, Any] | None:
        """Return a member's answer; None if there is none."""
        assert self._http is not None
        try:
            answer = self._http.post(f"http://{HOST}:{self._ports[number]}/v3/{path}", json=body)
            reply: dict[str, Any] = answer.json()
        except (httpx.HTTPError, ValueError):
            return None
        return reply if answer.is_success else None

    def _status(self, number: int) -> dict[str, Any] | None:
        return self._ask(number, "maintenance/status", {})

    def _named(self, number: int) -> int | None:
        """Return the member that this one considers the leader."""
        leader = (self._status(number) or {}).get("leader", "0")
        return self._ids.index(leader) if leader in self._ids else None

    def leader(self) -> int | None:
        """Return the leader, according to the first member that names a running one."""
        answering = self.answering()
        return next(
            (named for number in answering if (named := self._named(number)) in answering), None
        )

    def elected_at(self, _since: float, old: int) -> float | None:
        """Return when a member first named another leader."""
        return seen_elected(self.leader, old)

    def wait_whole(self, limit_s: float) -> None:
        """Block until all members follow one leader and have its data."""
        wait_until(self._is_whole, limit_s, "all members follow one leader")

    def _is_whole(self) -> bool:
        reply = [self._status(number) for number in range(NODES)]
        return (
            all(reply)
            and len({(each or {}).get("leader", "0") for each in reply}) == 1
            and self.leader() is not None
        )

    def taken(self) -> int:
        """Count the keys of slots, by a linearized read."""
        answers = [
            self._ask(number, "kv/range", {**_prefix(), "count_only": True})
            for number in self.answering()
        ]
        return next((int(answer.get("count", 0)) for answer in answers if answer is not None), -1)

    def stop(self) -> None:
        """Kill all members."""
        super().stop()
        if self._http is not None:
            self._http.close()


def peer() -> Etcd:
    """Return the system; raise Absent if it cannot run here."""
    return Etcd()


def _text(text: str) -> str:
    """Encode text as the gateway encodes bytes."""
    return b64encode(text.encode()).decode()


def _prefix() -> dict[str, str]:
    """Return the key range of all slots: from ``pool/`` to the end of that prefix."""
    return {"key": _text("pool/"), "range_end": _text("pool0")}


def creation(key: str, holder: str, lease: str) -> dict[str, Any]:
    """Return the transaction that creates a key if it is absent, and else reads it."""
    is_absent = {"key": _text(key), "target": "CREATE", "result": "EQUAL", "create_revision": 0}
    return {
        "compare": [is_absent],
        "success": [{"request_put": {"key": _text(key), "value": _text(holder), "lease": lease}}],
        "failure": [{"request_range": {"key": _text(key)}}],
    }


def deletion(key: str, holder: str) -> dict[str, Any]:
    """Return the transaction that deletes a key if it belongs to this holder."""
    is_ours = {"key": _text(key), "target": "VALUE", "result": "EQUAL", "value": _text(holder)}
    return {"compare": [is_ours], "success": [{"request_delete_range": {"key": _text(key)}}]}


class EtcdClient:
    """A client of all members, with one lease: its session."""

    def __init__(self, ports: list[int], rng: random.Random) -> None:
        self._http = httpx.Client(timeout=REQUEST_S, trust_env=False)
        self._ports = ports
        self._rng = rng
        self._at = rng.randrange(len(ports))
        self._lock = threading.Lock()
        self._session: RenewedLease | None = None
        self._renewer = Renewer(self._keep_alive)

    # --- requests ---------------------------------------------------------------------------------

    def ask(self, path: str, body: dict[str, Any]) -> dict[str, Any]:
        """Send one request to the member that answered last.

        After a failure, the next request goes to the next member.

        Raises Failed.
        """
        at = self._at
        try:
            answer = self._http.post(f"http://{HOST}:{self._ports[at]}/v3/{path}", json=body)
            reply: dict[str, Any] = answer.json()
        except (httpx.HTTPError, ValueError) as error:
            self._at = (at + 1) % len(self._ports)
            raise Failed(f"{type(error).__name__}: {error}") from error
        if not answer.is_success or "error" in reply:
            if NO_LEASE not in str(reply):
                self._at = (at + 1) % len(self._ports)
            raise Failed(f"{answer.status_code}: {reply.get('message') or reply.get('error')}")
        return reply

    def _keep_alive(self, lease: str) -> bool:
        """Renew the lease; return whether it still exists."""
        reply = self.ask("lease/keepalive", {"ID": lease}).get("result", {})
        return int(reply.get("TTL", 0)) > 0

    def _held_session(self) -> RenewedLease:
        """Return the session; create one if there is none or it is lost.

        Raises Failed.
        """
        with self._lock:
            if self._session is None or self._session.believed_until() is None:
                asked_at = monotonic()
                lease = self.ask("lease/grant", {"TTL": int(TTL_S)})["ID"]
                self._session = self._renewer.keep(lease, asked_at)
            return self._session

    def _create(self, key: str, holder: str, lease: str) -> bool:
        """Create the key if it is absent; return whether it is ours now."""
        reply = self.ask("kv/txn", creation(key, holder, lease))
        if reply.get("succeeded"):
            return True
        found = reply["responses"][0]["response_range"].get("kvs", [])
        return bool(found) and b64decode(found[0]["value"]).decode() == holder

    # --- seats ------------------------------------------------------------------------------------

    def acquire(self, pool: str) -> Seat:
        """Try one slot after another from a random one; repeat while all are taken."""
        holder, first = uuid.uuid4().hex, self._rng.randrange(POOLS[pool])
        slots = [(first + step) % POOLS[pool] for step in range(POOLS[pool])]

        def take() -> RenewedSeat | None:
            session = self._held_session()
            for slot in slots:
                key = f"pool/{pool}/{slot}"
                try:
                    if self._create(key, holder, session.key):
                        return RenewedSeat(session, partial(self.give_back, session, key, holder))
                except Failed as error:
                    if NO_LEASE in str(error):
                        session.lost.set()
                    slots[:] = [
                        slot,
                        *(other for other in slots if other != slot),
                    ]  # this one may be ours
                    raise
            return None

        seat = retry_until(take)
        if seat is None:
            raise NoSeat
        return seat

    def give_back(self, session: RenewedLease, key: str, holder: str) -> None:
        """Delete the key if it is still ours and did not expire with the lease."""
        if session.believed_until() is None:
            return
        retry_until(lambda: self.ask("kv/txn", deletion(key, holder)))

    def close(self) -> None:
        """End the session, if a member answers."""
        self._renewer.close()
        if self._session is not None:
            with suppress(Failed):
                self.ask("lease/revoke", {"ID": self._session.key})


def seat_client(access: dict[str, Any], name: str) -> EtcdClient:
    """Return the client for a worker process."""
    return EtcdClient(access["ports"], random.Random(name))

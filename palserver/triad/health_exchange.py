"""Each server keeps its health and its warnings in etcd, so that any console can show them."""

from __future__ import annotations

import json
from contextlib import suppress

from palserver.model.alerts import ServerHealth
from palserver.triad.election.session import LIVE_PREFIX
from palserver.triad.etcd.client import EtcdError
from palserver.triad.store import EtcdStore

HEALTH_PREFIX = LIVE_PREFIX + "conditions/"

MAX_WARNINGS = 20
MAX_WARNING_LENGTH = 1_000
"""The most characters of a warning that a server stores in etcd for the other servers.

The limit keeps polls small, since each server reads all these warnings at each poll of etcd.
"""


async def publish_local_health(store: EtcdStore, report: ServerHealth) -> None:
    """Store this server's health and warnings (``own``) in etcd, for the other servers to show.

    Nothing is written if etcd already has the same values. etcd deletes them when this server
    stops. A failed write is ignored, since the server runs this function every second.
    """
    session = store.session
    key = HEALTH_PREFIX + store.local.server
    warnings = [text[:MAX_WARNING_LENGTH] for text in report.warnings[:MAX_WARNINGS]]
    if more := len(report.warnings) - len(warnings):
        warnings.append(f"Its own console has {more} more warnings.")
    value = json.dumps({"health": report.health, "warnings": warnings}).encode()
    found = session.entries.get(key)
    is_told = found is not None and (found.value, found.lease) == (value, session.lease_id)
    if session.lease_id and store.view().quorum and not (is_told or session.has_duplicate_server):
        # The store warns of a failing etcd, and the next call tries again.
        with suppress(EtcdError):
            await store.etcd.transact([store.etcd.put_op(key, value, session.lease_id)])


def read_peer_health(store: EtcdStore) -> dict[str, ServerHealth]:
    """Return the health and warnings that each other running server has stored in etcd.

    The result is indexed by ``port@host``. It is empty while this server has no quorum.
    """
    heard = {}
    for peer in store.cluster.peers if store.view().quorum else ():
        if entry := store.session.entries.get(HEALTH_PREFIX + peer.server):
            with suppress(ValueError, TypeError, KeyError):
                told = json.loads(entry.value)
                heard[peer.name] = ServerHealth(told["health"], list(map(str, told["warnings"])))
        elif not peer.served_digests:
            older = "It runs an older palserver, whose warnings only `palclient status` shows."
            heard[peer.name] = ServerHealth("", [older])
        else:
            heard[peer.name] = ServerHealth("starting", [])
    return heard

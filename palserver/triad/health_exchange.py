"""Each server keeps its health and its warnings in etcd, so that any console can show them."""

from __future__ import annotations

import json
from contextlib import suppress

from palserver.model.alerts import Condition
from palserver.triad.election.session import LIVE
from palserver.triad.etcd.client import EtcdError
from palserver.triad.store import EtcdStore

CONDITIONS = LIVE + "conditions/"

WARNINGS_LIMIT = 20
TEXT_LIMIT = 1_000
"""The most characters of a warning that a server stores in etcd for the other servers.

The limit keeps polls small, since each server reads all these warnings at each poll of etcd.
"""


async def tell_condition(store: EtcdStore, own: Condition) -> None:
    """Store this server's health and warnings (``own``) in etcd, for the other servers to show.

    Nothing is written if etcd already has the same values. etcd deletes them when this server
    stops. A failed write is ignored, since the server runs this function every second.
    """
    session = store.session
    key = CONDITIONS + store.own.server
    warnings = [text[:TEXT_LIMIT] for text in own.warnings[:WARNINGS_LIMIT]]
    if more := len(own.warnings) - len(warnings):
        warnings.append(f"Its own console has {more} more warnings.")
    value = json.dumps({"health": own.health, "warnings": warnings}).encode()
    found = session.entries.get(key)
    is_told = found is not None and (found.value, found.lease) == (value, session.lease)
    if session.lease and store.view().quorum and not (is_told or session.has_twin):
        # The store warns of a failing etcd, and the next call tries again.
        with suppress(EtcdError):
            await store.etcd.transact([store.etcd.put(key, value, session.lease)])


def heard_conditions(store: EtcdStore) -> dict[str, Condition]:
    """Return the health and warnings that each other running server has stored in etcd.

    The result is indexed by ``port@host``. It is empty while this server has no quorum.
    """
    heard = {}
    for peer in store.roster.peers if store.view().quorum else ():
        if entry := store.session.entries.get(CONDITIONS + peer.server):
            with suppress(ValueError, TypeError, KeyError):
                told = json.loads(entry.value)
                heard[peer.name] = Condition(told["health"], list(map(str, told["warnings"])))
        elif not peer.served_digests:
            older = "It runs an older palserver, whose warnings only `palclient status` shows."
            heard[peer.name] = Condition("", [older])
        else:
            heard[peer.name] = Condition("starting", [])
    return heard

"""What nine histories of ten leave out, or remember, to be cheap. No decision depends on it."""

from contextlib import ExitStack, contextmanager
from functools import lru_cache
from unittest.mock import patch

from palserver.node.node import LicenseServerNode
from palserver.triad.election.roster import PublishedServerInfo
from palserver.triad.etcd.client import EtcdClient
from palserver.triad.replication.lineage import LAST_WRITE_KEY, META_KEY, SeatTableLineage
from palserver.triad.store import EtcdStore
from tests.simulation.fake_triad.shortcuts import values_for_bytes

_decode, _encode, _entry, _updated = (
    PublishedServerInfo.decode,
    PublishedServerInfo.encode,
    EtcdClient._parse_entry,
    SeatTableLineage.with_changes,
)


@contextmanager
def shortcuts():
    """Word no warnings, pass clients' requests as values, and decode each stored value once."""
    entries, encoded = {}, []

    def entry(etcd, pair):
        if id(pair) not in entries:
            entries[id(pair)] = _entry(etcd, pair), pair  # which keeps the id taken
        return entries[id(pair)][0]

    def encode(presence):
        for known, value in encoded:
            if known == presence:
                return value
        encoded[:] = [(presence, _encode(presence)), *encoded[:5]]
        return encoded[0][1]

    read_lineage = lru_cache(maxsize=8)(
        lambda write_id, meta: _updated(
            SeatTableLineage(), {LAST_WRITE_KEY: write_id, META_KEY: meta}
        )
    )

    def updated(lineage, rows):
        write_id, meta = rows.get(LAST_WRITE_KEY), rows.get(META_KEY)
        return read_lineage(write_id, meta) if write_id and meta else _updated(lineage, rows)

    with ExitStack() as stack:
        stack.enter_context(values_for_bytes())
        for owner, name, shortcut in (
            (EtcdStore, "_collect_alerts", lambda *_: ()),
            (EtcdStore, "_expected_startup_warnings", lambda _: ()),
            (LicenseServerNode, "_log_alerts", lambda _: None),
            (EtcdClient, "_parse_entry", entry),
            (SeatTableLineage, "with_changes", updated),
            (PublishedServerInfo, "encode", encode),
            (PublishedServerInfo, "decode", staticmethod(lru_cache(maxsize=64)(_decode))),
        ):
            stack.enter_context(patch.object(owner, name, shortcut))
        yield

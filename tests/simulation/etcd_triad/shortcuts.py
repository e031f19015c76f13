"""Patches that speed up nine histories in ten without affecting any decision."""

from contextlib import ExitStack, contextmanager
from functools import lru_cache
from unittest.mock import patch

from palserver.node.node import LicenseServerNode
from palserver.triad.election.roster import PublishedServerInfo
from palserver.triad.etcd.client import EtcdClient
from palserver.triad.replication.lineage import LAST_WRITE_KEY, META_KEY, SeatTableLineage
from palserver.triad.store import EtcdStore
from tests.simulation.engine.shortcuts import skip_encoding

_decode = PublishedServerInfo.decode
_encode = PublishedServerInfo.encode
_parse_entry = EtcdClient._parse_entry
_with_changes = SeatTableLineage.with_changes


@contextmanager
def apply_shortcuts():
    """Speed up the simulation: skip alerts and client message encoding, and cache etcd values."""
    parsed_entries = {}
    recent_encodings = []

    def cached_parse_entry(etcd, pair):
        if id(pair) not in parsed_entries:
            # Keeping the pair alive prevents its id from being reused.
            parsed_entries[id(pair)] = _parse_entry(etcd, pair), pair
        return parsed_entries[id(pair)][0]

    def cached_encode(server_info):
        """Encode a server's info, reusing any of the last six results."""
        for cached_info, value in recent_encodings:
            if cached_info == server_info:
                return value
        recent_encodings[:] = [(server_info, _encode(server_info)), *recent_encodings[:5]]
        return recent_encodings[0][1]

    read_lineage = lru_cache(maxsize=8)(
        lambda write_id, meta: _with_changes(
            SeatTableLineage(), {LAST_WRITE_KEY: write_id, META_KEY: meta}
        )
    )

    def cached_with_changes(lineage, rows):
        """Update a table's write history. If both of its rows change, the result is cacheable."""
        write_id = rows.get(LAST_WRITE_KEY)
        meta = rows.get(META_KEY)
        return read_lineage(write_id, meta) if write_id and meta else _with_changes(lineage, rows)

    with ExitStack() as stack:
        stack.enter_context(skip_encoding())
        for owner, name, shortcut in (
            (EtcdStore, "_collect_alerts", lambda *_: ()),
            (EtcdStore, "_expected_startup_warnings", lambda _: ()),
            (LicenseServerNode, "_log_alerts", lambda _: None),
            (EtcdClient, "_parse_entry", cached_parse_entry),
            (SeatTableLineage, "with_changes", cached_with_changes),
            (PublishedServerInfo, "encode", cached_encode),
            (PublishedServerInfo, "decode", staticmethod(lru_cache(maxsize=64)(_decode))),
        ):
            stack.enter_context(patch.object(owner, name, shortcut))
        yield

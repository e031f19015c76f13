"""Additional invariants for palserver on etcd."""

from base64 import b64decode

from palserver.model.seats import INITIAL_VERSION
from palserver.triad.election.session import MASTER_KEY
from palserver.triad.replication.lineage import TABLE_PREFIX
from palserver.triad.replication.rows import HELD_PREFIX, SeatTableCache
from tests.simulation.engine import checks
from tests.simulation.etcd_triad.faults import PREFIX

CHECKERS = checks.CHECKERS | {
    "unfenced": "etcd accepts seat writes from a server that does not hold the master key (G4)",
    "unstored ttl": "a new master would wait for less than the ttl that a client was given",
    "outdated master": "at rest, the candidate that has the current files is not master",
    "copies differ": "at rest, a server's table or its file differs from what etcd has",
}


class EtcdInvariantChecker(checks.InvariantChecker):
    """Also checks new masters' tables, the fencing of writes, and the replicas."""

    term_began_at = 0.0

    def on_term(self, server):
        """Check that a new master knows each seat that a client may use, and its full TTL."""
        self.term_began_at = self.world.now
        for client in self.clients:
            now = client.local_now
            wall_s = client.wall_s
            lease_ids = [key for key, record in client.records.items() if record.is_valid(now)]
            borrowed_ids = [
                key
                for key, borrowed in client.borrowed.items()
                if wall_s < borrowed.until
                and not borrowed.explain_unusable(client.owner, wall_s, None)
            ]

            for key in (*lease_ids, *borrowed_ids):
                if not server.table.first_seat(key):
                    self.fail("lost grant", f"{server.name} begins a term without {key}")
            for key in lease_ids:
                seat = server.table.first_seat(key)
                client_ttl_s = client.records[key].ttl_s
                if seat and seat.grant.ttl_s < client_ttl_s:
                    self.fail(
                        "unstored ttl", f"{key} has {seat.grant.ttl_s} s, not {client_ttl_s} s"
                    )

    def on_write(self, etcd, sender, events):
        """Check that only the server that holds the master key writes seats to etcd."""
        if sender and any(key.startswith((PREFIX + HELD_PREFIX).encode()) for key, _ in events):
            entry = etcd.state.pairs.get((PREFIX + MASTER_KEY).encode(), {"value": ""})
            (server,) = [server for server in self.nodes if server.name == sender]
            if not b64decode(entry["value"]).decode().startswith(f"{server.port}@"):
                self.fail("unfenced", f"etcd accepted a write from {sender}")

    def check_replicas_match(self, etcd):
        """Check that a server that is up to date has the seats of etcd, in memory and on disk."""
        rows = {
            key.decode().removeprefix(PREFIX): b64decode(entry["value"])
            for key, entry in etcd.state.pairs.items()
            if key.startswith((PREFIX + TABLE_PREFIX).encode())
        }

        for server in self.nodes:
            store = server.node.store
            local_rows = store._local_copy.rows()
            cache = store.replica.cache
            # The "mark" row identifies the table's last write, so equal marks mean up to date.
            if cache and local_rows.get(TABLE_PREFIX + "mark") == rows.get(TABLE_PREFIX + "mark"):
                expected = _seats_by_checkout(_table_from_rows(rows))
                if (
                    not _seats_by_checkout(cache.table)
                    == _seats_by_checkout(_table_from_rows(local_rows))
                    == expected
                ):
                    self.fail("copies differ", f"{server.name} does not have {expected}")


def _table_from_rows(rows):
    cache = SeatTableCache()
    cache.apply_rows(rows, INITIAL_VERSION, 0.0)
    return cache.table


def _seats_by_checkout(table):
    ids = [seat.grant.id for seat in table.held_checkouts()]
    return {
        key: sorted((seat.feature, seat.index) for seat in table.seats_held_by(key)) for key in ids
    }

"""The checkers of the fake triad's simulation, and what only a triad on etcd can be asked."""

from base64 import b64decode

from palserver.model.seats import INITIAL_VERSION
from palserver.triad.election.session import MASTER_KEY
from palserver.triad.replication.lineage import TABLE_PREFIX
from palserver.triad.replication.rows import HELD_PREFIX, SeatTableCache
from tests.simulation.etcd_triad.faults import PREFIX
from tests.simulation.fake_triad import checks

CHECKERS = checks.CHECKERS | {
    "unfenced": "etcd takes seats from a server that does not hold the master key (G4)",
    "unstored ttl": "a new master would wait for less than the ttl that a client has heard",
    "copies differ": "at rest, a server's table or its file differs from what etcd has",
}


class TriadChecks(checks.Checks):
    """Check one history."""

    term_began_at = 0.0

    def on_term(self, server):
        """Check that a new master knows each seat that a client may use (G2, B1)."""
        self.term_began_at = self.world.now
        for client in self.clients:
            now, wall_s = client.local_now, client.wall_s
            leases = [key for key, each in client.records.items() if each.is_valid(now)]
            loans = [
                key
                for key, each in client.borrowed.items()
                if wall_s < each.until and not each.explain_unusable(client.owner, wall_s, None)
            ]
            for key in (*leases, *loans):
                if not server.table.first_seat(key):
                    self.fail("lost grant", f"{server.name} begins a term without {key}")
            for key in leases:
                seat, heard_s = server.table.first_seat(key), client.records[key].ttl_s
                if seat and seat.grant.ttl_s < heard_s:
                    self.fail("unstored ttl", f"{key} has {seat.grant.ttl_s} s, not {heard_s} s")

    def on_write(self, etcd, sender, events):
        """Check who changes seats."""
        if sender and any(key.startswith((PREFIX + HELD_PREFIX).encode()) for key, _ in events):
            pair = etcd.state.pairs.get((PREFIX + MASTER_KEY).encode(), {"value": ""})
            (server,) = [each for each in self.nodes if each.name == sender]
            if not b64decode(pair["value"]).decode().startswith(f"{server.port}@"):
                self.fail("unfenced", f"a write of {sender} has happened")

    def copies_agree(self, etcd):
        """Check that a server that is up to date has the seats of etcd, in memory and on disk."""
        rows = {
            key.decode().removeprefix(PREFIX): b64decode(pair["value"])
            for key, pair in etcd.state.pairs.items()
            if key.startswith((PREFIX + TABLE_PREFIX).encode())
        }
        for server in self.nodes:
            store = server.node.store
            copied, stored = store._local_copy.rows(), store._replica.cache
            if stored and copied.get(TABLE_PREFIX + "mark") == rows.get(TABLE_PREFIX + "mark"):
                wanted = _seats(_table_of(rows))
                if not _seats(stored.table) == _seats(_table_of(copied)) == wanted:
                    self.fail("copies differ", f"{server.name} has not {wanted}")


def _table_of(rows):
    stored = SeatTableCache()
    stored.apply_rows(rows, INITIAL_VERSION, 0.0)
    return stored.table


def _seats(table):
    ids = [seat.grant.id for seat in table.held_checkouts()]
    return {
        key: sorted((seat.feature, seat.index) for seat in table.seats_held_by(key)) for key in ids
    }

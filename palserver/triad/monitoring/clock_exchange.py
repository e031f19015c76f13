"""The servers of a triad tell each other the time through etcd, so that a wrong clock is noticed.

A time that is found in etcd may have been written long ago, and would then look like a slow clock.
So a server uses only a time that was written since its own previous read of etcd. When a server
starts, the others write their times again, so that it gets fresh ones. `ClockTrust` compares the
times.
"""

from __future__ import annotations

import json
from contextlib import suppress

from palserver import clock
from palserver.model.clock_trust import Epochs
from palserver.model.timing import LONG_AGO
from palserver.triad.election.session import LIVE, SERVERS, EtcdSession
from palserver.triad.etcd.client import Etcd

CLOCKS = LIVE + "clocks/"
VERSION = 1

PRECISION_S = 15.0
"""The error, in seconds, that is tolerated in the clock times which the servers exchange.

A server ignores another server's time if it may have been written longer ago than this. When its
own clock jumps by more than this, it publishes its time again at once.
"""

REPEAT_S = 300.0


class Clocks:
    """Publishes this server's clock in etcd, and reads the clocks of the other servers.

    The servers compare these times to notice a wrong clock. Servers of release 0.2 publish none.

    Attributes:
        own: This server's clock reading, which is to be published. It is None until `TriadNode` has
            first read the clock.
        seen: The clock reading of each running server, by server id.
    """

    def __init__(self, etcd: Etcd, session: EtcdSession) -> None:
        self._etcd = etcd
        self._session = session
        self.own: Epochs | None = None
        self.seen: dict[str, Epochs] = {}
        self._revision = 0
        self._asked_at = LONG_AGO
        self._told_at = LONG_AGO
        self._told = Epochs(LONG_AGO, LONG_AGO)
        self._told_leases: set[int] = set()

    def note(self, asked_at: float) -> None:
        """Copy the clock times that the servers have published in etcd into the attribute ``seen``.

        This runs after each read of etcd. A time that was already in etcd at the previous read is
        skipped: it may be minutes old, and its server's clock would seem to be slow.

        ``asked_at`` is when the present read began. If the next read ends over 15 s after that, the
        times that it finds may be too old as well, and are skipped.
        """
        now = clock.elapsed_s()
        entries = self._session.entries
        told = {k.removeprefix(CLOCKS): e for k, e in entries.items() if k.startswith(CLOCKS)}
        self.seen = {server: each for server, each in self.seen.items() if server in told}
        for server, entry in told.items():
            # A time is new if it was written since the last read, and that read was recent. A
            # changed value would not show that: a restored snapshot brings an old value back.
            if entry.changed > self._revision and now - self._asked_at <= PRECISION_S:
                with suppress(ValueError, TypeError, KeyError):
                    times = json.loads(entry.value)
                    self.seen[server] = Epochs._make(times[name] - now for name in Epochs._fields)
        self._revision = self._session.revision
        self._asked_at = asked_at

    async def tell(self, server: str) -> None:
        """Write this server's time to etcd, under its id ``server``, if that is due.

        It is due when this machine's clock has jumped, when another server has started, and every
        five minutes. Raises EtcdError.
        """
        own = self.own
        now = clock.elapsed_s()
        session = self._session
        leases = {each.lease for key, each in session.entries.items() if key.startswith(SERVERS)}
        if own is None or session.has_twin or not session.lease:
            return
        has_moved = any(abs(a - b) > PRECISION_S for a, b in zip(own, self._told, strict=True))
        if has_moved or leases - self._told_leases or now >= self._told_at + REPEAT_S:
            times = {name: epoch_s + now for name, epoch_s in own._asdict().items()}
            value = json.dumps({"version": VERSION, **times}).encode()
            await self._etcd.transact([self._etcd.put(CLOCKS + server, value, session.lease)])
            # A write that was slow has told a time that is long past.
            if clock.elapsed_s() - now <= PRECISION_S:
                self._told = own
                self._told_at = now
                self._told_leases = leases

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
from palserver.model.clock_trust import ClockOffsets
from palserver.model.timing import LONG_AGO
from palserver.triad.election.session import LIVE_PREFIX, SERVERS_PREFIX, EtcdSession
from palserver.triad.etcd.client import EtcdClient

CLOCKS_PREFIX = LIVE_PREFIX + "clocks/"
FORMAT_VERSION = 1

TOLERANCE_S = 15.0
"""The error, in seconds, that is tolerated in the clock times which the servers exchange.

A server ignores another server's time if it may have been written longer ago than this. When its
own clock jumps by more than this, it publishes its time again at once.
"""

PUBLISH_INTERVAL_S = 300.0


class PeerClockExchange:
    """Publishes this server's clock in etcd, and reads the clocks of the other servers.

    The servers compare these times to notice a wrong clock. Servers of release 0.2 publish none.

    Attributes:
        own: This server's clock reading, which is to be published. It is None until `TriadNode` has
            first read the clock.
        seen: The clock reading of each running server, by server id.
    """

    def __init__(self, etcd: EtcdClient, session: EtcdSession) -> None:
        self._etcd = etcd
        self._session = session
        self.local_offsets: ClockOffsets | None = None
        self.offsets_by_server: dict[str, ClockOffsets] = {}
        self._last_read_revision = 0
        self._last_read_started_at = LONG_AGO
        self._published_at = LONG_AGO
        self._published_offsets = ClockOffsets(LONG_AGO, LONG_AGO)
        self._leases_at_last_publish: set[int] = set()

    def update_offsets(self, read_started_at: float) -> None:
        """Copy the clock times that the servers have published in etcd into the attribute ``seen``.

        This runs after each read of etcd. A time that was already in etcd at the previous read is
        skipped: it may be minutes old, and its server's clock would seem to be slow.

        ``asked_at`` is when the present read began. If the next read ends over 15 s after that, the
        times that it finds may be too old as well, and are skipped.
        """
        now = clock.elapsed_s()
        entries = self._session.entries
        told = {
            k.removeprefix(CLOCKS_PREFIX): e
            for k, e in entries.items()
            if k.startswith(CLOCKS_PREFIX)
        }
        self.offsets_by_server = {
            server: each for server, each in self.offsets_by_server.items() if server in told
        }
        for server, entry in told.items():
            # A time is new if it was written since the last read, and that read was recent. A
            # changed value would not show that: a restored snapshot brings an old value back.
            if (
                entry.mod_revision > self._last_read_revision
                and now - self._last_read_started_at <= TOLERANCE_S
            ):
                with suppress(ValueError, TypeError, KeyError):
                    times = json.loads(entry.value)
                    self.offsets_by_server[server] = ClockOffsets._make(
                        times[name] - now for name in ClockOffsets._fields
                    )
        self._last_read_revision = self._session.revision
        self._last_read_started_at = read_started_at

    async def publish_if_due(self, server: str) -> None:
        """Write this server's time to etcd, under its id ``server``, if that is due.

        It is due when this machine's clock has jumped, when another server has started, and every
        five minutes. Raises EtcdError.
        """
        own = self.local_offsets
        now = clock.elapsed_s()
        session = self._session
        leases = {
            each.lease for key, each in session.entries.items() if key.startswith(SERVERS_PREFIX)
        }
        if own is None or session.has_duplicate_server or not session.lease_id:
            return
        has_moved = any(
            abs(a - b) > TOLERANCE_S for a, b in zip(own, self._published_offsets, strict=True)
        )
        if (
            has_moved
            or leases - self._leases_at_last_publish
            or now >= self._published_at + PUBLISH_INTERVAL_S
        ):
            times = {name: epoch_s + now for name, epoch_s in own._asdict().items()}
            value = json.dumps({"version": FORMAT_VERSION, **times}).encode()
            await self._etcd.transact(
                [self._etcd.put_op(CLOCKS_PREFIX + server, value, session.lease_id)]
            )
            # A write that was slow has told a time that is long past.
            if clock.elapsed_s() - now <= TOLERANCE_S:
                self._published_offsets = own
                self._published_at = now
                self._leases_at_last_publish = leases

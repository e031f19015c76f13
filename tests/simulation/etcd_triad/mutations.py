"""Take one safeguard out of the product, from outside. Some history must then break a guarantee."""

from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import replace
from functools import partial
from typing import NamedTuple
from unittest.mock import patch

from palserver.licensing import service
from palserver.triad.election.elector import MasterElector
from palserver.triad.election.session import MASTER_KEY, EtcdSession
from palserver.triad.replication import replica
from palserver.triad.replication.lineage import LAST_WRITE_KEY
from tests.simulation.etcd_triad.history import play
from tests.simulation.etcd_triad.profiles import PROFILES
from tests.simulation.etcd_triad.servers import VirtualServer

TRIES = 500


class Mutation(NamedTuple):
    """``apply`` removes the safeguard for a block; ``profile`` has the faults that it is for."""

    profile: str
    apply: Callable[[], AbstractContextManager]


async def _commit_unfenced(self, rows, _last, _fence):
    answer = await self._etcd.transact([self._etcd.put_op(*row) for row in rows.items()])
    self._revision = replica.get_revision(answer)


def _trusts_the_watch(_lineage, changes):
    write_ids = [
        replica.parse_lineage({LAST_WRITE_KEY: each}).last_write
        for each in changes
        if each.key == LAST_WRITE_KEY
    ]
    return bool(write_ids) and all(
        write_id.token and not write_id.is_repair for write_id in write_ids
    )


def _stands_still_in_sleep(server):
    return server.loop.time()


def _renewing(**changes):
    """Return `handle_renewal`, with these changes to a decision that writes."""
    renew = service.handle_renewal

    def changed(*arguments):
        decision = renew(*arguments)
        return replace(decision, **changes) if decision.records else decision

    return changed


def _without(owner, name, replacement):
    return partial(patch.object, owner, name, replacement)


MUTATIONS = {
    "the fencing of writes": Mutation(
        "writes", _without(replica.SeatTableReplica, "_commit", _commit_unfenced)
    ),
    "the check for gaps in a watch": Mutation(
        "watches", _without(replica, "_can_apply_incrementally", _trusts_the_watch)
    ),
    "the record of a longer ttl": Mutation(
        "crowds", _without(service, "handle_renewal", _renewing(records=(), required_write=0))
    ),
    "the wait for that record": Mutation(
        "crowds", _without(service, "handle_renewal", _renewing(required_write=0))
    ),
    "the master's own deadline": Mutation(
        "pauses",
        _without(MasterElector, "is_master", property(lambda self: self.fence is not None)),
    ),
    "a clock that counts sleep": Mutation(
        "pauses", _without(VirtualServer, "elapsed_s", _stands_still_in_sleep)
    ),
    "the wait after a master key went early": Mutation(
        "pauses",
        _without(EtcdSession, "is_takeover_safe", lambda self, _: MASTER_KEY not in self.entries),
    ),
}


def first_catch(name, seed):
    """Return the first history from a seed on that fails without this safeguard, or None."""
    mutation = MUTATIONS[name]
    with mutation.apply():
        outcomes = (play(each, PROFILES[mutation.profile]) for each in range(seed, seed + TRIES))
        return next((outcome for outcome in outcomes if outcome.violations), None)

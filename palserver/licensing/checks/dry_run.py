"""Preview which of the present holders a new license or options file would deny.

The checkout of each holder is replayed against a separate `LicenseService`, which has the new files
and an empty seat table. So the preview needs no copy of the licensing rules.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from typing import NamedTuple

from palserver.licensing.rules.option_rules import rules_of
from palserver.licensing.service import LicenseService
from palserver.licensing.tracking.lingering import is_lingering
from palserver.licensing.tracking.sharing import SUITE_PREFIX, feature_of
from palserver.model.node_config import NodeConfig
from palserver.model.requests import ADDRESS_MEMBER, Checkout
from palserver.model.seats import SeatRecord, Table, Version, grant_of


class Denial(NamedTuple):
    """A checkout that a new license or options file would deny.

    ``reason`` is the type of the refusal, such as ``excluded``, and ``detail`` is its message.
    """

    request: Checkout
    reason: str
    detail: str


class _NoLog:
    """A `WriteLog` that stores nothing, for the preview of a new license or options file."""

    term = 1
    next_version = Version(1, 1)

    def unconfirmed_records(self) -> int:
        return 0


def rehearse(config: NodeConfig, held: Iterable[SeatRecord], wall_s: float) -> dict[str, Denial]:
    """Return the present holders whom ``config`` would deny if they asked again, by checkout id.

    ``held`` has the record of the first seat of each checkout. The checkouts are replayed in the
    order in which they were granted. If ``config`` has 3 seats for 5 holders, the last 2 are
    denied.
    """
    table = Table(config.features, now=0.0)
    log = _NoLog()
    rules = rules_of(config.options, config.lines) if config.options else None
    config = replace(config, wall_epoch_s=wall_s)
    service = LicenseService(config, table, log, failover=0.0, now=0.0, rules=rules)
    denied = {}
    for seat in sorted(held, key=lambda seat: seat.seq):
        grant = grant_of(seat)
        # A component brings the seat of its suite along.
        if feature_of(seat) not in config.features or grant.id.startswith(SUITE_PREFIX):
            continue
        if is_lingering(grant):
            continue
        request = Checkout(
            id=grant.id,
            feature=feature_of(seat),
            version=grant.version,
            count=grant.count,
            holder=grant.holder,
            address=str(grant.client.get(ADDRESS_MEMBER, "")),
            for_s=max(0.0, grant.borrowed_until - wall_s),
        )
        decision = service.serve(request, waited_s=0.0, now=0.0)
        table.apply(decision.records, 0.0)
        log.next_version = Version(1, log.next_version.op + 1)
        if decision.reply.status >= 400:
            body = decision.reply.body
            reason = str(body["type"]).rpartition(":")[2]
            denied[grant.id] = Denial(request, reason, str(body["detail"]))
    return denied

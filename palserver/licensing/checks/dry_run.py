"""Preview which of the present holders a new license or options file would deny.

The checkout of each holder is replayed against a separate `LicenseService`, which has the new files
and an empty seat table. So the preview needs no copy of the licensing rules.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from typing import NamedTuple

from palserver.licensing.rules.option_rules import build_option_rules
from palserver.licensing.service import LicenseService
from palserver.licensing.tracking.lingering import is_lingering
from palserver.licensing.tracking.sharing import SUITE_PREFIX, get_feature
from palserver.model.node_config import NodeConfig
from palserver.model.requests import ADDRESS_KEY, Checkout
from palserver.model.seats import RecordVersion, SeatRecord, SeatTable, require_grant


class PredictedDenial(NamedTuple):
    """A checkout that a new license or options file would deny.

    ``reason`` is the type of the refusal, such as ``excluded``, and ``detail`` is its message.
    """

    request: Checkout
    reason: str
    detail: str


class _NullWriteLog:
    """A `WriteLog` that stores nothing, for the preview of a new license or options file."""

    term = 1
    next_version = RecordVersion(1, 1)

    def count_pending_records(self) -> int:
        return 0


def preview_denials(
    config: NodeConfig, held: Iterable[SeatRecord], wall_s: float
) -> dict[str, PredictedDenial]:
    """Return the present holders whom ``config`` would deny if they asked again, by checkout id.

    ``held`` has the record of the first seat of each checkout. The checkouts are replayed in the
    order in which they were granted. If ``config`` has 3 seats for 5 holders, the last 2 are
    denied.
    """
    table = SeatTable(config.features, now=0.0)
    log = _NullWriteLog()
    rules = build_option_rules(config.options, config.lines) if config.options else None
    config = replace(config, wall_epoch_s=wall_s)
    service = LicenseService(config, table, log, failover_s=0.0, now=0.0, rules=rules)
    denied = {}
    for seat in sorted(held, key=lambda seat: seat.seq):
        grant = require_grant(seat)
        # A component brings the seat of its suite along.
        if get_feature(seat) not in config.features or grant.id.startswith(SUITE_PREFIX):
            continue
        if is_lingering(grant):
            continue
        request = Checkout(
            id=grant.id,
            feature=get_feature(seat),
            version=grant.version,
            count=grant.count,
            holder=grant.holder,
            address=str(grant.holder_with_metadata.get(ADDRESS_KEY, "")),
            for_s=max(0.0, grant.borrowed_until - wall_s),
        )
        decision = service.handle_request(request, waited_s=0.0, now=0.0)
        table.apply(decision.records, 0.0)
        log.next_version = RecordVersion(1, log.next_version.op + 1)
        if decision.response.status >= 400:
            body = decision.response.body
            reason = str(body["type"]).rpartition(":")[2]
            denied[grant.id] = PredictedDenial(request, reason, str(body["detail"]))
    return denied

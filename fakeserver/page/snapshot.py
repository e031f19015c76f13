"""The current state of a fake triad's nodes, links and pools, as JSON."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from itertools import combinations
from typing import Any

from fakeserver.fake_node import FakeNode, find_newest_master
from fakeserver.faults.behavior import build_peer_filter
from fakeserver.faults.catalog import to_json
from fakeserver.runtime.clock import wall_s
from fakeserver.triad import FakeTriad
from palserver.licensing.handlers.usage_report import POSITIONS_PER_FEATURE
from palserver.model.roles import Role

STATUS_TIMEOUT_S = 0.25  # Short, because a node that freezes mid-request delays the whole poll.

HOLDERS_PER_PAGE = 50  # Fits on one screen.
POOL_FIELDS = ("feature", "total", "in_use", "reserved", "queued")


def describe_node(
    node: FakeNode, status: Mapping[str, Any] | None, *, requested_at_s: float
) -> dict[str, Any]:
    """Describe a node as JSON for the dashboard and the control API.

    ``status`` is its response to ``GET /v1/status``, or None if it did not respond.
    ``requested_at_s`` is the Unix time of that request, used to estimate clock skew.
    """
    status = status or {}
    return {
        "role": node.role,
        "endpoint": node.endpoint,
        "state": status.get("state") or ("frozen" if node.is_running else "down"),
        "term": status.get("term"),
        "pid": node.pid,
        "clock_ahead_s": _clock_ahead_s(status, requested_at_s),
        "faults": [to_json(fault) for fault in node.faults],
        # If the process crashed, the last line of its output gives the reason.
        "last_words": "" if node.is_running else node.last_words.rpartition("\n")[2],
    }


def read_cluster_state(triad: FakeTriad) -> tuple[dict[str, Any], FakeNode | None]:
    """Poll every node, and return the dashboard's view of the cluster and the current master."""
    requested_at_s = wall_s()
    # Start all status requests before waiting for any. They bypass injected faults.
    requests = [
        (node, node.looking_inside("/v1/status", timeout=STATUS_TIMEOUT_S)) for node in triad.nodes
    ]
    statuses = {node: wait_for_response() for node, wait_for_response in requests}
    master = find_newest_master(statuses)
    state = {
        "servername": triad.servername,
        "master": None if master is None else master.role,
        "nodes": [
            describe_node(node, status, requested_at_s=requested_at_s)
            for node, status in statuses.items()
        ],
        "links": [
            {"ends": [a.role, b.role], "state": _link_state(a, b)}
            for a, b in combinations(triad.nodes, 2)
        ],
    }
    return state, master


def read_pools(master: FakeNode) -> list[dict[str, Any]] | None:
    """Return each pool's seat counts, or None if the master does not report them."""
    usage = master.inside("/v1/usage") or {}
    if "features" not in usage:
        return None
    return [{name: pool.get(name, 0) for name in POOL_FIELDS} for pool in usage["features"]]


def _clock_ahead_s(status: Mapping[str, Any], requested_at_s: float) -> float | None:
    """Estimate how many seconds the node's clock is ahead, to one decimal place."""
    if "server_time" not in status:
        return None
    clock_s = datetime.fromisoformat(status["server_time"]).timestamp()
    # Any time between the request and now counts as no skew. Adding 0.0 turns -0.0 into 0.0.
    return round(max(clock_s - wall_s(), 0.0) or min(clock_s - requested_at_s, 0.0), 1) + 0.0


def _link_state(a: FakeNode, b: FakeNode) -> str:
    """Label the network link between two nodes, based on their processes and injected faults."""
    if any(node.is_frozen or not node.is_running for node in (a, b)):
        return "down"
    filter_a = build_peer_filter([fault.behavior() for fault in a.faults])
    filter_b = build_peer_filter([fault.behavior() for fault in b.faults])
    drops_a_to_b = Role(b.role) in filter_a.lost_to or Role(a.role) in filter_b.lost_from
    drops_b_to_a = Role(a.role) in filter_b.lost_to or Role(b.role) in filter_a.lost_from
    if drops_a_to_b and drops_b_to_a:
        return "cut"
    if drops_a_to_b:
        return f"cut from {a.role}"
    if drops_b_to_a:
        return f"cut from {b.role}"
    return "slow" if filter_a.delay or filter_b.delay else "connected"


def read_holders_page(triad: FakeTriad, feature: str, after: str) -> dict[str, Any]:
    """Return one dashboard page of a feature's seat holders, and the front of its wait queue.

    ``after`` is the previous page's ``next`` cursor, or empty for the first page. The master's
    usage report has larger pages, so a cursor is ``POSITION.OFFSET``: the position of a report
    page, and an offset within it. Requires a running master.
    """
    if feature not in triad.features:
        raise ValueError(f"There is no feature {feature!r:.60}.")
    # Each feature has a fixed range of positions in the report, with its queue at the end.
    range_start = POSITIONS_PER_FEATURE * list(triad.features).index(feature)
    range_end = range_start + POSITIONS_PER_FEATURE
    position, _, offset_text = (after or f"{range_start}.0").partition(".")
    report_page = triad.usage_page(int(position))
    pool = _find_pool(report_page, feature)
    entries = [*pool["holders"], *pool["lingering"]]  # Lingering: checked in but still reserved.
    offset = int(offset_text)
    next_cursor = None
    if offset + HOLDERS_PER_PAGE < len(entries):  # There is more on this report page.
        next_cursor = f"{position}.{offset + HOLDERS_PER_PAGE}"
    elif report_page.get("next", range_end) < range_end:  # The feature continues on the next one.
        next_cursor = f"{report_page['next']}.0"
    queue = _find_pool(triad.usage_page(range_end - 1), feature)["queue"] if pool["queued"] else []
    return {
        "feature": feature,
        "holders": entries[offset : offset + HOLDERS_PER_PAGE],
        "next": next_cursor,
        "queue": queue[:HOLDERS_PER_PAGE],
    }


def _find_pool(usage: Mapping[str, Any], feature: str) -> dict[str, Any]:
    empty_pool = {"feature": feature, "queued": 0, "holders": [], "lingering": [], "queue": []}
    return next((pool for pool in usage["features"] if pool["feature"] == feature), empty_pool)

"""What a triad looks like now: nodes, links and pools, as JSON."""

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

LOOK_LIMIT_S = 0.25  # a node may be frozen after it was asked, and the others wait for it

HOLDERS_PER_PAGE = 50  # few enough to read on one screen
POOL_MEMBERS = ("feature", "total", "in_use", "reserved", "queued")


def describe_node(
    node: FakeNode, status: Mapping[str, Any] | None, *, requested_at_s: float
) -> dict[str, Any]:
    """Return the state of a node.

    Args:
        node: the node.
        status: its own answer to ``GET /v1/status``, if there was one.
        asked_s: the wall clock before it was asked.
    """
    status = status or {}
    return {
        "role": node.role,
        "endpoint": node.endpoint,
        "state": status.get("state") or ("frozen" if node.is_running else "down"),
        "term": status.get("term"),
        "pid": node.pid,
        "clock_ahead_s": _clock_ahead_s(status, requested_at_s),
        "faults": [to_json(each) for each in node.faults],
        # Why it ended by itself. The reason is in the last line.
        "last_words": "" if node.is_running else node.last_words.rpartition("\n")[2],
    }


def read_cluster_state(triad: FakeTriad) -> tuple[dict[str, Any], FakeNode | None]:
    """Return the state of all nodes and links, and the node that serves."""
    asked_s = wall_s()
    requests = [
        (node, node.looking_inside("/v1/status", timeout=LOOK_LIMIT_S)) for node in triad.nodes
    ]
    statuses = {node: find() for node, find in requests}
    master = find_newest_master(statuses)
    state = {
        "servername": triad.servername,
        "master": None if master is None else master.role,
        "nodes": [
            describe_node(node, status, requested_at_s=asked_s) for node, status in statuses.items()
        ],
        "links": [
            {"ends": [a.role, b.role], "state": _link_state(a, b)}
            for a, b in combinations(triad.nodes, 2)
        ],
    }
    return state, master


def read_pools(master: FakeNode) -> list[dict[str, Any]] | None:
    """Return how many seats of each pool are in use, without their holders. None if unknown."""
    usage = master.inside("/v1/usage") or {}
    if "features" not in usage:
        return None
    return [{name: pool.get(name, 0) for name in POOL_MEMBERS} for pool in usage["features"]]


def _clock_ahead_s(status: Mapping[str, Any], asked_s: float) -> float | None:
    """Return by how much the node's clock is ahead, in tenths of a second."""
    if "server_time" not in status:
        return None
    clock_s = datetime.fromisoformat(status["server_time"]).timestamp()
    # The node read its clock at some time since it was asked.
    return round(max(clock_s - wall_s(), 0.0) or min(clock_s - asked_s, 0.0), 1) + 0.0


def _link_state(a: FakeNode, b: FakeNode) -> str:
    """Return whether messages pass between two nodes, as far as processes and faults decide it."""
    if any(node.is_frozen or not node.is_running for node in (a, b)):
        return "down"
    of_a, of_b = (build_peer_filter([fault.behavior() for fault in node.faults]) for node in (a, b))
    lost = (
        Role(b.role) in of_a.lost_to or Role(a.role) in of_b.lost_from,
        Role(a.role) in of_b.lost_to or Role(b.role) in of_a.lost_from,
    )
    if any(lost):
        return "cut" if all(lost) else f"cut from {(a if lost[0] else b).role}"
    return "slow" if of_a.delay or of_b.delay else "connected"


def read_holders_page(triad: FakeTriad, feature: str, after: str) -> dict[str, Any]:
    """Return some of the holders of a feature, and the first ones in its queue.

    Args:
        triad: the triad; a node must serve.
        feature: a feature of the license.
        after: where to continue, as ``next`` of the last reply; empty for the first ones.
    """
    if feature not in triad.features:
        raise ValueError(f"There is no feature {feature!r:.60}.")
    begin = POSITIONS_PER_FEATURE * list(triad.features).index(feature)
    end = begin + POSITIONS_PER_FEATURE
    position, _, skipped = (after or f"{begin}.0").partition(".")
    usage = triad.usage_page(int(position))
    pool = _pool(usage, feature)
    entries, first = [*pool["holders"], *pool["lingering"]], int(skipped)
    following = None
    if first + HOLDERS_PER_PAGE < len(entries):
        following = f"{position}.{first + HOLDERS_PER_PAGE}"
    elif usage.get("next", end) < end:
        following = f"{usage['next']}.0"
    # The queue comes after the last seat.
    queue = _pool(triad.usage_page(end - 1), feature)["queue"] if pool["queued"] else []
    return {
        "feature": feature,
        "holders": entries[first : first + HOLDERS_PER_PAGE],
        "next": following,
        "queue": queue[:HOLDERS_PER_PAGE],
    }


def _pool(usage: Mapping[str, Any], feature: str) -> dict[str, Any]:
    nothing = {"feature": feature, "queued": 0, "holders": [], "lingering": [], "queue": []}
    return next((pool for pool in usage["features"] if pool["feature"] == feature), nothing)

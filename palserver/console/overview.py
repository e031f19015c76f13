"""The console's home page: servers, warnings, seat usage and licenses."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from starlette.responses import Response

from palserver.config.message_context import replace_flags_with_ini_keys
from palserver.console.holders import CheckoutListCache, FeatureCheckouts
from palserver.console.page_request import PageRequest
from palserver.licensing.rules.option_rules import build_option_rules
from palserver.model.alerts import ServerHealth
from palserver.model.license_lines import (
    PoolLine,
    all_spans,
    format_expiry_date,
    has_overlapping_orders,
    largest_order_size,
    summarize_pool,
)
from palserver.model.problems import format_utc
from palserver.model.requests import Usage
from palserver.model.roles import Role
from palserver.node.node import ServerNode

MAX_TILES = 200
"""The number of small feature tiles that fit on a desktop screen."""

MAX_LARGE_TILES = 60
"""With more features than this, the tiles are small, and the fullest come first."""

MAX_FEATURE_TABLES = 100
ROWS_PER_PAGE = 100
"""Divided among the features on the page, although each gets at least `MIN_ROWS_PER_FEATURE`."""

MIN_ROWS_PER_FEATURE = 5
MAX_LICENSE_ROWS = 200

FAULT_STATES = ("unlicensed", "certificate_expired", "read_only")
"""Health states in which a server cannot grant seats."""

MAX_SEARCH_TERMS = 5
"""Each term costs one pass over all checkouts."""


def _can_view_usage(request: PageRequest) -> bool:
    """Return whether the visitor is logged in or would be allowed to read ``/v1/usage``."""
    is_authorized = request.node.guard.is_authorized(Usage(), request.http.headers.raw)
    # The master serves that endpoint, so local access keys only count if they match the master's.
    return bool(request.session_token) or (
        is_authorized and not request.node.store.view().has_access_key_mismatch
    )


class OverviewPage:
    """The home page. Anonymous visitors see only what ``/v1/status`` and ``/v1/usage`` allow."""

    def __init__(self, node: ServerNode) -> None:
        self._node = node
        self._checkouts = CheckoutListCache(node)

    async def show(self, request: PageRequest) -> Response:
        """Render the page.

        Its fields are the search ``q``, one ``feature``, ``sort`` and ``skip`` for the holders, and
        ``all`` for a summary without a limit.
        """
        node, may_see = self._node, _can_view_usage(request)
        is_served = node.state() in {"master", "standby", "starting"}
        features, licenses = [], []
        if may_see and is_served:
            features = list(_search_features(request, await self._checkouts.read()))
        if request.session_token or (may_see and is_served):
            licenses = _build_license_rows(node, is_admin=bool(request.session_token))
        if len(features) > MAX_LARGE_TILES:
            features.sort(key=_demand_sort_key, reverse=True)
        tiles = features if request.field("all") else features[:MAX_TILES]
        detailed = [each for each in features if each["found"] or each["reserved"]]
        shown = features if len(features) == 1 else detailed[:MAX_FEATURE_TABLES]
        conditions = node.health_by_server()
        servers = list(_describe_servers(node, conditions))
        warnings = _group_warnings(servers)
        cause = replace_flags_with_ini_keys(
            node.suspension_reason or node.store.view().cause, node.settings
        )
        return request.render(
            "overview",
            health=_get_cluster_health(node, servers),
            cause="" if any(cause in text for text in warnings) else cause,
            servers=servers,
            warnings=warnings,
            may_see=may_see,
            is_served=is_served,
            features=shown,
            more_features=len(detailed[MAX_FEATURE_TABLES:]),
            tiles=tiles if len(features) > 1 else [],
            has_small_tiles=len(features) > MAX_LARGE_TILES,
            feature_count=len(features),
            full_count=sum(each["in_use"] >= each["total"] > 0 for each in features),
            rows=max(
                MIN_ROWS_PER_FEATURE, ROWS_PER_PAGE // max(1, sum(bool(f["found"]) for f in shown))
            ),
            skip=request.int_field("skip"),
            licenses=licenses[:MAX_LICENSE_ROWS],
            more_licenses=len(licenses) - MAX_LICENSE_ROWS,
        )


def _demand_sort_key(feature: Mapping[str, Any]) -> tuple[bool, float]:
    return bool(feature["queued"]), feature["in_use"] / max(feature["total"], 1)


def _get_cluster_health(node: ServerNode, servers: Sequence[Mapping[str, Any]]) -> str:
    """Return the master's health state, or this server's if there is no master."""
    master = next((server for server in servers if server["state"] == "master"), None)
    if master:
        return str(master["fault"] or "master")
    return "waiting" if _is_blocked_by_split_brain(node) else node.health()


def _is_blocked_by_split_brain(node: ServerNode) -> bool:
    """Return whether this server is suspended because another one serves the same seats."""
    return bool(
        node.suspension_reason or (node.state() == "electing" and node.store.view().yields_to)
    )


def _group_warnings(servers: Sequence[Mapping[str, Any]]) -> dict[str, str]:
    """Map each distinct warning to the servers reporting it, or to "" if they all do."""
    names_by_text = defaultdict(list)
    for server in servers:
        for text in dict.fromkeys(server["warnings"]):
            names_by_text[text].append(server["name"])
    return {
        text: " and ".join(names) if len(names) < len(servers) else ""
        for text, names in names_by_text.items()
    }


def _describe_servers(
    node: ServerNode, conditions: Mapping[str, ServerHealth]
) -> Iterator[dict[str, Any]]:
    view, is_triad = node.store.view(), len(node.config.triad) > 1
    for role, name in zip(Role, node.config.triad, strict=False):
        if is_own := role is node.files.role:
            state = "waiting" if _is_blocked_by_split_brain(node) else node.state()
        elif role in view.reachable_peers:
            state = "master" if role is view.master else "standby"
        else:
            state = "absent"
        port, _, host = name.partition("@")
        health, warnings = conditions.get(node.name if is_own else name, ("", ()))
        if state == "standby" and health == "starting":
            state = health
        yield {
            "name": node.name if is_own else name,
            "role": role.value if is_triad else "single server",
            "state": state,
            "fault": health if health in FAULT_STATES else "",
            "warnings": warnings,
            "is_own": is_own,
            "url": f"{'https' if node.files.tls else 'http'}://{host}:{port}/" if port else "",
        }


def _search_features(
    request: PageRequest, holdings: Mapping[str, FeatureCheckouts]
) -> Iterator[dict[str, Any]]:
    """Yield the features that match the search, each with what was ``found`` in it."""
    node, only, nobody = request.node, request.field("feature"), FeatureCheckouts()
    pools = {pool["feature"]: pool for pool in node.pool_usage()} or _summarize_licensed_pools(node)
    words = request.field("q").casefold().split()[:MAX_SEARCH_TERMS]
    for name in {**pools, **holdings}:
        if only in {"", name}:
            every = holdings.get(name, nobody)
            others = [word for word in words if word not in name.casefold()]
            found = every.search(
                others, request.field("sort"), is_admin=bool(request.session_token)
            )
            if found or only or not others:
                pool = pools.get(name, {})
                yield {
                    "name": name,
                    "found": found,
                    "total": pool.get("total", 0),
                    "reserved": pool.get("reserved", 0),
                    "in_use": node.seats_in_use(name),
                    "borrowed": every.counts["borrowed"],
                    "queued": every.counts["queued"],
                }


def _summarize_licensed_pools(node: ServerNode) -> dict[str, dict[str, Any]]:
    """Return the totals by this server's files. Only a master counts reservations."""
    config, pools = node.config, {}
    has_overdraft = any(line.is_overdraft for lines in config.lines.values() for line in lines)
    rules = (
        build_option_rules(config.options, config.lines)
        if config.options and has_overdraft
        else None
    )
    for name, lines in config.lines.items():
        pools[name] = summarize_pool(
            lines, node.license_time_s(), rules.max_overdraft(name) if rules else None
        )
    return pools


def _build_license_rows(node: ServerNode, *, is_admin: bool) -> list[dict[str, Any]]:
    """Return each line, or without login the sum of each feature; what ends first comes first.

    Rival orders have no sum, so their lines are always shown.
    """
    wall_s, rows = node.license_time_s(), []
    for name, lines in node.files.lines.items():
        if is_admin or has_overlapping_orders(lines):
            for line in lines:
                row = _build_license_row(name, line, wall_s, node.settings.warning_period_s)
                shared = (
                    largest_order_size(all_spans(lines), line.overlap_group)
                    if line.overlap_group
                    else 0
                )
                rows.append(row | {"shared": shared, "source": line.source if is_admin else ""})
        else:
            valid = [line for line in lines if line.is_valid_at(wall_s)]
            row = _build_license_row(
                name,
                max(valid or lines, key=lambda line: line.until_s),
                wall_s,
                node.settings.warning_period_s,
            )
            rows.append(row | summarize_pool(lines, wall_s) | {"source": "", "starts": ""})
    return sorted(rows, key=lambda row: row["left_s"])


def _build_license_row(
    feature: str, line: PoolLine, now_s: float, warning_period_s: float
) -> dict[str, Any]:
    """Describe one line of a license file for display in the console's license table."""
    return {
        "feature": feature,
        "version": line.version,
        "total": line.seats,
        "overdraft": line.seats * line.is_overdraft,
        "shared": 0,
        "starts": format_utc(line.from_s)[:10] if line.from_s > now_s else "",
        "expires": format_expiry_date(line.until_s),
        "left_s": line.until_s - now_s,
        "ends_soon": line.until_s <= now_s + warning_period_s,
        "source": line.source,
    }

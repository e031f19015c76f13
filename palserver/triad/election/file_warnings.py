"""Tell the administrator how the running servers' files differ. All servers use the same words."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from itertools import islice

from palserver.model.digests import CONFIG_PARTS
from palserver.model.entitlements import describe_starts
from palserver.model.matched_text import FILES_DIFFER, MISSED_UPDATE
from palserver.model.roles import Role
from palserver.triad.election.file_versions import PART_NAMES, find_missed_parts
from palserver.triad.election.roster import ClusterState, PublishedServerInfo

MAX_DIFFERENCES_SHOWN = 3
"""Clients truncate a warning to 500 characters."""


def file_warnings(cluster: ClusterState) -> Iterator[str]:
    """Yield a warning for each outdated server, and for each other difference."""
    servers = []
    for _, info in sorted(cluster.running_servers.items()):
        if not {*info.servers}.isdisjoint(cluster.local.servers):
            servers.append(info)
        elif not (cluster.has_foreign_table or cluster.is_excluded_by_license):
            yield f"{info.name} belongs to another triad and needs its own --etcd-prefix."
    for info in servers:
        if parts := find_missed_parts(cluster, info):
            yield _describe_missed_update(cluster, info, parts)
    yield from _difference_warnings(cluster, servers)
    odd = max(servers, key=lambda info: sum(map(info.has_signing_mismatch, servers)))
    if any(map(odd.has_signing_mismatch, servers)):
        yield (
            f"Checkouts cannot be relayed to or from {odd.name}, because its license lines differ"
            f" in order or text. {cluster.restore_advice}Give all three servers the same license"
            " files, with the same names and in the same order, and run `palserver reread`."
        )


def _describe_missed_update(
    cluster: ClusterState, info: PublishedServerInfo, parts: Collection[str]
) -> str:
    """Say what an outdated server lacks, what that means, and which server to copy from."""
    histories = cluster.versions.histories
    others = sorted(cluster.versioned_servers, key=lambda other: other.server)
    others = [other for other in others if {*parts}.isdisjoint(find_missed_parts(cluster, other))]
    # A copy that is not outdated may still have an edit of its own.
    current = [it for it in others if all(it.versions[p] in histories[p].current for p in parts)]
    sources = current or others
    effect = ""
    if info.server == cluster.master:
        effect = ". Its version is in force while it is master"
    elif cluster.get_role(info.server) is not Role.TERTIARY:
        effect = ". A failover to it would put its version in force"
    if sources and "licenses" in parts:
        source = sources[0]
        starts = describe_starts(source.name, source.entitlements, info.name, info.entitlements)
        effect += "".join(f"; {phrase}" for phrase in islice(starts, 1))
    files = " and ".join(PART_NAMES[part] for part in parts)
    names = " or ".join(source.name for source in sources) or "the other servers"
    return (
        f"{info.name} {MISSED_UPDATE} of the {files}, or has undone one{effect}."
        f" {cluster.restore_advice}Copy the current version from {names}, and run `palserver"
        " reread`. To keep its version instead, give all three servers the same files."
    )


def _difference_warnings(
    cluster: ClusterState, servers: Sequence[PublishedServerInfo]
) -> Iterator[str]:
    """Yield a warning for each server that differs from the usual files, apart from updates."""
    missed = {info.server: find_missed_parts(cluster, info) for info in servers}

    def compare(first: PublishedServerInfo, second: PublishedServerInfo) -> list[str]:
        explained = missed[first.server] + missed[second.server]
        return [part for part in first.compare_all(second) if part not in explained]

    def rank(info: PublishedServerInfo) -> tuple[bool, int]:
        return bool(missed[info.server]), sum(len(compare(info, other)) for other in servers)

    usual, *others = sorted(servers, key=rank)
    for other in others:
        parts = compare(usual, other)
        alike = [info.name for info in servers if {*parts}.isdisjoint(usual.compare_all(info))]
        if differences := _describe_differences(usual, other, parts, " and ".join(alike)):
            yield (
                f"{FILES_DIFFER}: {differences}. {cluster.restore_advice}"
                "Copy the same files to all three servers, and run `palserver reread`."
            )
        if "keys" in parts:
            yield (
                f"The access keys differ on {other.name}. {cluster.restore_advice}Start all three"
                " servers with --access-keys, copy the same file to each, and run"
                " `palserver reread`."
            )


def _describe_differences(
    usual: PublishedServerInfo, other: PublishedServerInfo, parts: Collection[str], names: str
) -> str:
    """Say how a server differs from those in ``names``, and which lacks a future license."""
    parts = [part for part in parts if part in CONFIG_PARTS]
    phrases: list[str] = []
    if "licenses" in parts:
        phrases += describe_starts(usual.name, usual.entitlements, other.name, other.entitlements)
        if phrases and usual.entitlements["today"] == other.entitlements["today"]:
            parts.remove("licenses")
    if parts:
        differences = " and ".join(CONFIG_PARTS[part] for part in parts)
        phrases.insert(0, f"{other.name} has {differences} than {names}")
    return "; ".join(phrases[:MAX_DIFFERENCES_SHOWN])

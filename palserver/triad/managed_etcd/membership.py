"""Replace a lost member of a running etcd cluster."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any

from palclient.errors import ConfigError, PalError
from palserver import clock
from palserver.triad.etcd.advice import RESTORE_HINT
from palserver.triad.etcd.client import EtcdClient, EtcdError, Json
from palserver.triad.etcd.member_config import EtcdMember
from palserver.triad.managed_etcd.flush_times import sample_flushes

# Changes are retried, because etcd only adds a member once the others have been connected for 5 s.
MEMBER_CHANGE_TIMEOUT_S = 30.0
RETRY_INTERVAL_S = 0.5

REBUILD_ADVICE = (
    "Install the current license on all three servers. If two machines were replaced,"
    " rebuild etcd: stop all three servers, delete the `etcd` subdirectory of each state directory,"
    " and restart them, beginning with the surviving server. No seats are lost."
)


async def replace_lost_member(
    etcd: EtcdClient,
    new_member: EtcdMember,
    licensed_members: Sequence[EtcdMember],
    report: Callable[[str], None],
) -> None:
    """Remove the lost member from etcd's member list, and add ``new_member``.

    The caller must then start the new member. It is safe to call this again after an interruption.
    ``report`` receives progress messages. Raises PalError.
    """
    new_url = new_member.url(for_peers=True)
    surviving_urls = {member.url(for_peers=True) for member in licensed_members} - {new_url}
    deadline = clock.elapsed_s() + MEMBER_CHANGE_TIMEOUT_S
    while True:
        try:
            response = await etcd.call("cluster/member/list", {})
            entry = _find_member_to_replace(response["members"], surviving_urls)
            if entry is None:
                await etcd.call("cluster/member/add", {"peerURLs": [new_url]})
            elif entry["peerURLs"] == [new_url] and not entry.get("name"):  # Added, not started.
                report(f"etcd is waiting for the new member {new_member.name} to start.")
                return
            else:
                await _ensure_member_is_down(etcd, entry)
                await etcd.call("cluster/member/remove", {"ID": entry["ID"]})
                report(f"Removed the member {entry['peerURLs'][0]}.")
        except EtcdError as error:
            if clock.elapsed_s() > deadline:
                raise PalError(
                    f"Cannot change the etcd membership: {error}.",
                    advice="Check that etcd is running and reachable on both other machines."
                    f" {RESTORE_HINT}",
                ) from error
            await asyncio.sleep(RETRY_INTERVAL_S)


async def ensure_member_is_silent(
    entry: Json, peers: Sequence[EtcdMember], tls: ssl.SSLContext
) -> None:
    """Raise ConfigError if a peer still receives messages from the member in this machine's place.

    A copy of a machine cannot ask that member, because their host name resolves to the copy itself.
    Unreadable metrics count as silence, or no machine could rejoin without them.
    """
    all_samples = await asyncio.gather(*(sample_flushes(peer, tls) for peer in peers))
    if None in all_samples:
        # Only the leader hears a follower. If it has just failed, its successor does by now.
        all_samples += await asyncio.gather(*(sample_flushes(peer, tls) for peer in peers))
    if any(f"{int(entry['ID']):x}" in samples.sender_ids for samples in all_samples if samples):
        raise ConfigError(
            "Another machine with the same host name is still running that member.",
            advice="If this machine is a copy, such as a restored backup, stop its server or"
            " disconnect it from the triad. If it replaces that machine, stop the server there.",
        )


def explain_orphaned_member(
    member: EtcdMember, member_list: Any, licensed_members: Sequence[EtcdMember]
) -> str:
    """Return a warning if both of an etcd member's peers have been replaced, otherwise "".

    Such a member has no quorum, so it can never admit the new machines. ``member_list`` is the
    unvalidated JSON that it reported.
    """
    licensed_urls = {licensed.url(for_peers=True) for licensed in licensed_members}
    with suppress(LookupError, TypeError):
        replaced_count = sum(licensed_urls.isdisjoint(entry["peerURLs"]) for entry in member_list)
        if replaced_count >= 2:
            return (
                f"The etcd member on {member.host} cannot reach a quorum, because its two peers are"
                f" no longer in the license. {REBUILD_ADVICE}"
            )
    return ""


def _find_member_to_replace(member_list: Sequence[Json], surviving_urls: set[str]) -> Json | None:
    """Return the entry in etcd's member list that is not one of the two survivors, if any.

    Raises ConfigError if a survivor is missing, or the list has more than three entries.
    """
    candidates = [entry for entry in member_list if surviving_urls.isdisjoint(entry["peerURLs"])]
    survivor_count = len(member_list) - len(candidates)
    if survivor_count != len(surviving_urls) or len(candidates) > 1:
        urls = ", ".join(url for entry in member_list for url in entry["peerURLs"])
        raise ConfigError(
            f"The etcd members do not match the license: {urls}.",
            advice="Replace one machine at a time. If the cluster was not set up with"
            " `palserver etcd-config`, use `etcdctl member` instead.",
        )
    return candidates[0] if candidates else None


async def _ensure_member_is_down(etcd: EtcdClient, member: Json) -> None:
    """Raise ConfigError if a member that is about to be removed responds, even with an error."""
    for url in member.get("clientURLs", ()):
        response = await etcd.call_member(url, "maintenance/status", {}, etcd.timeout_s)
        if not isinstance(response, EtcdError) or response.code:
            raise ConfigError(
                f"Cannot remove the etcd member {url}, because it is still running.",
                advice="Stop it, and try again.",
            )

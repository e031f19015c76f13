"""Give a new machine the place of a lost member in a running etcd cluster."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any

from palclient.errors import ConfigError, PalError
from palserver import clock
from palserver.triad.etcd.client import EtcdClient, EtcdError, Json
from palserver.triad.etcd.health import REBUILD_MANAGED_ADVICE
from palserver.triad.etcd.member_config import EtcdMember

MEMBER_CHANGE_TIMEOUT_S = 30.0
"""How long a change of etcd's members is retried.

etcd takes a new member only when the other members have been connected for 5 s.
"""

RETRY_INTERVAL_S = 0.5


async def replace_lost_member(
    etcd: EtcdClient, own: EtcdMember, members: Sequence[EtcdMember], report: Callable[[str], None]
) -> None:
    """When a machine is replaced, put its new etcd member ``own`` in place of the lost member.

    ``members`` are the three etcd members that the license names. This only changes etcd's list of
    members; the caller must then start ``own``. It is safe to run again after an interruption.
    ``say`` is called with a message for each step. Raises PalError.
    """
    own_url = own.url(for_peers=True)
    staying = {each.url(for_peers=True) for each in members} - {own_url}
    deadline = clock.elapsed_s() + MEMBER_CHANGE_TIMEOUT_S
    while True:
        try:
            third = _find_member_to_replace(
                (await etcd.call("cluster/member/list", {}))["members"], staying
            )
            if third is None:
                await etcd.call("cluster/member/add", {"peerURLs": [own_url]})
            elif third["peerURLs"] == [own_url] and not third.get("name"):
                report(f"etcd waits for the new member {own.name}.")
                return
            else:
                await _ensure_member_is_down(etcd, third)
                await etcd.call("cluster/member/remove", {"ID": third["ID"]})
                report(f"Removed the member {third['peerURLs'][0]}.")
        except EtcdError as error:
            if clock.elapsed_s() > deadline:
                raise PalError(
                    f"The members of etcd cannot be changed: {error}.",
                    advice="etcd must run on both other machines. If they are lost too, set up"
                    " a new etcd on all three, without --join.",
                ) from error
            await asyncio.sleep(RETRY_INTERVAL_S)


def explain_orphaned_member(member: EtcdMember, listed: Any, members: Sequence[EtcdMember]) -> str:
    """Return a warning if the two other machines in ``member``'s etcd cluster were both replaced.

    Such a member is alone, so it has no quorum and cannot admit the new machines. The warning tells
    the administrator how to set up etcd anew. Without this fault, the result is empty.

    ``listed`` is the list of etcd members that ``member`` has reported. ``members`` are the etcd
    members that the present license names.
    """
    named = {each.url(for_peers=True) for each in members}
    with suppress(LookupError, TypeError):
        if sum(named.isdisjoint(each["peerURLs"]) for each in listed) >= 2:
            return (
                f"The etcd member of {member.host} belongs to a cluster with two machines that the"
                f" license does not name, and cannot vote with the new ones. {REBUILD_MANAGED_ADVICE}"
            )
    return ""


def _find_member_to_replace(listed: Sequence[Json], staying: set[str]) -> Json | None:
    """Return the entry in etcd's list of members (``listed``) for the machine being replaced.

    ``staying`` has the URLs of the two etcd members that are not replaced. The result is the
    remaining entry, or None if there is none. Raises ConfigError if ``listed`` lacks one of the two
    staying members, or has more than three entries.
    """
    rest = [each for each in listed if staying.isdisjoint(each["peerURLs"])]
    if len(listed) - len(rest) != len(staying) or len(rest) > 1:
        found = ", ".join(url for each in listed for url in each["peerURLs"])
        raise ConfigError(
            f"The members of this etcd are not those of the license: {found}.",
            advice="Replace one machine at a time. In a cluster that `palserver etcd-config` has"
            " not set up, use `etcdctl member`.",
        )
    return rest[0] if rest else None


async def _ensure_member_is_down(etcd: EtcdClient, member: Json) -> None:
    """Make sure that an etcd ``member`` is down, before it is removed from the cluster.

    Raises ConfigError if the member answers a request, even with an error message.
    """
    for url in member.get("clientURLs", ()):
        answer = await etcd.call_member(url, "maintenance/status", {}, etcd.timeout_s)
        if not isinstance(answer, EtcdError) or answer.code:
            raise ConfigError(
                f"The etcd member {url}, which would be removed, still runs.",
                advice="Stop it, and repeat this command.",
            )

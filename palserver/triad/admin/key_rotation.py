"""Apply a license whose SERVER lines have different public keys.

When etcd's TLS certificates are derived from these keys, each member rejects machines that its
license does not list. If one machine is down and a new license mistakenly drops another's key, the
remaining two cannot form a quorum. Removing a running server's key therefore requires ``--force``.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress

from palserver import clock
from palserver.config.changes.comparison import ChangeImpact
from palserver.config.files.loader import LoadedConfigFiles
from palserver.triad.admin.command_channel import FORWARD_TIMEOUT_S
from palserver.triad.configuration import find_etcd_members
from palserver.triad.etcd.client import EtcdError
from palserver.triad.etcd.member_config import EtcdMember
from palserver.triad.etcd.tls_probe import HandshakeResult, probe_tls
from palserver.triad.managed_etcd.supervisor import POLL_INTERVAL_S, EtcdSupervisor
from palserver.triad.node import TriadNode
from palserver.triad.replication.lineage import LAST_WRITE_KEY

IDLE_BEFORE_RESTART_S = 1.0
"""How long to wait after the last admin command before restarting etcd."""

LIVENESS_TIMEOUT_S = 15.0
"""How long a reread waits to determine whether an unresponsive server is down.

Must be less than `FORWARD_TIMEOUT_S`, since a peer may be waiting for the result.
"""

RESTART_TIMEOUT_S = 20.0
"""How long a reread waits for the triad to resume serving after etcd restarts."""


async def compare_server_keys(node: TriadNode, files: LoadedConfigFiles) -> ChangeImpact:
    """Report the server keys that a new license adds or removes, and any lockout as a problem."""
    current = node.files
    if not (current.etcd_keys and files.etcd_keys):
        return ChangeImpact([], [], [])
    _, old = find_etcd_members(current.settings, current)
    _, new = find_etcd_members(current.settings, files)
    added = [member for member in new if member.public_key not in current.etcd_keys]
    removed = [member for member in old if member.public_key not in files.etcd_keys]
    changes = [
        f"etcd no longer accepts the key for {member.host}: {member.public_key}."
        for member in removed
    ]
    changes += [
        f"etcd accepts a new key for {member.host}: {member.public_key}." for member in added
    ]
    running = await asyncio.gather(
        *(_is_server_running(node, member, old.index(member)) for member in removed)
    )
    lockouts = [
        f"{member.host} is running and would be locked out of etcd, because the new license is"
        f" missing its key {member.public_key}. Check that the license is for the right machines."
        f" To replace {member.host}, stop it first."
        for member, is_running in zip(removed, running, strict=True)
        if is_running
    ]
    return ChangeImpact(changes, lockouts, warnings=[])


async def _is_server_running(node: TriadNode, member: EtcdMember, line_index: int) -> bool:
    """Whether a server is still running, so that removing its public key would lock it out.

    Attempts a TLS handshake with its etcd ``member``. If that presents a different key, the machine
    has already been replaced. ``line_index`` is the server's position in the current license.
    """
    store = node.store
    tls = node.files.etcd_tls
    server = store.local.servers[line_index]
    if server == store.local.server:
        return True
    result = await probe_tls(member, tls.current) if tls else HandshakeResult.UNKNOWN
    if result is not HandshakeResult.UNKNOWN:
        return result in {HandshakeResult.TRUSTED, HandshakeResult.REJECTED_BY_PEER}
    # The etcd member may only be restarting, so wait to see whether the server's lease expires.
    deadline = clock.elapsed_s() + min(LIVENESS_TIMEOUT_S, store.view().failover_s)
    while server in store.cluster.other_servers and store.view().quorum:
        if clock.elapsed_s() > deadline:
            return True
        await asyncio.sleep(POLL_INTERVAL_S)
    return False


async def restart_etcd_on_key_change(
    node: TriadNode, supervisor: EtcdSupervisor, is_busy: Callable[[], bool]
) -> None:
    """Restart the local etcd member whenever the license's server keys change, until canceled.

    etcd loads its trusted keys only at startup. Admin commands are forwarded through etcd, so the
    restart is postponed while ``is_busy()`` reports one in progress.
    """
    while True:
        await asyncio.sleep(POLL_INTERVAL_S)
        if {*node.files.etcd_keys} == {member.public_key for member in supervisor.members}:
            continue
        with suppress(TimeoutError):
            async with asyncio.timeout(FORWARD_TIMEOUT_S):
                await _wait_until_idle(is_busy)
        supervisor.update_trusted_keys(node.files)
        node.store.etcd.set_endpoints(supervisor.urls)


async def wait_for_etcd_restart(node: TriadNode, supervisor: EtcdSupervisor) -> None:
    """If the server keys have changed, wait for etcd to restart and for a master to be elected.

    Otherwise, the administrator's next command would fail because etcd is down.
    """
    keys = {*node.files.etcd_keys}
    if not keys or supervisor.trusted_keys == keys:
        return
    store = node.store
    with suppress(TimeoutError):
        async with asyncio.timeout(RESTART_TIMEOUT_S):
            # The cached view is slow to reflect a lost quorum, so also query etcd directly.
            while (  # noqa: ASYNC110
                supervisor.trusted_keys != keys
                or not await _has_quorum(node)
                or not store.view().master
            ):
                await asyncio.sleep(POLL_INTERVAL_S)


async def _has_quorum(node: TriadNode) -> bool:
    etcd = node.store.etcd
    with suppress(EtcdError):
        return bool(await etcd.read(etcd.key_range(LAST_WRITE_KEY)))
    return False


async def _wait_until_idle(is_busy: Callable[[], bool]) -> None:
    idle_since = clock.elapsed_s()
    while clock.elapsed_s() < idle_since + IDLE_BEFORE_RESTART_S:
        await asyncio.sleep(POLL_INTERVAL_S)
        if is_busy():
            idle_since = clock.elapsed_s()

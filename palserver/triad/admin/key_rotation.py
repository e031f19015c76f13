"""Apply a reread license that has other public keys on its SERVER lines.

This concerns a triad that derives its TLS certificates for etcd from those public keys. An etcd
member then refuses any machine whose public key is not in its license. Suppose that one machine is
dead, and a new license drops the public key of another by mistake. The two running machines then
refuse each other, and nobody serves. So a reread that drops the public key of a running server
needs ``--force``.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress

from palserver import clock
from palserver.config.changes.comparison import ConfigComparison
from palserver.config.files.loader import LoadedFiles
from palserver.triad.admin.relay import RELAY_TIMEOUT_S
from palserver.triad.configuration import find_etcd_members
from palserver.triad.etcd.client import EtcdError
from palserver.triad.etcd.member_config import EtcdMember
from palserver.triad.etcd.tls_probe import HandshakeResult, probe_tls
from palserver.triad.managed_etcd.supervisor import POLL_INTERVAL_S, EtcdSupervisor
from palserver.triad.node import TriadNode
from palserver.triad.replication.lineage import LAST_WRITE_KEY

IDLE_BEFORE_RESTART_S = 1.0
"""How long after an administrator's last command the etcd member may be restarted."""

LIVENESS_TIMEOUT_S = 15.0
"""How long a reread waits to learn whether a server that does not answer is dead.

It is less than `RELAY_TIMEOUT_S`, which is how long another server waits for the result when it has passed
the reread on to this one.
"""

RESTART_TIMEOUT_S = 20.0
"""How long a reread that has restarted the etcd members waits for the triad to serve again."""


async def compare_server_keys(node: TriadNode, files: LoadedFiles) -> ConfigComparison:
    """Compare the public keys on the SERVER lines of the present license and of a new one.

    ``files`` has the new license, which a reread is about to load. The result has a message for
    each public key that is added or dropped.

    etcd admits only machines whose public key is in the license. So if the public key of a running
    server is dropped, the result also has an objection, which stops the reread unless ``--force``
    is given.
    """
    known = node.files
    if not (known.etcd_keys and files.etcd_keys):
        return ConfigComparison([], [])
    _, old = find_etcd_members(known.settings, known)
    _, new = find_etcd_members(known.settings, files)
    added = [each for each in new if each.public_key not in known.etcd_keys]
    dropped = [each for each in old if each.public_key not in files.etcd_keys]
    changes = [
        f"The key of {each.host} no longer opens etcd: {each.public_key}." for each in dropped
    ]
    changes += [f"A new key of {each.host} opens etcd: {each.public_key}." for each in added]
    runs = await asyncio.gather(
        *(_is_server_running(node, each, old.index(each)) for each in dropped)
    )
    harms = [
        f"{each.host} runs, and would be locked out of etcd: the new license lacks its key"
        f" {each.public_key}. Is it the license for the right machines? To replace {each.host}, stop it"
        " first."
        for each, is_running in zip(dropped, runs, strict=True)
        if is_running
    ]
    return ConfigComparison(changes, harms)


async def _is_server_running(node: TriadNode, member: EtcdMember, line: int) -> bool:
    """Return whether a server is still running, before a reread drops its public key.

    ``member`` is that server's etcd member, and ``line`` is the index of its SERVER line in the
    present license. The test is a TLS handshake with ``member``. If the machine answers with
    another public key, the server has been replaced, and the result is False.

    If the handshake gets no answer, this waits up to 15 s. The result is then True only if etcd
    still lists the server as running.
    """
    store, tls = node.store, node.files.etcd_tls
    server = store.local.servers[line]
    if server == store.local.server:
        return True
    outcome = await probe_tls(member, tls.current) if tls else HandshakeResult.UNKNOWN
    if outcome is not HandshakeResult.UNKNOWN:
        return outcome in {HandshakeResult.TRUSTED, HandshakeResult.REJECTED_BY_PEER}
    # Its member may only be restarting. A server that has died is present until its lease ends.
    deadline = clock.elapsed_s() + min(LIVENESS_TIMEOUT_S, store.view().failover_s)
    while server in store.cluster.other_servers and store.view().quorum:
        if clock.elapsed_s() > deadline:
            return True
        await asyncio.sleep(POLL_INTERVAL_S)
    return False


async def restart_etcd_on_key_change(
    node: TriadNode, member: EtcdSupervisor, is_busy: Callable[[], bool]
) -> None:
    """Restart this machine's etcd member whenever a reread changes the servers' public keys.

    etcd reads the public keys that it trusts only at its start. This runs until it is cancelled.

    The restart is put off while ``is_busy()`` is true, which means that an administrator's command
    is under way. Such a command travels to the other servers through etcd, so a restart could make
    it fail.
    """
    while True:
        await asyncio.sleep(POLL_INTERVAL_S)
        if {*node.files.etcd_keys} == {each.public_key for each in member.members}:
            continue
        with suppress(TimeoutError):
            async with asyncio.timeout(RELAY_TIMEOUT_S):
                await _wait_until_idle(is_busy)
        member.update_trusted_keys(node.files)
        node.store.etcd.set_endpoints(member.urls)


async def wait_for_etcd_restart(node: TriadNode, member: EtcdSupervisor) -> None:
    """After a reread that restarts the etcd members, wait until the triad has a master again.

    The members restart when the public keys on the SERVER lines have changed. Without this wait,
    the administrator's next command would find etcd down, and fail.
    """
    keys = {*node.files.etcd_keys}
    if not keys or member.trusted_keys == keys:
        return
    store = node.store
    with suppress(TimeoutError):
        async with asyncio.timeout(RESTART_TIMEOUT_S):
            # The view lags behind the loss of the quorum, so etcd is asked too.
            while (
                member.trusted_keys != keys
                or not await _has_quorum(node)
                or not store.view().master
            ):  # noqa: ASYNC110
                await asyncio.sleep(POLL_INTERVAL_S)


async def _has_quorum(node: TriadNode) -> bool:
    etcd = node.store.etcd
    with suppress(EtcdError):
        return bool(await etcd.read(etcd.key_range(LAST_WRITE_KEY)))
    return False


async def _wait_until_idle(is_busy: Callable[[], bool]) -> None:
    quiet_since = clock.elapsed_s()
    while clock.elapsed_s() < quiet_since + IDLE_BEFORE_RESTART_S:
        await asyncio.sleep(POLL_INTERVAL_S)
        if is_busy():
            quiet_since = clock.elapsed_s()

"""Send the console's password to each server of the triad that starts.

The password may have been changed while that server was down.
"""

from __future__ import annotations

import asyncio
from dataclasses import asdict

from palserver import clock
from palserver.state_dir.password import read_password_or_default
from palserver.triad.admin.relay import AdminCommandRelay
from palserver.triad.node import TriadNode

POLL_INTERVAL_S = 1.0
RETRY_INTERVAL_S = 30.0
"""The pause before the console's password is sent again to a server that has not accepted it.

For example, a server of release 0.2.0 does not know the command.
"""


async def sync_password_to_peers(node: TriadNode, relay: AdminCommandRelay) -> None:
    """Send the console's password once to each other server that starts, until cancelled.

    That server may have been down when the password was changed. Each change has a serial number,
    and a server keeps the password with the highest, so an old password never replaces a newer one.
    """
    due_at: dict[str, float] = {}
    while True:
        await asyncio.sleep(POLL_INTERVAL_S)
        peers = node.store.cluster.peers if node.store.view().quorum else []
        due_at = {each.server: due_at.get(each.server, 0.0) for each in peers}
        if due := [server for server, at in due_at.items() if at <= clock.elapsed_s()]:
            password = read_password_or_default(node.settings.state_dir)
            outcomes = (
                await relay.send_command(due, "password", asdict(password))
                if password.serial
                else {}
            )
            for server in due:
                is_done = not password.serial or "result" in outcomes.get(server, {})
                due_at[server] = float("inf") if is_done else clock.elapsed_s() + RETRY_INTERVAL_S

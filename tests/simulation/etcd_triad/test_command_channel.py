"""If a forwarded admin command fails on one peer, the other peer's result is still returned."""

import asyncio
from unittest.mock import AsyncMock

from palserver.triad.admin.command_channel import FORWARD_TIMEOUT_S
from tests.simulation.etcd_triad.triad_control import advance, running_triad


def forward_to_both_peers(history, secondary_handler, seconds):
    """Forward a command from the primary. Return the secondary's and the tertiary's outcome."""
    primary, *peers = history.nodes
    peers[0].admin._channel._execute = secondary_handler
    peers[1].admin._channel._execute = AsyncMock(return_value={"done": True})
    servers = [peer.node.store.local.server for peer in peers]
    task = primary.loop.start(primary.admin._channel.send_command(servers, "events", {}))
    advance(history, seconds)
    return [task.result().get(server) for server in servers]


def test_hanging_peer_times_out_without_losing_other_result():
    with running_triad() as history:
        outcomes = forward_to_both_peers(
            history, lambda *_: asyncio.sleep(10 * FORWARD_TIMEOUT_S), FORWARD_TIMEOUT_S + 2
        )
        assert outcomes == [None, {"result": {"done": True}}]


def test_peer_exception_is_returned_promptly_with_other_result():
    with running_triad() as history:
        secondary_outcome, tertiary_outcome = forward_to_both_peers(
            history, AsyncMock(side_effect=OSError("bad disk")), seconds=3
        )
        assert "bad disk" in secondary_outcome["error"]
        assert not secondary_outcome["is_config"]
        assert tertiary_outcome == {"result": {"done": True}}

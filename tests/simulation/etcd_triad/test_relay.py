"""A partner that fails on an administrator's command does not cost the other partner's answer."""

import asyncio
from unittest.mock import AsyncMock

from palserver.triad.admin.relay import RELAY_TIMEOUT_S
from tests.simulation.etcd_triad.stepping import serving, wait


def ask_both(history, execute, seconds):
    """Return the outcomes of the secondary, which runs ``execute``, and of the tertiary."""
    primary, *partners = history.nodes
    partners[0].admin._relay._execute = execute
    partners[1].admin._relay._execute = AsyncMock(return_value={"done": True})
    servers = [each.node.store.local.server for each in partners]
    asking = primary.loop.start(primary.admin._relay.send_command(servers, "events", {}))
    wait(history, seconds)
    return [asking.result().get(each) for each in servers]


def test_a_partner_that_hangs():
    with serving() as history:
        outcomes = ask_both(
            history, lambda *_: asyncio.sleep(10 * RELAY_TIMEOUT_S), RELAY_TIMEOUT_S + 2
        )
        assert outcomes == [None, {"result": {"done": True}}]


def test_a_partner_whose_command_raises_says_so_at_once():
    with serving() as history:
        failed, done = ask_both(history, AsyncMock(side_effect=OSError("bad disk")), 3)
        assert "bad disk" in failed["error"]
        assert done == {"result": {"done": True}}

"""A triad whose machines can no longer resolve each other's names."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.system.hosts.machines import create_network, namespace_skip_reason
from tests.system.hosts.servers import START_TIMEOUT_S, MultiHostFakeTriad

pytestmark = [pytest.mark.slow, pytest.mark.real]


def test_failover_works_without_name_resolution(tmp_path: Path) -> None:
    """Standbys must elect a master without DNS, which may have run on the failed machine."""
    if reason := namespace_skip_reason():
        pytest.skip(reason)
    with (
        create_network("dns1", "dns2", "dns3") as virtual_network,
        MultiHostFakeTriad(virtual_network, {"F": 1}, heartbeat_s=0.2, directory=tmp_path) as triad,
    ):
        master = triad.wait_until_serving(START_TIMEOUT_S)
        # Empty the hosts files, so that no name resolves.
        for machine in virtual_network.machines.values():
            machine.write_hosts([])
        master.kill()
        assert triad.wait_until_serving(START_TIMEOUT_S) is not master

"""A triad whose machines can no longer resolve each other's names."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.system.hosts.machines import network, why_not
from tests.system.hosts.servers import START_LIMIT_S, Triad

pytestmark = [pytest.mark.slow, pytest.mark.real]


def test_failover_works_without_name_resolution(tmp_path: Path) -> None:
    """The DNS server may have been running on the failed master's machine (T4)."""
    if reason := why_not():
        pytest.skip(reason)
    with (
        network("dns1", "dns2", "dns3") as virtual_network,
        Triad(virtual_network, {"F": 1}, 0.2, tmp_path) as triad,
    ):
        master = triad.wait_until_serving(START_LIMIT_S)
        for machine in virtual_network.machines.values():
            machine.write_hosts([])
        master.kill()
        assert triad.wait_until_serving(START_LIMIT_S) is not master

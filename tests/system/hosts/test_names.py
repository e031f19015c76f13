"""A triad whose machines can no longer resolve each other's names."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.system.hosts.machines import network, why_not
from tests.system.hosts.servers import START_LIMIT_S, Triad

pytestmark = [pytest.mark.slow, pytest.mark.real]


def test_a_failover_needs_no_name_server(tmp_path: Path) -> None:
    """T4: the name server may have run on the machine of the master."""
    if reason := why_not():
        pytest.skip(reason)
    with network("dns1", "dns2", "dns3") as made, Triad(made, {"F": 1}, 0.2, tmp_path) as triad:
        master = triad.wait_until_serving(START_LIMIT_S)
        for machine in made.machines.values():
            machine.write_hosts([])
        master.kill()
        assert triad.wait_until_serving(START_LIMIT_S) is not master

"""A triad keeps serving when one machine fails in part, whether it is the master or a standby.

The faulty machine's member is always etcd's leader, which is the worst case.
"""

from collections.abc import Callable
from typing import NamedTuple

import pytest

from tests.system.partial_failures import faults
from tests.system.partial_failures.faults import (
    REJECT,
    TO_ETCD_PORTS,
    TO_LICENSE_PORT,
    both_directions,
    firewall,
    reboot_behind,
)
from tests.system.partial_failures.workload import MAX_GAP_S, ClientWorkload

pytestmark = [pytest.mark.slow, pytest.mark.real, pytest.mark.timeout(400)]


class FaultCase(NamedTuple):
    """A row of the matrix.

    Attributes:
        prepare: Runs before the servers start.
        min_watch_s: For intermittent faults, where a quiet period proves little.
        unhandled_on: Where the triad only guarantees that no seat is granted twice.
    """

    inject: Callable
    prepare: Callable | None = None
    min_watch_s: float = 0
    unhandled_on: tuple[str, ...] = ()


FAULTS = {
    "port_dropped": FaultCase(firewall(f"{TO_LICENSE_PORT} drop")),
    "port_rejected": FaultCase(firewall(f"{TO_LICENSE_PORT} {REJECT}")),
    "port_dropped_for_clients": FaultCase(firewall(f"ip saddr {{clients}} {TO_LICENSE_PORT} drop")),
    "port_rejected_for_clients": FaultCase(
        firewall(f"ip saddr {{clients}} {TO_LICENSE_PORT} {REJECT}")
    ),
    "port_dropped_after_reinstall": FaultCase(faults.reinstall_with_closed_port),
    "etcd_ports_dropped": FaultCase(reboot_behind(f"{TO_ETCD_PORTS} drop")),
    "new_inbound_blocked": FaultCase(firewall("ct state new drop")),
    "inbound_blocked_from_boot": FaultCase(reboot_behind("ct state new drop")),
    "outbound_blocked": FaultCase(firewall("ct direction original drop", "output")),
    "cut_from_other_candidate": FaultCase(faults.cut_from_other_candidate),
    "cut_from_tertiary": FaultCase(faults.cut_from_tertiary),
    "flapping_link": FaultCase(faults.flap_link, min_watch_s=45),
    "large_packets_dropped": FaultCase(
        both_directions("ip length > 1200 drop"), prepare=faults.use_tls
    ),
    "packet_loss": FaultCase(
        both_directions("numgen random mod 100 < 30 drop"),
        min_watch_s=45,
        unhandled_on=("master", "standby"),
    ),
    "certificate_expired": FaultCase(faults.expire_certificate, prepare=faults.use_tls),
    "certificate_for_other_name": FaultCase(
        faults.install_certificate_for_other_name, prepare=faults.use_tls
    ),
    "older_license": FaultCase(faults.install_older_license, unhandled_on=("master",)),
    "other_access_keys": FaultCase(
        faults.install_other_access_keys, prepare=faults.use_access_keys, unhandled_on=("master",)
    ),
    "no_file_descriptors": FaultCase(faults.exhaust_file_descriptors),
    "etcd_frozen": FaultCase(faults.freeze_etcd),
    "crash_loop": FaultCase(faults.crash_repeatedly, min_watch_s=45),
    "starved_cpu": FaultCase(faults.starve_cpu, min_watch_s=45),
    "disk_full": FaultCase(faults.fill_disk, prepare=faults.use_own_volume),
    "disk_read_only": FaultCase(faults.make_disk_read_only, prepare=faults.use_own_volume),
    "disk_hung": FaultCase(faults.hang_disk, prepare=faults.use_own_volume),
}


@pytest.fixture
def ttl_s(ttl_s, name):
    """Use a longer TTL if etcd's leader has to move, which may interrupt renewals for 20 s."""
    return 40 if name in ("etcd_ports_dropped", "inbound_blocked_from_boot") else ttl_s


@pytest.mark.parametrize("role", ["master", "standby"])
@pytest.mark.parametrize("name", FAULTS)
def test_triad_survives_fault(triad, watch, name, role):
    """Inject the fault ``name`` on the master or a standby while clients are using the triad.

    That machine is also made the etcd leader, which is the worst case.
    """
    fault = FAULTS[name]
    server = triad.primary if role == "master" else triad.secondary
    if fault.prepare:
        fault.prepare(triad, server)
    triad.start()
    triad.move_etcd_leader(server)
    workload = ClientWorkload(triad)

    fault.inject(triad, server)
    outcome = watch(workload, min_s=fault.min_watch_s)

    if role in fault.unhandled_on:
        # An outage is allowed here, but a seat may only be granted again if its holder lost it.
        assert outcome.extra_grants == 0 or outcome.lost_leases > 0
    else:
        outcome.assert_served(MAX_GAP_S)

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
from tests.system.partial_failures.workload import MAX_GAP_S, Workload

pytestmark = [pytest.mark.slow, pytest.mark.real, pytest.mark.timeout(400)]


class Fault(NamedTuple):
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
    "port_dropped": Fault(firewall(f"{TO_LICENSE_PORT} drop")),
    "port_rejected": Fault(firewall(f"{TO_LICENSE_PORT} {REJECT}")),
    "port_dropped_for_clients": Fault(firewall(f"ip saddr {{clients}} {TO_LICENSE_PORT} drop")),
    "port_rejected_for_clients": Fault(
        firewall(f"ip saddr {{clients}} {TO_LICENSE_PORT} {REJECT}")
    ),
    "port_dropped_after_reinstall": Fault(faults.reinstall_with_closed_port),
    "etcd_ports_dropped": Fault(reboot_behind(f"{TO_ETCD_PORTS} drop")),
    "new_inbound_blocked": Fault(firewall("ct state new drop")),
    "inbound_blocked_from_boot": Fault(reboot_behind("ct state new drop")),
    "outbound_blocked": Fault(firewall("ct direction original drop", "output")),
    "cut_from_other_candidate": Fault(faults.cut_from_other_candidate),
    "cut_from_tertiary": Fault(faults.cut_from_tertiary),
    "flapping_link": Fault(faults.flap_link, min_watch_s=45),
    "large_packets_dropped": Fault(both_directions("ip length > 1200 drop"), faults.use_tls),
    "packet_loss": Fault(
        both_directions("numgen random mod 100 < 30 drop"),
        min_watch_s=45,
        unhandled_on=("master", "standby"),
    ),
    "certificate_expired": Fault(faults.expire_certificate, faults.use_tls),
    "certificate_for_other_name": Fault(faults.install_certificate_for_other_name, faults.use_tls),
    "older_license": Fault(faults.install_older_license, unhandled_on=("master",)),
    "other_access_keys": Fault(
        faults.install_other_access_keys, faults.use_access_keys, unhandled_on=("master",)
    ),
    "no_file_descriptors": Fault(faults.exhaust_file_descriptors),
    "etcd_frozen": Fault(faults.freeze_etcd),
    "crash_loop": Fault(faults.crash_repeatedly, min_watch_s=45),
    "starved_cpu": Fault(faults.starve_cpu, min_watch_s=45),
    "disk_full": Fault(faults.fill_disk, faults.use_own_volume),
    "disk_read_only": Fault(faults.make_disk_read_only, faults.use_own_volume),
    "disk_hung": Fault(faults.hang_disk, faults.use_own_volume),
}


@pytest.mark.parametrize("role", ["master", "standby"])
@pytest.mark.parametrize("name", FAULTS)
def test_triad_survives_fault(triad, watch, name, role):
    fault = FAULTS[name]
    server = triad.primary if role == "master" else triad.secondary
    if fault.prepare:
        fault.prepare(triad, server)
    triad.start()
    triad.move_etcd_leader(server)
    workload = Workload(triad)

    fault.inject(triad, server)
    outcome = watch(workload, min_s=fault.min_watch_s)

    if role in fault.unhandled_on:
        # An outage is allowed here, but a seat may only be granted again if its holder lost it.
        assert outcome.extra_grants == 0 or outcome.lost_leases > 0
    else:
        outcome.assert_served(MAX_GAP_S)

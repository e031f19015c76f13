"""One case of each handover, with limits that hold on a busy CI machine."""

import pytest

from tests.system.partial_failures.faults import TO_ETCD_PORTS, TO_LICENSE_PORT
from tests.system.partial_failures.triad import wait_for
from tests.system.partial_failures.workload import ClientWorkload

pytestmark = [pytest.mark.slow, pytest.mark.real, pytest.mark.timeout(300)]

MAX_GAP_S = 40


@pytest.fixture
def ttl_s():
    """A lease TTL that outlasts a handover on a busy CI machine."""
    return 60


def test_master_hands_over_when_clients_cannot_reach_it(triad, watch):
    triad.start()
    workload = ClientWorkload(triad, can_relay=False)
    triad.primary.filter_packets(f"{TO_LICENSE_PORT} drop")
    watch(workload).assert_served(MAX_GAP_S)
    wait_for(triad.secondary.is_master, "the secondary is the master")


def test_etcd_leader_hands_over_when_peers_cannot_reach_it(triad, watch):
    """The secondary's etcd member accepts no connections, so as leader it stalls the others.

    Its server must notice this and transfer the leadership, so that checkouts continue.
    """
    triad.secondary.filter_packets(f"{TO_ETCD_PORTS} drop")
    triad.start()
    workload = ClientWorkload(triad)
    # On a busy machine, an ordinary election can depose the leader before the server acts.
    for _ in range(3):
        triad.move_etcd_leader(triad.secondary)
        watch(workload).assert_served(MAX_GAP_S)
        if triad.count_leader_transfers():
            break
    assert triad.count_leader_transfers() > 0

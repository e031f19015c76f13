"""A backup of the tertiary is restored on a copy of its machine, while the original runs."""

import shutil
import time

import pytest

from tests.system.hosts.machines import ip
from tests.system.partial_failures.triad import ServerMachine, wait_for

pytestmark = [pytest.mark.slow, pytest.mark.real, pytest.mark.timeout(600)]

OBSERVATION_S = 25
REFUSAL = "Another machine with the same host name"


def list_member_ids(server):
    return {entry["ID"] for entry in server.call_etcd("cluster/member/list").get("members", ())}


def start_copy(triad, original):
    """Run a server's files, without etcd's data, on a client machine with its name and MAC."""
    machine = triad.clients[1]
    mac_address = bytes.fromhex(original.machine.hostid).hex(":")
    ip("-n", machine.namespace, "link", "set", "eth0", "address", mac_address)
    host = original.machine.name
    # Debian resolves a machine's own name to this address.
    other_entries = [entry for entry in triad.network.addresses() if entry[1] != host]
    machine.write_hosts([("127.0.1.1", host), *other_entries])

    copy = ServerMachine(machine, triad.directory / "copy", triad.ttl_s)
    excluded = shutil.ignore_patterns("etcd", "*.sock", "*.log", "*.txt")
    shutil.copytree(original.directory, copy.directory, ignore=excluded, dirs_exist_ok=True)
    triad.cleanup.callback(copy.power_off)
    copy.restart()
    return copy


@pytest.mark.parametrize("leader", ["primary", "tertiary"])
def test_copy_leaves_running_member_alone_and_triad_survives_failure(triad, leader):
    triad.start()
    triad.move_etcd_leader(getattr(triad, leader))
    member_ids = list_member_ids(triad.primary)
    assert len(member_ids) == 3

    copy = start_copy(triad, triad.tertiary)
    time.sleep(OBSERVATION_S)
    assert list_member_ids(triad.primary) == member_ids
    assert REFUSAL in copy.output

    triad.primary.power_off()
    wait_for(triad.secondary.is_master, "the secondary takes over")
    time.sleep(OBSERVATION_S)
    assert list_member_ids(triad.secondary) == member_ids
    assert triad.secondary.is_master()


def test_machine_that_lost_its_data_rejoins(triad):
    triad.start()
    lost_id = triad.tertiary.call_etcd("maintenance/status")["header"]["member_id"]
    triad.tertiary.power_off()
    shutil.rmtree(triad.tertiary.state_dir)
    triad.tertiary.restart()

    wait_for(lambda: len(list_member_ids(triad.tertiary) - {lost_id}) == 3, "the member rejoins")
    triad.wait_for_states("master", "standby", "standby")
    assert REFUSAL not in triad.tertiary.output

"""A triad whose names come from DNS keeps serving while the name server fails or is silent."""

import socket
import struct
import threading
import time
from contextlib import suppress

import pytest

from tests.system.hosts.machines import NETNS_CONFIG_DIR, enter_namespace
from tests.system.partial_failures.triad import ETCD_PORT, wait_for
from tests.system.partial_failures.workload import MAX_GAP_S, ClientWorkload

pytestmark = [pytest.mark.slow, pytest.mark.real, pytest.mark.timeout(400)]

WARNING = "DNS is slow or fails"
LONG_PAUSE_S = 11
"""Outlasts the idle connections to etcd, and the cached addresses."""

HEADER_BYTES = 12
TYPE_A = b"\0\1"
NO_ERROR, SERVER_FAILURE = 0, 2


class StubNameServer:
    """Resolves the machines' names. ``state`` is "working", "failing" or "silent"."""

    def __init__(self, network, sock):
        self.state = "working"
        self._machines = network.machines
        self._socket = sock

    def serve(self, stopped):
        """Respond to queries until the event ``stopped`` is set."""
        self._socket.settimeout(0.2)
        while not stopped.is_set():
            with suppress(TimeoutError):
                query, client = self._socket.recvfrom(512)
                if self.state != "silent":
                    self._socket.sendto(self._build_response(query), client)

    def _build_response(self, query):
        question = query[HEADER_BYTES : query.index(0, HEADER_BYTES) + 5]
        machine = self._machines.get(question[1 : 1 + question[0]].decode())
        code = NO_ERROR if self.state == "working" else SERVER_FAILURE
        record = b""
        if code == NO_ERROR and machine and question[-4:-2] == TYPE_A:
            # A pointer to the question's name, then the type, class, TTL and length.
            record = struct.pack("!HHHIH", 0xC00C, 1, 1, 0, 4) + socket.inet_aton(machine.address)
        header = query[:2] + struct.pack("!5H", 0x8580 | code, 1, bool(record), 0, 0)
        return header + question + record


@pytest.fixture
def dns(triad):
    """Replace the servers' hosts files with a name server on each machine's loopback interface."""
    stopped = threading.Event()
    name_servers = []
    for server in triad.servers:
        machine = server.machine
        machine.write_hosts([])
        (NETNS_CONFIG_DIR / machine.namespace / "resolv.conf").write_text("nameserver 127.0.0.1\n")
        with enter_namespace(machine.namespace):
            sock = triad.final_cleanup.enter_context(socket.socket(type=socket.SOCK_DGRAM))
        sock.bind(("127.0.0.1", 53))
        name_servers.append(StubNameServer(triad.network, sock))
        thread = threading.Thread(target=name_servers[-1].serve, args=[stopped])
        thread.start()
        triad.final_cleanup.callback(thread.join)
        triad.final_cleanup.callback(stopped.set)

    def set_state(state):
        for name_server in name_servers:
            name_server.state = state

    return set_state


@pytest.mark.parametrize("state", ["failing", "silent"])
def test_servers_resume_on_known_addresses_after_pause(triad, dns, watch, state):
    """Only the servers pause, since etcd's members need DNS to reconnect to each other."""
    triad.start()
    dns(state)
    for server in triad.servers:
        server.pause()
    time.sleep(LONG_PAUSE_S)
    for server in triad.servers:
        server.resume()
    triad.wait_for_states("master", "standby", "standby")
    watch(ClientWorkload(triad)).assert_served(MAX_GAP_S)

    wait_for(lambda: WARNING in triad.primary.warnings(), "the master warns about DNS")
    dns("working")
    for server in triad.servers:
        wait_for(lambda server=server: WARNING not in server.warnings(), "the warning ends")


@pytest.mark.parametrize("state", ["failing", "silent"])
def test_two_servers_keep_serving_while_third_restarts(triad, dns, watch, state):
    """The master cannot start again, and the others keep probing it by name."""
    triad.start()
    workload = ClientWorkload(triad)
    dns(state)
    time.sleep(LONG_PAUSE_S)  # Otherwise, the others could manage with their open connections.
    triad.primary.stop()
    triad.primary.restart()
    watch(workload, min_s=20).assert_served(MAX_GAP_S)
    wait_for(lambda: not triad.primary.is_running, "the primary gives up")
    assert "Cannot listen on lic1: the DNS lookup failed" in triad.primary.output

    dns("working")
    triad.primary.restart()
    triad.wait_for_states("master", "standby", "standby")


def test_servers_follow_renumbered_peer_after_outage(triad, dns):
    triad.start()
    dns("failing")
    triad.tertiary.power_off()
    triad.tertiary.machine.change_address(99)
    member = f"lic3:{ETCD_PORT}"
    wait_for(lambda: member in triad.primary.warnings(), "the master misses the etcd member")

    dns("working")
    triad.tertiary.restart()
    triad.wait_for_states("master", "standby", "standby")
    wait_for(lambda: member not in triad.primary.warnings(), "the master reaches the new address")

"""Node processes, which run on the Proactor loop on Windows."""

import socket
import struct
import subprocess
import venv

import pytest

from fakeserver import FakeTriad
from palclient import Client
from tests.support.ports import free_ports
from tests.support.processes.children import WAIT_TIMEOUT_S, clean_environment, wait_until
from tests.support.stubs.faulty_servers import LINGER_FORMAT
from tests.support.systems import windows_only

pytestmark = [pytest.mark.real, windows_only]

FREEZE_AND_DIE = """
import os, fakeserver
from tests.support.ports import free_ports
with fakeserver.FakeTriad({"X": 1}, heartbeat_s=1, ports=free_ports(3)) as triad:
    triad.wait_until_serving(45)
    triad.primary.pause()
    print(triad.wait_for_master(45) is triad.secondary, triad.primary.port, flush=True)
    os._exit(0)
"""


@pytest.fixture(scope="module")
def triad():
    """A triad of processes with TLS."""
    with FakeTriad(features={"X": 1}, tls=True, heartbeat_s=2, ports=free_ports(3)) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        yield triad


def answers(triad, timeout_s=WAIT_TIMEOUT_S):
    """Whether a new client gets the status of the tertiary."""
    with Client(f"{triad.tertiary.port}@127.0.0.1", tls=triad.ca_file) as client:
        return client.status(timeout=timeout_s).nodes[0].reachable


@pytest.mark.parametrize(
    "fault", ["expired_certificate", "other_name", "untrusted", "plain", "stall_handshake"]
)
def test_a_fault_of_tls_takes_effect(triad, fault):
    """Each connection gets the context of its time."""
    triad.tertiary.play(fault)
    try:
        assert not answers(triad, 2)
    finally:
        triad.tertiary.heal()
    assert answers(triad)


def test_a_frozen_node_serves_on_after_its_clients_have_given_up(triad):
    """Their connections are reset before the node accepts them."""
    triad.tertiary.pause()
    try:
        assert not answers(triad, 1)
        for _ in range(10):
            with socket.create_connection(("127.0.0.1", triad.tertiary.port)) as sock:
                sock.setsockopt(
                    socket.SOL_SOCKET, socket.SO_LINGER, struct.pack(LINGER_FORMAT, 1, 0)
                )
    finally:
        triad.tertiary.resume()
    assert answers(triad)


@pytest.mark.usefixtures("child_tmpdir")
def test_a_node_in_a_virtual_environment_freezes_and_ends_with_its_parent(tmp_path):
    """There python.exe is only a launcher."""
    venv.create(tmp_path / "env", system_site_packages=True)
    command = [tmp_path / "env" / "Scripts" / "python.exe", "-c", FREEZE_AND_DIE]
    has_moved, port = subprocess.check_output(command, env=clean_environment(), text=True).split()
    assert has_moved == "True"

    def is_closed():
        with socket.socket() as sock:
            return sock.connect_ex(("127.0.0.1", int(port))) != 0

    wait_until(is_closed, "the frozen node has ended")

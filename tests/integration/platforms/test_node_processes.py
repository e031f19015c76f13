"""The fake triad's node processes on Windows, where they use the Proactor event loop."""

import socket
import struct
import subprocess

import pytest

from fakeserver import FakeTriad
from palclient import Client
from tests.support.ports import free_ports
from tests.support.processes.children import WAIT_TIMEOUT_S, clean_environment, wait_until
from tests.support.processes.virtualenvs import create_virtualenv
from tests.support.stubs.faulty_servers import LINGER_FORMAT
from tests.support.systems import windows_only

pytestmark = [pytest.mark.real, windows_only]

PAUSE_PRIMARY_AND_EXIT_PROGRAM = """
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


def is_tertiary_reachable(triad, timeout_s=WAIT_TIMEOUT_S):
    """Return whether the tertiary node responds to a new client's status request."""
    with Client(f"{triad.tertiary.port}@127.0.0.1", tls=triad.ca_file) as client:
        return client.status(timeout=timeout_s).nodes[0].reachable


@pytest.mark.parametrize(
    "fault", ["expired_certificate", "other_name", "untrusted", "plain", "stall_handshake"]
)
def test_tls_fault_makes_node_unreachable_until_healed(triad, fault):
    """Each new connection must use the node's current TLS context."""
    triad.tertiary.play(fault)
    try:
        assert not is_tertiary_reachable(triad, timeout_s=2)
    finally:
        triad.tertiary.heal()
    assert is_tertiary_reachable(triad)


def test_resumed_node_survives_connections_reset_while_paused(triad):
    triad.tertiary.pause()
    try:
        assert not is_tertiary_reachable(triad, timeout_s=1)
        # Closing with a zero linger time resets each connection before the node accepts it.
        for _ in range(10):
            with socket.create_connection(("127.0.0.1", triad.tertiary.port)) as sock:
                sock.setsockopt(
                    socket.SOL_SOCKET, socket.SO_LINGER, struct.pack(LINGER_FORMAT, 1, 0)
                )
    finally:
        triad.tertiary.resume()
    assert is_tertiary_reachable(triad)


@pytest.mark.usefixtures("child_tmpdir")
def test_node_in_virtualenv_can_be_paused_and_exits_with_parent(tmp_path):
    """In a Windows virtual environment, python.exe only launches the real node process."""
    command = [create_virtualenv(tmp_path / "env"), "-c", PAUSE_PRIMARY_AND_EXIT_PROGRAM]
    has_failed_over, port = subprocess.check_output(
        command, env=clean_environment(), text=True
    ).split()
    assert has_failed_over == "True"

    def is_port_closed():
        with socket.socket() as sock:
            return sock.connect_ex(("127.0.0.1", int(port))) != 0

    wait_until(is_port_closed, "the paused node has exited")

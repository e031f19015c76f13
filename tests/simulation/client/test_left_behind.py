"""What a client leaves at its former servers, and in its log, when it cannot finish there."""

import logging
from random import Random

import pytest

from palclient import Client, TriadUnavailable
from tests.support.simulated.clients import (
    TTL_S,
    ClientSimulation,
    SimulatedComputer,
    SimulatedProcess,
)
from tests.support.simulated.migration import SimulatedAdministrator, isolated_default_clients  # noqa: F401 - a fixture

pytestmark = pytest.mark.usefixtures("isolated_default_clients")
LICENSE_TERMS = {"seats": 2, "borrow_hours": 9}
HOUR_S = 3600


@pytest.fixture
def admin(tmp_path, monkeypatch):
    """The administrator of a running server that has two seats and no idle timeout."""
    with ClientSimulation(tmp_path, monkeypatch.setattr, Random(0), LICENSE_TERMS) as simulation:
        simulation.current_process = SimulatedProcess(SimulatedComputer("pc", tmp_path / "pc"))
        yield SimulatedAdministrator(simulation, tmp_path)


@pytest.mark.parametrize("is_redirected", [False, True])
def test_unconfirmed_borrow_is_returned_in_background(admin, is_redirected):
    simulation = admin.simulation
    old_server = admin.server
    client = Client(**admin.client_options)
    client.checkout("F").checkin()
    computer = simulation.current_process.computer
    computer.network_fault = "drop-responses"
    computer.network_fault_until = simulation.now + 5
    with pytest.raises(TriadUnavailable):
        client.borrow("F", for_s=HOUR_S, timeout=2)
    assert old_server.seats_in_use() == 1

    if is_redirected:
        # This borrow deletes the unconfirmed seat's file, because the new server accepts its
        # return. The old server must still be notified.
        old_server.is_down = True
        new_server = admin.redirect_to_new_server(LICENSE_TERMS)
        client.borrow("F", for_s=HOUR_S, timeout=30)
        old_server.is_down = False
    simulation.advance(TTL_S)
    assert old_server.seats_in_use() == 0
    assert not is_redirected or new_server.seats_in_use() == 1


def test_redirect_that_disables_tls_logs_one_warning(admin, caplog):
    simulation = admin.simulation
    old_server = admin.server
    admin.secure_server()
    lease = simulation.track_lease(Client(**admin.client_options).checkout("F"))
    admin.redirect_to_new_server(LICENSE_TERMS, has_tls=False)
    old_server.is_down = True
    with caplog.at_level(logging.WARNING, logger="palclient"):
        simulation.advance(3 * TTL_S)
    [warning] = [message for message in caplog.messages if f"27000@{admin.hostnames[0]}" in message]

    assert "disable TLS" in warning
    assert lease.valid is False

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
SOLD = {"seats": 2, "borrow_hours": 9}
HOUR_S = 3600


@pytest.fixture
def admin(tmp_path, monkeypatch):
    with ClientSimulation(tmp_path, monkeypatch.setattr, Random(0), SOLD) as simulation:
        simulation.current_process = SimulatedProcess(SimulatedComputer("pc", tmp_path / "pc"))
        yield SimulatedAdministrator(simulation, tmp_path)


@pytest.mark.parametrize("is_redirected", [False, True])
def test_a_loan_whose_answer_was_lost_is_returned_in_the_background(admin, is_redirected):
    simulation, old, client = admin.simulation, admin.server, Client(**admin.client_options)
    client.checkout("F").checkin()
    computer = simulation.current_process.computer
    computer.network_fault, computer.network_fault_until = "drop-responses", simulation.now + 5
    with pytest.raises(TriadUnavailable):
        client.borrow("F", for_s=HOUR_S, timeout=2)
    assert old.seats_in_use() == 1
    if is_redirected:
        # The new master answers the return of the unconfirmed loan, so its file is removed.
        old.is_down, new = True, admin.redirect_to_new_server(SOLD)
        client.borrow("F", for_s=HOUR_S, timeout=30)
        old.is_down = False
    simulation.advance(TTL_S)
    assert old.seats_in_use() == 0
    assert not is_redirected or new.seats_in_use() == 1


def test_one_warning_says_that_a_lease_does_not_leave_tls(admin, caplog):
    simulation, old = admin.simulation, admin.server
    admin.secure_server()
    lease = simulation.track_lease(Client(**admin.client_options).checkout("F"))
    admin.redirect_to_new_server(SOLD, has_tls=False)
    old.is_down = True
    with caplog.at_level(logging.WARNING, logger="palclient"):
        simulation.advance(3 * TTL_S)
    [warning] = [each for each in caplog.messages if f"27000@{admin.hostnames[0]}" in each]
    assert "disable TLS" in warning
    assert lease.valid is False

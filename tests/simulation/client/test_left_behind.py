"""What a client leaves at its former servers, and in its log, when it cannot finish there."""

import logging
from random import Random

import pytest

from palclient import Client, TriadUnavailable
from tests.support.simulated.clients import TTL_S, Computer, Office, Program
from tests.support.simulated.migration import Administrator, own_default_clients  # noqa: F401 - a fixture

pytestmark = pytest.mark.usefixtures("own_default_clients")
SOLD = {"seats": 2, "borrow_hours": 9}
HOUR_S = 3600


@pytest.fixture
def admin(tmp_path, monkeypatch):
    with Office(tmp_path, monkeypatch.setattr, Random(0), SOLD) as office:
        office.running = Program(Computer("pc", tmp_path / "pc"))
        yield Administrator(office, tmp_path)


@pytest.mark.parametrize("is_redirected", [False, True])
def test_a_loan_whose_answer_was_lost_is_returned_in_the_background(admin, is_redirected):
    office, old, client = admin.office, admin.site, Client(**admin.arguments)
    client.checkout("F").checkin()
    computer = office.running.computer
    computer.trouble, computer.trouble_until = "deaf", office.now + 5
    with pytest.raises(TriadUnavailable):
        client.borrow("F", for_s=HOUR_S, timeout=2)
    assert old.seats_in_use() == 1
    if is_redirected:
        # The new master answers the return of the unconfirmed loan, so its file is removed.
        old.is_off, new = True, admin.move(SOLD)
        client.borrow("F", for_s=HOUR_S, timeout=30)
        old.is_off = False
    office.wait(TTL_S)
    assert old.seats_in_use() == 0
    assert not is_redirected or new.seats_in_use() == 1


def test_one_warning_says_that_a_lease_does_not_leave_tls(admin, caplog):
    office, old = admin.office, admin.site
    admin.secure()
    lease = office.keep(Client(**admin.arguments).checkout("F"))
    admin.move(SOLD, has_tls=False)
    old.is_off = True
    with caplog.at_level(logging.WARNING, logger="palclient"):
        office.wait(3 * TTL_S)
    [warning] = [each for each in caplog.messages if f"27000@{admin.names[0]}" in each]
    assert "disable TLS" in warning
    assert lease.valid is False

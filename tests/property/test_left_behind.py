"""What a client leaves at its former servers, and in its log, when it cannot finish there."""

from random import Random

import pytest

from palclient import Client, TriadUnavailable
from tests.property.moving_site import Administrator, own_default_clients  # noqa: F401 - a fixture
from tests.property.virtual_office import TTL_S, Computer, Office, Program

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
    assert old.in_use() == 1
    if is_redirected:
        # The new master answers the return of the unconfirmed loan, so its file is removed.
        old.is_off, new = True, admin.move(SOLD)
        client.borrow("F", for_s=HOUR_S, timeout=30)
        old.is_off = False
    office.wait(TTL_S)
    assert old.in_use() == 0
    assert not is_redirected or new.in_use() == 1

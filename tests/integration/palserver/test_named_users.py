"""What a real server tells a named user whose seat is in use or is needed."""

import getpass
import sys

import pytest

from palclient import Client, LeaseLost, Lost, SeatsTaken
from tests.support.processes.children import wait_until


@pytest.mark.long
@pytest.mark.skipif(sys.platform != "linux", reason="would borrow into the user's own folder")
def test_borrower_is_told_that_own_application_has_seat(server):
    server.write_license(F="permanent 2 USER_BASED BORROW")
    server.options_file.write_text(f'INCLUDE F USER "{getpass.getuser()}"\n')
    servername = server.start().servername
    with Client(servername) as application, Client(servername) as command:
        with application.checkout("F"), pytest.raises(SeatsTaken, match="on this computer too"):
            command.borrow("F", for_s=600)
        command.borrow("F", for_s=600)


@pytest.mark.long
def test_user_with_two_floating_seats_is_told_that_named_user_needed_one(server):
    server.write_license(F="permanent 2")
    events = []
    with Client(server.start().servername, on_event=events.append) as client:
        leases = [client.checkout("F", ttl=6) for _ in range(2)]
        server.write_license(F="permanent 2 USER_BASED")
        server.options_file.write_text(f'INCLUDE F USER "{getpass.getuser()}",bob\n')
        assert server.run_command("reread", "--force").returncode == 0
        server.checkout(user="bob")
        wait_until(lambda: Lost in map(type, events), "one lease is lost")
        ended, remaining = sorted(leases, key=lambda lease: lease.valid)
        with pytest.raises(LeaseLost, match="another named user needed its seat") as raised:
            ended.ensure_held()
        assert "another user needed this one" in raised.value.user_message
        remaining.checkin()
        ended.refresh()
        assert ended.valid

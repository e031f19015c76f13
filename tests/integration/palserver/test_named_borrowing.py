"""A named user who borrows from a real server."""

import getpass
import sys

import pytest

from palclient import Client, SeatsTaken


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

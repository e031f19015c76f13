"""A lease picks up the new expiry date of a renewed server license, and keeps its seat."""

from datetime import UTC, datetime, timedelta

import pytest

from palclient import Client, Reacquired, checkout
from palclient.dialog.controller.dialog_controller import PageKind
from tests.support.fixtures.dialogs import wait_for_page
from tests.support.processes.children import wait_until

pytestmark = [pytest.mark.real, pytest.mark.long, pytest.mark.usefixtures("dialog_environ")]


def load_server_license(server, days):
    """Make the server start with or reread a license valid for ``days``; return its expiry date."""
    last_day = datetime.now(UTC).date() + timedelta(days)
    server.write_license(F=f"{last_day:%d-%b-%Y} 1 BORROW=720")
    if server.process is None:
        server.start()
    else:
        assert server.run_command("reread").returncode == 0
    return last_day


def test_refresh_picks_up_new_expiry_date_and_keeps_it_during_outage(server):
    old_expiry = load_server_license(server, days=2)
    events = []
    with Client(server.servername, on_event=events.append) as client, client.checkout("F") as lease:
        seq = lease.grant.seq
        new_expiry = load_server_license(server, days=400)
        assert lease.license_expires == old_expiry

        lease.refresh()
        assert lease.license_expires == new_expiry
        assert lease.grant.seq == seq
        assert server.pool()["in_use"] == 1
        wait_until(lambda: isinstance(events[-1], Reacquired), "the event")
        assert events[-1].same_seat

        server.kill()
        lease.refresh(timeout=0.2)
        assert lease.valid is True
        assert lease.license_expires == new_expiry
        # Restart the server for the check-in.
        server.start()


@pytest.mark.parametrize("is_borrowed", [False, True])
def test_window_offers_borrowing_beyond_old_expiry_date_after_renewal(
    server, open_dialog, is_borrowed
):
    """The license dialog of a running lease must use the server's renewed license.

    The old license has 2 days left. After the renewal, the seat can be borrowed for longer.
    """
    old_expiry = load_server_license(server, days=2)
    lease = checkout("F", servers=server.servername)
    if is_borrowed:
        lease.borrow(for_s=3600)
    new_expiry = load_server_license(server, days=400)

    page = wait_for_page(open_dialog(lease), PageKind.LEASE, str(new_expiry))
    # The field lists the dates until which the seat can be borrowed.
    assert str(old_expiry + timedelta(10)) in str(page.field)
    if is_borrowed:
        until = lease.borrow(for_s=10 * 86_400).until
        assert until.date() > old_expiry
        assert lease.license_expires == new_expiry
    assert lease.valid is True
    assert server.pool()["in_use"] == 1

"""A program F on a server's seat, whose user subscribes to the module G."""
# ruff: noqa: F811 - fixtures

import time
from datetime import timedelta

import pytest

from palclient.client.sources.local.license import read_today
from palclient.dialog.controller.dialog_controller import ButtonAction
from palclient.issuing import Feature
from tests.support.fixtures.dialogs import (  # noqa: F401
    environ,
    server,
    start_signed_server,
    write_site_servername,
)
from tests.support.simulated.subscriber_window import UNPAID, day, facts, read_window
from tests.support.simulated.subscribers import DAY, computer  # noqa: F401

pytestmark = pytest.mark.real


@pytest.fixture(autouse=True)
def subscription(computer, server, tmp_path):
    """The module has three more days, and the card has failed."""
    # The real server needs a license that has not expired by the real date.
    computer.now += max(0, (time.time() - computer.now) // DAY + 1) * DAY
    seats = Feature("F", seats=2, borrow_hours=48, expires=read_today() + timedelta(2))
    write_site_servername(tmp_path, start_signed_server(server, computer.local, seats).servername)
    computer.shop = lambda _: computer.local.issue("G", days=3)
    computer.activate()
    computer.fail(UNPAID)


def test_the_user_is_warned_and_try_again_renews_the_module(computer):
    program = computer.start()
    assert len(computer.reminders) == 1
    page, seat = program.window.page, program.lease.grant.id
    assert page.heading == "Your license for G expires in 4 days"
    assert page.default == ButtonAction.RENEW
    computer.shop = lambda _: computer.local.issue("G", days=30)
    program.press(ButtonAction.RETRY)
    assert program.window.page.icon == "success"
    assert len(computer.calls) == 2
    assert program.lease.is_local is False
    assert program.lease.grant.id == seat
    # The site's own license ends too, which is for its administrator to deal with.
    program.dismiss()
    computer.wait(DAY, step=DAY)
    assert len(computer.reminders) == 1


def test_the_license_window_names_the_module_and_still_lends_the_seat(computer):
    page = read_window(computer)
    assert facts(page).get("G works until:") == str(day(3))
    assert page.field.action == ButtonAction.BORROW
    assert page.offers[0] == ButtonAction.RENEW

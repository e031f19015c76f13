"""A page's heading fits the cause, and its text does not repeat the heading."""

import pytest

from palclient.dialog.pages.model import ButtonAction, PageKind
from tests.support.fixtures.dialogs import open_help, wait_for_page

pytestmark = [pytest.mark.real, pytest.mark.usefixtures("dialog_environ")]


@pytest.mark.long(each_python=True)
def test_full_pool_text_does_not_repeat_heading(open_dialog, server):
    # Another user takes the only seat.
    server.start().checkout()
    dialog = open_dialog(servers=server.servername, wait=0)
    page = wait_for_page(dialog, PageKind.POOL_FULL)
    assert page.heading == "All licenses are in use"
    assert page.text == "You can wait until a license for F becomes available."

    dialog.press(ButtonAction.WAIT)
    page = wait_for_page(dialog, PageKind.QUEUED)
    assert page.heading == "All licenses are in use"
    assert page.text.startswith("The program will continue")


def test_reserved_seat_is_not_reported_as_in_use(open_dialog, server):
    server.write_license(F="permanent 2")
    server.license_file.with_name(f"{server.vendor}.opt").write_text(
        "RESERVE 1 F USER someone-else\n"
    )
    # Another user takes the unreserved seat.
    server.start().checkout()
    page = wait_for_page(open_dialog(servers=server.servername, wait=0), PageKind.POOL_FULL)
    assert page.heading == "No license is available to you right now"
    assert "reserved for other users" in page.text


@pytest.mark.long
def test_queued_page_follows_cause(open_dialog, server):
    server.write_license(F="permanent 3")
    server.options_file.write_text("RESERVE 1 F USER eve\n")
    server.start().checkout()
    first, second = (server.checkout(user="eve").body["id"] for _ in range(2))
    dialog = open_dialog(servers=server.servername, count=2, wait=None)
    assert wait_for_page(dialog, PageKind.QUEUED).heading == "All licenses are in use"

    server.checkin(first)
    page = wait_for_page(dialog, PageKind.QUEUED, "Too few licenses")
    assert page.heading == "No license is available to you right now"
    server.checkin(second)
    wait_for_page(dialog, PageKind.QUEUED, "reserved for other users")


def test_denial_page_has_neutral_heading_and_defaults_to_retry(open_dialog, server):
    dialog = open_dialog("UNKNOWN", servers=server.start().servername)
    page = wait_for_page(dialog, PageKind.REFUSED)
    assert page.heading == "Could not get a license"
    assert page.default is ButtonAction.RETRY


def test_unreachable_server_text_does_not_repeat_heading(open_dialog, server):
    page = wait_for_page(open_dialog(servers=server.servername, timeout=0), PageKind.NO_RESPONSE)
    assert page.heading == "Waiting for the license server"
    assert page.text.startswith("The license server cannot be reached.")


def test_help_without_product_explains_copy_button(open_dialog):
    page = open_help(open_dialog())
    assert "use the button below to copy" in page.text
    assert page.default is ButtonAction.COPY_DETAILS

"""The dialog that ``acquire`` opens, driven without a window against a real server."""

import getpass
import sys
import threading
from functools import wraps

import pytest

from palclient import (
    Acquired,
    Client,
    ConfigError,
    NoServerReachable,
    Waiting,
    checkout,
    find_servername,
)
from palclient.dialog.controller import dialog_controller
from palclient.dialog.controller.dialog_controller import (
    QUIET_S,
    ButtonAction,
    DialogController,
    PageKind,
)
from palclient.issuing import Feature, PublisherKey
from tests.support.fixtures.dialogs import (
    start_signed_server,
    wait_for_lease,
    wait_for_page,
    write_site_servername,
)
from tests.support.processes.children import WAIT_TIMEOUT_S, wait_until
from tests.support.processes.servers import new_checkout_id

pytestmark = [pytest.mark.real, pytest.mark.long, pytest.mark.usefixtures("dialog_environ")]

ACCESS_KEY = "the-key-of-the-site-0123"


def test_no_page_is_shown_during_first_half_second(open_dialog, monkeypatch):
    # Restore the real delay, which the fixtures set to zero.
    monkeypatch.setattr(dialog_controller, "QUIET_S", QUIET_S)
    now = [0.0]
    monkeypatch.setattr(dialog_controller, "monotonic", lambda: now[0])
    # The semicolons make the checkout fail immediately.
    dialog = open_dialog(servers="a;b;c")

    now[0] = 0.49
    # Even after the checkout has failed, advance() returns no page until 0.5 s have passed.
    wait_until(lambda: dialog.advance() or "attempt" not in dialog._calls, "the error")
    assert dialog.advance() is None

    now[0] = 0.5
    # The page suggests a corrected server list.
    assert dialog.advance().field.text == "@a,@b,@c"


@pytest.mark.parametrize(
    "invalid_arguments",
    [{"count": 0}, {"offline": "yes"}, {"publisher_keys": "ab"}, {"wait": -1}, {"servers": ["a"]}],
)
def test_invalid_checkout_argument_raises_instead_of_opening_dialog(invalid_arguments):
    with pytest.raises(ConfigError):
        DialogController("F", None, invalid_arguments)
    with pytest.raises(TypeError, match="servr"):
        DialogController("F", None, {"servr": "a"})


def test_publisher_keys_passed_as_iterator_are_enforced(open_dialog, server):
    """Consuming the iterator must not leave an empty key list that accepts an unsigned server."""
    keys = [PublisherKey.generate().public]
    servername = server.start().servername
    dialog = open_dialog(servers=servername, publisher_keys=iter(keys), timeout=0)
    wait_for_page(dialog, PageKind.NO_RESPONSE, "no license from the publisher")

    with Client(servername, publisher_keys=iter(keys)) as client, pytest.raises(NoServerReachable):
        client.checkout("G", timeout=0)

    # An iterator that is already empty is rejected, instead of disabling verification.
    exhausted_keys = iter(keys)
    list(exhausted_keys)
    with pytest.raises(ConfigError, match="exhausted iterator"):
        checkout("G", servers=servername, publisher_keys=exhausted_keys)


def test_corrected_server_uses_site_access_key_and_is_saved(open_dialog, server, tmp_path):
    """The site's INI file has a valid access key but a malformed server list.

    The user corrects only the server, and must not have to enter the key.
    """
    keys_file = tmp_path / "keys"
    keys_file.write_text(ACCESS_KEY)
    # Another user, on host pc7, takes the only seat.
    other_checkout_id = new_checkout_id()
    server.start("--access-keys", keys_file).checkout(
        other_checkout_id, headers={"Authorization": f"Bearer {ACCESS_KEY}"}
    )
    servers = [server.servername, "1@127.0.0.1", "2@127.0.0.1"]
    write_site_servername(tmp_path, ";".join(servers), f"LICENSE_ACCESS_KEY={ACCESS_KEY}")

    # The form suggests commas for the semicolons, and keeps invalid input for editing.
    dialog = open_dialog()
    assert wait_for_page(dialog, PageKind.SERVER, "semicolons").field.text == ",".join(servers)

    dialog.press(ButtonAction.CONNECT, "not a name")
    page = wait_for_page(dialog, PageKind.SERVER, "not a valid license server name")
    assert page.field.text == "not a name"

    # Queueing shows that the key was accepted. The server is saved even before a seat is free.
    dialog.press(ButtonAction.CONNECT, server.servername)
    wait_for_page(dialog, PageKind.QUEUED, "pc7")
    assert str(find_servername().servername) == server.servername

    server.checkin(other_checkout_id)
    wait_for_lease(dialog).checkin()
    # A checkout without the dialog now works too.
    checkout("F").checkin()


@pytest.mark.parametrize("key", [None, "a-wrong-key-0123456789"])
def test_missing_or_wrong_access_key_is_refused_without_showing_key(
    open_dialog, server, tmp_path, key
):
    keys_file = tmp_path / "keys"
    keys_file.write_text(ACCESS_KEY)
    servers = server.start("--access-keys", keys_file).servername
    dialog = open_dialog(servers=servers, access_key=key)
    page = wait_for_page(dialog, PageKind.REFUSED, "access key")
    assert "wrong-key" not in str(page) + dialog.press(ButtonAction.COPY_DETAILS)
    wait_for_lease(open_dialog(servers=servers, access_key=ACCESS_KEY)).checkin()


def test_access_key_joined_to_servername_is_redacted(open_dialog, tmp_path):
    """A missing line break puts the secret into the value that error messages quote."""
    line = f"27000@lic1LICENSE_ACCESS_KEY={ACCESS_KEY}"
    write_site_servername(tmp_path, line)
    for dialog, page_kind, expected_text in (
        (open_dialog(), PageKind.REFUSED, "LICENSE_ACCESS_KEY is in the value of SERVERNAME"),
        (open_dialog(servers=line), PageKind.SERVER, "27000@lic1"),
    ):
        page = wait_for_page(dialog, page_kind)
        displayed_text = str(page) + dialog.press(ButtonAction.COPY_DETAILS)
        assert expected_text in displayed_text
        # Omit the first characters, so that a partly hidden key fails too.
        assert ACCESS_KEY[4:] not in displayed_text


def test_entered_server_replaces_site_server_for_later_checkouts(open_dialog, server, tmp_path):
    # The site's server is unreachable.
    write_site_servername(tmp_path, "1@127.0.0.1")
    dialog = open_dialog(timeout=2)
    wait_for_page(dialog, PageKind.NO_RESPONSE)
    dialog.press(ButtonAction.CONNECT, server.start().servername)
    # The checkout of G bypasses the dialog, so it must find the entered server in the settings.
    with wait_for_lease(dialog), checkout("G") as add_on_lease:
        assert add_on_lease.valid


def test_entered_server_is_not_saved_if_down_or_missing_feature(open_dialog, server, tmp_path):
    # The server is not running yet, and will have no license for OTHER.
    dialog = open_dialog("OTHER", timeout=2)
    wait_for_page(dialog, PageKind.SERVER)
    dialog.press(ButtonAction.CONNECT, server.servername)
    wait_for_page(dialog, PageKind.NO_RESPONSE, server.servername)
    server.start()
    wait_for_page(dialog, PageKind.REFUSED, "no license for OTHER")
    # Saving would have created the user's settings directory.
    assert not (tmp_path / "user").exists()


def test_site_server_is_not_copied_to_user_settings(open_dialog, server, tmp_path):
    """Confirming the site's own server must save nothing, or later site changes would be hidden."""
    write_site_servername(tmp_path, server.servername)
    dialog = open_dialog()
    dialog.press(ButtonAction.CHANGE_SERVER)
    page = wait_for_page(dialog, PageKind.SERVER, server.servername)
    server.start()
    dialog.press(ButtonAction.CONNECT, page.field.text)
    wait_for_lease(dialog).checkin()
    # Saving would have created the user's settings directory.
    assert not (tmp_path / "user").exists()


def test_entered_server_is_used_but_not_saved_if_environment_overrides_it(
    open_dialog, server, dialog_environ, tmp_path
):
    # An invalid value makes the dialog prompt for a server.
    dialog_environ["PALCLIENT_SERVERNAME"] = "a;b;c"
    dialog = open_dialog()
    wait_for_page(dialog, PageKind.SERVER, "not be saved")
    dialog.press(ButtonAction.CONNECT, server.start().servername)
    wait_for_lease(dialog).checkin()
    # Saving would have created the user's settings directory.
    assert not (tmp_path / "user").exists()


def test_failure_to_save_server_is_reported_and_seat_is_kept(open_dialog, server, tmp_path):
    # A file blocks the creation of the user's settings directory.
    (tmp_path / "user").write_text("not a folder")
    dialog = open_dialog()
    wait_for_page(dialog, PageKind.SERVER)
    dialog.press(ButtonAction.CONNECT, server.start().servername)
    dialog.press(wait_for_page(dialog, PageKind.NOT_SAVED, "could not be saved").cancel)
    with wait_for_lease(dialog) as lease:
        assert lease.valid


def test_user_can_queue_from_full_pool_page_and_on_event_is_called(open_dialog, server):
    # Another user, on host pc7, takes the only seat.
    other_checkout_id = new_checkout_id()
    server.start().checkout(other_checkout_id)
    events = []
    dialog = open_dialog(servers=server.servername, wait=0, on_event=events.append)
    page = wait_for_page(dialog, PageKind.POOL_FULL, "pc7")
    assert server.pool()["queued"] == 0

    dialog.press(page.default)
    wait_for_page(dialog, PageKind.QUEUED, "number 1 of 1")
    server.checkin(other_checkout_id)
    with wait_for_lease(dialog):
        wait_until(lambda: {Waiting, Acquired} <= set(map(type, events)), "the events")


def test_dialog_queues_again_after_server_restart(open_dialog, server):
    # Another user takes the only seat.
    other_checkout_id = new_checkout_id()
    server.start().checkout(other_checkout_id)
    dialog = open_dialog(servers=server.servername, timeout=2)
    wait_for_page(dialog, PageKind.QUEUED, "number 1")

    server.kill()
    wait_for_page(dialog, PageKind.NO_RESPONSE)

    server.start()
    wait_for_page(dialog, PageKind.QUEUED)
    server.checkin(other_checkout_id)
    wait_for_lease(dialog).checkin()


def test_dialog_keeps_position_through_outage_and_can_be_cancelled(
    open_dialog, server, monkeypatch, caplog
):
    monkeypatch.setattr("palclient.client.arguments.DEFAULT_TIMEOUT_S", 2.0)
    monkeypatch.setattr("palclient.core.queue_outage.REPORT_DELAY_S", 2.5)  # After a timeout.
    other_checkout_id = new_checkout_id()
    server.start().checkout(other_checkout_id)
    first = open_dialog(servers=server.servername)
    wait_for_page(first, PageKind.QUEUED, "number 1")
    with DialogController("F", None, {"servers": server.servername}) as second:
        wait_for_page(second, PageKind.QUEUED, "number 2")
        server.kill()
        wait_for_page(first, PageKind.QUEUED, "cannot be reached")
        page = wait_for_page(second, PageKind.QUEUED, "Waiting for the license server to respond")
        assert caplog.text.count("is unavailable") == 2
        second.press(page.cancel)
        assert second.is_done

    server.start()
    assert wait_for_page(first, PageKind.QUEUED, "number 1").heading == "All licenses are in use"
    server.checkin(other_checkout_id)
    with wait_for_lease(first):
        wait_until(lambda: server.pool()["queued"] == 0, "the queue is empty")


def test_closing_dialog_at_any_stage_releases_only_its_seat(server):
    servers = server.start().servername
    with checkout("G", servers=servers) as unrelated_lease:
        for iteration in range(30):
            with DialogController("F", None, {"servers": servers}) as dialog:
                # Vary when the dialog closes: after a delay of 0 to 2 status requests, sometimes
                # only after the grant, and with or without processing the checkout's result.
                for _ in range(iteration % 3):
                    server.status()
                if iteration % 10 == 9:
                    wait_until(lambda: dialog._calls._pending["attempt"].call.is_done, "the grant")
                if iteration % 2:
                    dialog.advance()

        # F has one seat, so a leak would block this checkout.
        with checkout("F", servers=servers, wait=30):
            assert server.pool()["in_use"] == 1
        wait_until(lambda: server.pool()["in_use"] == server.pool()["queued"] == 0, "the returns")
        assert unrelated_lease.valid


def test_seat_granted_after_cancel_is_released(server, monkeypatch):
    leases = []
    cancelled = threading.Event()

    @wraps(checkout)
    def check_out_slowly(**arguments):
        # Keep a reference, or garbage collection would release the seat and hide a leak.
        leases.append(checkout(**arguments))
        cancelled.wait(WAIT_TIMEOUT_S)
        return leases[0]

    monkeypatch.setattr("palclient.dialog.services.seat_service.checkout", check_out_slowly)

    with DialogController("F", None, {"servers": server.start().servername}) as dialog:
        wait_until(lambda: leases, "the grant")
        dialog.press(ButtonAction.CANCEL)
        assert dialog.take_lease() is None

    cancelled.set()
    wait_until(lambda: server.pool()["in_use"] == 0, "the return")


def test_cancel_leaves_queue(server):
    # Another user takes the only seat.
    server.start().checkout()
    with DialogController("F", None, {"servers": server.servername}) as dialog:
        dialog.press(wait_for_page(dialog, PageKind.QUEUED, "number 1 of 1").cancel)
    wait_until(lambda: server.pool()["queued"] == 0, "the queue is empty")


@pytest.mark.skipif(sys.platform != "linux", reason="would borrow into the user's own folder")
def test_borrowed_seat_is_used_without_waiting_for_server(open_dialog, server):
    with Client(server.start().servername) as client:
        client.borrow("F", for_s=600)
    server.kill()
    with wait_for_lease(open_dialog(servers=server.servername, timeout=600)) as lease:
        assert lease.is_borrowed


def test_excluded_user_is_referred_to_administrator(open_dialog, server):
    server.options_file.write_text("INCLUDE F USER somebody-else\n")
    page = wait_for_page(open_dialog(servers=server.start().servername), PageKind.REFUSED)
    assert page.text.startswith("You are not allowed to use F")
    assert "Ask your administrator" in page.text


def test_unlisted_user_is_told_to_ask_for_place_on_list(open_dialog, server):
    server.write_license(F="permanent 1 USER_BASED")
    server.options_file.write_text("INCLUDE F USER somebody-else\n")
    page = wait_for_page(open_dialog(servers=server.start().servername), PageKind.REFUSED)
    assert "Ask your administrator for a place on the list" in page.text


def test_named_user_is_told_that_other_computer_has_seat(open_dialog, server):
    server.write_license(F="permanent 2 USER_BASED")
    server.options_file.write_text(f'INCLUDE F USER "{getpass.getuser()}"\n')
    server.start().checkout(user=getpass.getuser(), host="{desk}.lan")
    page = wait_for_page(open_dialog(servers=server.servername), PageKind.QUEUED, "number 1 of 1")
    assert "in use on another computer" in page.text
    assert page.text.endswith("The computer that has it is {desk}.lan.")


def test_expired_trial_is_replaced_only_by_valid_license_file(open_dialog, local_license, tmp_path):
    # Prepare one valid license file and three invalid ones.
    valid_file = local_license.write("F").rename(tmp_path / "bought.lic")
    other_computer_file = local_license.write("F", other_machine=True).rename(
        tmp_path / "other.lic"
    )
    tampered_file = tmp_path / "changed.lic"
    tampered_file.write_text(valid_file.read_text().replace(" 1.0 ", " 9.0 "))
    picture = tmp_path / "picture.png"
    picture.write_bytes(b"\x89PNG\0\0\0")

    # Start a 14-day trial, and let it expire.
    trial_content = local_license.write_trial("F", days=14).read_bytes()
    wait_for_lease(open_dialog(**local_license.arguments)).checkin()
    local_license.move_clock(days=15)

    dialog = open_dialog(**local_license.arguments)
    page = wait_for_page(dialog, PageKind.NO_LICENSE, "Computer ID")
    assert page.heading == "Your trial has ended"
    # The copied computer ID is the one that the valid license was issued for.
    assert dialog.press(ButtonAction.COPY_ID) in valid_file.read_text()

    # Each invalid choice is explained, and leaves the installed file unchanged.
    for invalid_file, expected_text in (
        (other_computer_file, "for another computer"),
        (picture, "cannot be read"),
        (tampered_file, "was changed"),
        (tmp_path, "cannot be read"),
    ):
        dialog.press(ButtonAction.CHOOSE_FILE, str(invalid_file))
        assert expected_text in wait_for_page(dialog, PageKind.NO_LICENSE, expected_text).problem
        assert local_license.path.read_bytes() == trial_content

    dialog.press(ButtonAction.CHOOSE_FILE, str(valid_file))
    with wait_for_lease(dialog) as lease:
        assert lease.is_local
    assert local_license.path.read_bytes() == valid_file.read_bytes()


@pytest.mark.parametrize("bom", [b"", b"\xef\xbb\xbf"])
def test_installing_add_on_license_keeps_application_license(
    open_dialog, local_license, tmp_path, bom
):
    add_on_file = tmp_path / "module.lic"
    add_on_file.write_bytes(bom + local_license.write("G").read_bytes())
    local_license.write("F")

    dialog = open_dialog("G", **local_license.arguments)
    wait_for_page(dialog, PageKind.NO_LICENSE, "no license for G")
    dialog.press(ButtonAction.CHOOSE_FILE, str(add_on_file))
    wait_for_lease(dialog).checkin()
    checkout("F", **local_license.arguments).checkin()


def test_failure_to_copy_license_file_is_reported(open_dialog, local_license, tmp_path):
    # A file blocks the creation of the license directory.
    (tmp_path / "taken").write_text("not a folder")
    dialog = open_dialog(
        **local_license.arguments | {"license_file": tmp_path / "taken/license.lic"}
    )
    dialog.press(ButtonAction.CHOOSE_FILE, str(local_license.write("F")))
    wait_for_page(dialog, PageKind.NO_LICENSE, "could not be saved")
    assert "Could not copy" in dialog.press(ButtonAction.COPY_DETAILS)


def test_expired_trial_does_not_suggest_purchase_while_server_is_down(
    open_dialog, local_license, server
):
    local_license.write_trial("F", days=1)
    checkout("F", **local_license.arguments).checkin()
    local_license.move_clock(days=2)

    dialog = open_dialog(servers=server.servername, timeout=2, **local_license.arguments)
    page = wait_for_page(dialog, PageKind.NO_RESPONSE)
    # The purchase advice would be "Ask your supplier for a license."
    assert "supplier" not in page.note
    assert ButtonAction.ENTER_LICENSE in page.buttons


def test_signed_server_refuses_unlicensed_feature_and_queues_for_full_pool(
    open_dialog, server, local_license
):
    """The application also accepts a license file, but none is installed.

    The dialog must show the server's response, and not complain about the missing file.
    """
    # Another user, on host pc7, takes the only seat.
    other_checkout_id = new_checkout_id()
    start_signed_server(server, local_license, Feature("F", seats=1)).checkout(other_checkout_id)
    arguments = {"servers": server.servername, **local_license.arguments}
    wait_for_page(open_dialog("G", **arguments), PageKind.REFUSED, "has no license for G")

    dialog = open_dialog(**arguments)
    assert wait_for_page(dialog, PageKind.QUEUED, "pc7").note == ""
    server.checkin(other_checkout_id)
    wait_for_lease(dialog).checkin()

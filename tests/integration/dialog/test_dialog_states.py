"""The states of the license dialog without a window, against palserver."""
# ruff: noqa: F811 - fixtures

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
from tests.support.fixtures.dialogs import (  # noqa: F401
    environ,
    open_dialog,
    server,
    start_signed_server,
    wait_for_lease,
    wait_for_page,
    write_site_servername,
)
from tests.support.processes.children import WAIT_TIMEOUT_S, wait_until
from tests.support.processes.servers import new_checkout_id

pytestmark = [pytest.mark.real, pytest.mark.long]

KEY = "the-key-of-the-site-0123"


def test_no_page_comes_in_the_first_half_second(open_dialog, monkeypatch):
    monkeypatch.setattr(dialog_controller, "QUIET_S", QUIET_S)
    now = [0.0]
    monkeypatch.setattr(dialog_controller, "monotonic", lambda: now[0])
    dialog = open_dialog(servers="a;b;c")
    now[0] = 0.49
    wait_until(lambda: dialog.advance() or "attempt" not in dialog._calls, "the error")
    assert dialog.advance() is None
    now[0] = 0.5
    assert dialog.advance().server == "@a,@b,@c"


@pytest.mark.parametrize(
    "wrong",
    [{"count": 0}, {"offline": "yes"}, {"publisher_keys": "ab"}, {"wait": -1}, {"servers": ["a"]}],
)
def test_a_mistake_of_the_programmer_is_raised(wrong):
    with pytest.raises(ConfigError):
        DialogController("F", None, wrong)
    with pytest.raises(TypeError, match="servr"):
        DialogController("F", None, {"servr": "a"})


def test_publisher_keys_from_an_iterator_are_checked(open_dialog, server):
    keys, name = [PublisherKey.generate().public], server.start().servername
    dialog = open_dialog(servers=name, publisher_keys=iter(keys), timeout=0)
    wait_for_page(dialog, PageKind.NO_RESPONSE, "no license from the publisher")
    with Client(name, publisher_keys=iter(keys)) as client, pytest.raises(NoServerReachable):
        client.checkout("G", timeout=0)
    list(used_up := iter(keys))
    with pytest.raises(ConfigError, match="exhausted iterator"):
        checkout("G", servers=name, publisher_keys=used_up)


def test_a_typed_server_is_tried_with_the_key_of_the_site_and_saved(open_dialog, server, tmp_path):
    (keys := tmp_path / "keys").write_text(KEY)
    server.start("--access-keys", keys).checkout(
        taken := new_checkout_id(), headers={"Authorization": f"Bearer {KEY}"}
    )
    write_site_servername(tmp_path, "27000@a;27000@b;27000@c", f"LICENSE_ACCESS_KEY={KEY}")
    dialog = open_dialog()
    assert wait_for_page(dialog, PageKind.SERVER, "semicolons").server == "27000@a,27000@b,27000@c"
    dialog.press(ButtonAction.CONNECT, "not a name")
    assert (
        wait_for_page(dialog, PageKind.SERVER, "not a valid license server name").server
        == "not a name"
    )
    dialog.press(ButtonAction.CONNECT, server.servername)
    wait_for_page(dialog, PageKind.QUEUED, "pc7")
    assert str(find_servername().servername) == server.servername
    server.checkin(taken)
    wait_for_lease(dialog).checkin()
    checkout("F").checkin()


@pytest.mark.parametrize("key", [None, "a-wrong-key-0123456789"])
def test_a_missing_or_wrong_key_is_a_refusal_that_shows_no_key(open_dialog, server, tmp_path, key):
    (keys := tmp_path / "keys").write_text(KEY)
    servers = server.start("--access-keys", keys).servername
    dialog = open_dialog(servers=servers, access_key=key)
    page = wait_for_page(dialog, PageKind.REFUSED, "access key")
    assert "wrong-key" not in str(page) + dialog.press(ButtonAction.COPY_DETAILS)
    wait_for_lease(open_dialog(servers=servers, access_key=KEY)).checkin()


def test_a_key_on_the_line_of_the_server_is_not_shown(open_dialog, tmp_path):
    write_site_servername(tmp_path, line := f"27000@lic1LICENSE_ACCESS_KEY={KEY}")
    for dialog, state, words in (
        (open_dialog(), PageKind.REFUSED, "LICENSE_ACCESS_KEY is in the value of SERVERNAME"),
        (open_dialog(servers=line), PageKind.SERVER, "27000@lic1"),
    ):
        shown = str(wait_for_page(dialog, state)) + dialog.press(ButtonAction.COPY_DETAILS)
        assert words in shown
        assert KEY[4:] not in shown


def test_a_saved_server_replaces_that_of_the_site_in_the_running_program(
    open_dialog, server, tmp_path
):
    write_site_servername(tmp_path, "1@127.0.0.1")
    dialog = open_dialog(timeout=0.5)
    wait_for_page(dialog, PageKind.NO_RESPONSE)
    dialog.press(ButtonAction.CONNECT, server.start().servername)
    with wait_for_lease(dialog), checkout("G") as module:
        assert module.valid


def test_a_server_that_does_not_work_is_not_saved(open_dialog, server, tmp_path):
    dialog = open_dialog("OTHER", timeout=0.2)
    wait_for_page(dialog, PageKind.SERVER)
    dialog.press(ButtonAction.CONNECT, server.servername)
    wait_for_page(dialog, PageKind.NO_RESPONSE, server.servername)
    server.start()
    wait_for_page(dialog, PageKind.REFUSED, "no license for OTHER")
    assert not (tmp_path / "user").exists()


def test_the_server_of_the_site_is_not_saved_as_that_of_the_user(open_dialog, server, tmp_path):
    write_site_servername(tmp_path, server.servername)
    dialog = open_dialog()
    dialog.press(ButtonAction.CHANGE_SERVER)
    page = wait_for_page(dialog, PageKind.SERVER, server.servername)
    server.start()
    dialog.press(ButtonAction.CONNECT, page.server)
    wait_for_lease(dialog).checkin()
    assert not (tmp_path / "user").exists()


def test_a_server_that_a_variable_outranks_serves_this_time(open_dialog, server, environ, tmp_path):
    environ["PALCLIENT_SERVERNAME"] = "a;b;c"
    dialog = open_dialog()
    wait_for_page(dialog, PageKind.SERVER, "not be saved")
    dialog.press(ButtonAction.CONNECT, server.start().servername)
    wait_for_lease(dialog).checkin()
    assert not (tmp_path / "user").exists()


def test_a_failed_save_is_told_and_costs_no_seat(open_dialog, server, tmp_path):
    (tmp_path / "user").write_text("not a folder")
    dialog = open_dialog()
    wait_for_page(dialog, PageKind.SERVER)
    dialog.press(ButtonAction.CONNECT, server.start().servername)
    dialog.press(wait_for_page(dialog, PageKind.NOT_SAVED, "could not be saved").cancel)
    with wait_for_lease(dialog) as lease:
        assert lease.valid


def test_after_its_wait_the_user_can_queue_again_and_the_program_hears_it(open_dialog, server):
    server.start().checkout(taken := new_checkout_id())
    events = []
    dialog = open_dialog(servers=server.servername, wait=0, on_event=events.append)
    page = wait_for_page(dialog, PageKind.POOL_FULL, "pc7")
    assert server.pool()["queued"] == 0
    dialog.press(page.default)
    wait_for_page(dialog, PageKind.QUEUED, "number 1 of 1")
    server.checkin(taken)
    with wait_for_lease(dialog):
        wait_until(lambda: {Waiting, Acquired} <= set(map(type, events)), "the events")


def test_the_queue_goes_on_after_a_restart_of_the_server(open_dialog, server):
    server.start().checkout(taken := new_checkout_id())
    dialog = open_dialog(servers=server.servername, timeout=0.5)
    wait_for_page(dialog, PageKind.QUEUED, "number 1")
    server.kill()
    wait_for_page(dialog, PageKind.NO_RESPONSE)
    server.start()
    wait_for_page(dialog, PageKind.QUEUED)
    server.checkin(taken)
    wait_for_lease(dialog).checkin()


def test_giving_up_at_any_moment_leaks_no_seat_and_leaves_other_leases(server):
    servers = server.start().servername
    with checkout("G", servers=servers) as other:
        for moment in range(30):
            with DialogController("F", None, {"servers": servers}) as dialog:
                for _ in range(moment % 3):
                    server.status()
                if moment % 10 == 9:
                    wait_until(lambda: dialog._calls._pending["attempt"].call.is_done, "the grant")
                if moment % 2:
                    dialog.advance()
        with checkout("F", servers=servers, wait=30):
            assert server.pool()["in_use"] == 1
        wait_until(lambda: server.pool()["in_use"] == server.pool()["queued"] == 0, "the returns")
        assert other.valid


def test_a_seat_that_arrives_after_cancel_is_returned(server, monkeypatch):
    leases, cancelled = [], threading.Event()

    @wraps(checkout)
    def check_out_slowly(**arguments):
        # The test keeps the lease, since a dropped one would be returned anyway.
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


def test_after_cancel_the_place_in_the_queue_is_given_up(server):
    server.start().checkout()
    with DialogController("F", None, {"servers": server.servername}) as dialog:
        dialog.press(wait_for_page(dialog, PageKind.QUEUED, "number 1 of 1").cancel)
    wait_until(lambda: server.pool()["queued"] == 0, "the queue is empty")


@pytest.mark.skipif(sys.platform != "linux", reason="would borrow into the user's own folder")
def test_a_borrowed_seat_is_used_before_a_server_is_asked(open_dialog, server):
    with Client(server.start().servername) as client:
        client.borrow("F", for_s=600)
    server.kill()
    with wait_for_lease(open_dialog(servers=server.servername, timeout=600)) as lease:
        assert lease.is_borrowed


def test_an_excluded_user_reads_whom_to_ask(open_dialog, server):
    server.options_file.write_text("INCLUDE F USER somebody-else\n")
    page = wait_for_page(open_dialog(servers=server.start().servername), PageKind.REFUSED)
    assert page.text.startswith("You are not allowed to use F")
    assert "Ask your administrator" in page.text


def test_after_a_trial_only_a_good_file_replaces_it(open_dialog, local_license, tmp_path):
    bought = local_license.write("F").rename(tmp_path / "bought.lic")
    other = local_license.write("F", other_machine=True).rename(tmp_path / "other.lic")
    (changed := tmp_path / "changed.lic").write_text(bought.read_text().replace(" 1.0 ", " 9.0 "))
    (picture := tmp_path / "picture.png").write_bytes(b"\x89PNG\0\0\0")
    trial = local_license.write_trial("F", days=14).read_bytes()
    wait_for_lease(open_dialog(**local_license.arguments)).checkin()
    local_license.move_clock(days=15)

    dialog = open_dialog(**local_license.arguments)
    page = wait_for_page(dialog, PageKind.NO_LICENSE, "Computer ID")
    assert page.heading == "Your trial has ended"
    assert dialog.press(ButtonAction.COPY_ID) in bought.read_text()
    for wrong, words in (
        (other, "for another computer"),
        (picture, "cannot be read"),
        (changed, "was changed"),
        (tmp_path, "cannot be read"),
    ):
        dialog.press(ButtonAction.CHOOSE_FILE, str(wrong))
        assert words in wait_for_page(dialog, PageKind.NO_LICENSE, words).problem
        assert local_license.path.read_bytes() == trial
    dialog.press(ButtonAction.CHOOSE_FILE, str(bought))
    with wait_for_lease(dialog) as lease:
        assert lease.is_local
    assert local_license.path.read_bytes() == bought.read_bytes()


@pytest.mark.parametrize("bom", [b"", b"\xef\xbb\xbf"])
def test_the_license_of_a_module_does_not_cost_that_of_the_program(
    open_dialog, local_license, tmp_path, bom
):
    (module := tmp_path / "module.lic").write_bytes(bom + local_license.write("G").read_bytes())
    local_license.write("F")
    dialog = open_dialog("G", **local_license.arguments)
    wait_for_page(dialog, PageKind.NO_LICENSE, "no license for G")
    dialog.press(ButtonAction.CHOOSE_FILE, str(module))
    wait_for_lease(dialog).checkin()
    checkout("F", **local_license.arguments).checkin()


def test_a_file_that_cannot_be_copied_is_told(open_dialog, local_license, tmp_path):
    (tmp_path / "taken").write_text("not a folder")
    dialog = open_dialog(
        **local_license.arguments | {"license_file": tmp_path / "taken/license.lic"}
    )
    dialog.press(ButtonAction.CHOOSE_FILE, str(local_license.write("F")))
    wait_for_page(dialog, PageKind.NO_LICENSE, "could not be saved")
    assert "Could not copy" in dialog.press(ButtonAction.COPY_DETAILS)


def test_after_a_trial_nobody_is_sent_to_buy_while_the_server_is_down(
    open_dialog, local_license, server
):
    local_license.write_trial("F", days=1)
    checkout("F", **local_license.arguments).checkin()
    local_license.move_clock(days=2)
    dialog = open_dialog(servers=server.servername, timeout=0.2, **local_license.arguments)
    page = wait_for_page(dialog, PageKind.NO_RESPONSE)
    assert "supplier" not in page.note
    assert ButtonAction.ENTER_LICENSE in page.buttons


def test_with_publisher_keys_the_queue_works_and_a_module_not_bought_is_refused(
    open_dialog, server, local_license
):
    start_signed_server(server, local_license, Feature("F", seats=1)).checkout(
        taken := new_checkout_id()
    )
    arguments = {"servers": server.servername, **local_license.arguments}
    wait_for_page(open_dialog("G", **arguments), PageKind.REFUSED, "has no license for G")
    dialog = open_dialog(**arguments)
    assert wait_for_page(dialog, PageKind.QUEUED, "pc7").note == ""
    server.checkin(taken)
    wait_for_lease(dialog).checkin()

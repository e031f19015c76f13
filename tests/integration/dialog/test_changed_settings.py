"""An open dialog whose settings are corrupt or change, without a window and against palserver."""
# ruff: noqa: F811 - fixtures

from itertools import count

import pytest

from palclient import checkout
from palclient.dialog.controller import settings_monitor
from palclient.dialog.controller.dialog_controller import ButtonAction, PageKind
from palclient.file_in_use import call_with_retries
from palclient.issuing import Feature
from tests.support.fixtures.dialogs import (  # noqa: F401
    environ,
    open_dialog,
    server,
    start_signed_server,
    wait_for_lease,
    wait_for_page,
)
from tests.support.processes.children import wait_until
from tests.support.processes.servers import ServerProcess, new_checkout_id

pytestmark = [pytest.mark.real, pytest.mark.long]

SEMICOLONS = "1@127.0.0.1;2@127.0.0.1;3@127.0.0.1"


@pytest.fixture(autouse=True)
def short_intervals(monkeypatch):
    monkeypatch.setattr(settings_monitor, "POLL_INTERVAL_S", 0.02)
    monkeypatch.setattr(settings_monitor, "RETRY_INTERVAL_S", 0.1)


@pytest.fixture(scope="module")
def good(tmp_path_factory):
    """Return the name of a server with free seats."""
    with ServerProcess(tmp_path_factory.mktemp("good") / "server") as server:
        server.write_license(F="permanent 99")
        yield server.start().servername


@pytest.fixture
def deploy(tmp_path):
    def deploy(content, folder="site"):
        """Replace an INI file with these bytes, or with one that has this SERVERNAME."""
        if isinstance(content, str):
            content = f"[License]\nSERVERNAME={content}\n".encode()
        (tmp_path / folder).mkdir(exist_ok=True)
        (new := tmp_path / "new.ini").write_bytes(content)
        # On Windows, this fails while the dialog is reading the file.
        return call_with_retries(lambda: new.replace(tmp_path / folder / "palclient.ini"))

    return deploy


def settle(dialog):
    """Return the page once the dialog has read the current files, and finished any retry."""
    for _ in range(3):
        before = dialog._settings_monitor._snapshot
        wait_until(
            lambda old=before: (
                dialog.advance() is None or dialog._settings_monitor._snapshot is not old
            ),
            "a read",
        )
    wait_until(lambda: dialog.advance() is None or "retry" not in dialog._calls, "the retry")
    assert not dialog.is_done
    return dialog.advance()


@pytest.mark.parametrize("content", [None, SEMICOLONS])
@pytest.mark.parametrize("action", [None, ButtonAction.HELP, ButtonAction.CHANGE_SERVER])
def test_a_deployed_file_brings_a_seat(open_dialog, deploy, good, content, action):
    if content:
        deploy(content)
    wait_for_page(dialog := open_dialog(), PageKind.SERVER)
    if action:
        dialog.press(action)
    deploy(good)
    wait_for_lease(dialog).checkin()


def test_an_error_between_two_reads_does_not_last(open_dialog, deploy, good, monkeypatch):
    monkeypatch.setattr(settings_monitor, "monotonic", lambda: 0.0)
    deploy(good)
    wait_for_page(dialog := open_dialog("OTHER"), PageKind.REFUSED)
    deploy(b"[Lic")
    dialog.press(ButtonAction.RETRY)
    wait_for_page(dialog, PageKind.SERVER)
    deploy(good)
    monkeypatch.setattr(settings_monitor, "monotonic", count(1).__next__)
    wait_for_page(dialog, PageKind.REFUSED)


def test_a_deployed_license_file_is_used(open_dialog, local_license):
    wait_for_page(dialog := open_dialog(**local_license.arguments), PageKind.NO_LICENSE)
    local_license.write("F")
    wait_for_lease(dialog).checkin()


def test_a_deployed_file_wins_over_a_typed_server_that_is_down(
    open_dialog, deploy, good, server, tmp_path
):
    wait_for_page(dialog := open_dialog(timeout=0), PageKind.SERVER)
    dialog.press(ButtonAction.CONNECT, server.servername)
    wait_for_page(dialog, PageKind.NO_RESPONSE)
    deploy(good)
    wait_for_lease(dialog).checkin()
    assert not (tmp_path / "user").exists()


def test_an_untouched_page_shows_the_new_error(open_dialog, deploy, server):
    deploy(SEMICOLONS)
    wait_for_page(dialog := open_dialog(timeout=0), PageKind.SERVER, "semicolons")
    deploy(server.servername)
    assert wait_for_page(dialog, PageKind.NO_RESPONSE, server.servername).problem == ""


@pytest.mark.parametrize("is_edited", [True, False])
def test_a_form_in_use_stays_until_the_new_server_is_up(open_dialog, deploy, server, is_edited):
    wait_for_page(dialog := open_dialog(timeout=0), PageKind.SERVER)
    dialog.on_field_edited() if is_edited else dialog.press(ButtonAction.CHANGE_SERVER)
    before = dialog.advance()
    for content in (SEMICOLONS, b"\x89PNG\0\1", server.servername):
        deploy(content)
        page = settle(dialog)
        assert page.state == PageKind.SERVER
        assert page.input_revision == before.input_revision
    assert (ButtonAction.RETRY if is_edited else ButtonAction.BACK) in page.buttons
    server.start()
    wait_for_lease(dialog).checkin()


def test_the_place_in_the_queue_is_kept_until_other_servers_grant(
    open_dialog, deploy, server, good
):
    server.start().checkout()
    deploy(server.servername)
    before = wait_for_page(dialog := open_dialog(), PageKind.QUEUED, "number 1 of 1")
    for content in (SEMICOLONS, server.servername):
        deploy(content)
        assert settle(dialog).input_revision == before.input_revision
        assert server.pool()["queued"] == 1
    deploy(good)
    wait_for_lease(dialog).checkin()
    wait_until(lambda: server.pool()["queued"] == 0, "the place is given up")


def test_a_missing_file_starts_no_trial_in_the_queue(open_dialog, deploy, server, local_license):
    start_signed_server(server, local_license, Feature("F", seats=1)).checkout(
        taken := new_checkout_id()
    )
    local_license.write_trial("F", shipped=True)
    path = deploy(server.servername)
    wait_for_page(
        dialog := open_dialog(**local_license.arguments), PageKind.QUEUED, "number 1 of 1"
    )
    path.unlink()
    settle(dialog)
    server.checkin(taken)
    with wait_for_lease(dialog) as lease:
        assert not lease.is_trial


def test_a_refusal_is_not_repeated_for_unchanged_settings(open_dialog, deploy, good):
    deploy(good)
    wait_for_page(dialog := open_dialog("OTHER"), PageKind.REFUSED)
    error = dialog._checkout.error
    deploy(good)
    settle(dialog)
    assert dialog._checkout.error is error


def test_a_removed_seat_is_retried_only_after_the_user_has_asked(open_dialog, deploy, server, good):
    deploy(server.start().servername)
    dialog = open_dialog(lease := checkout("F", ttl=1))
    user = server.pool()["holders"][0]["holder"]["user"]
    assert server.run_command("remove", "F", user, "--force").returncode == 0
    wait_for_page(dialog, PageKind.LEASE, "has revoked")
    deploy(good)
    settle(dialog)
    assert not lease.valid
    deploy(SEMICOLONS)
    dialog.press(ButtonAction.RETRY)
    wait_for_page(dialog, PageKind.SERVER)
    settle(dialog)
    deploy(good)
    assert wait_for_page(dialog, PageKind.LEASE, "from your server").problem == ""


@pytest.mark.parametrize("place", ["user", "site", "named"])
@pytest.mark.parametrize(
    "content",
    [
        b"\x89PNG\r\n\x1a\n\0\0\0\rIHDR",
        b"\xff\xfe[\0L",
        "1@127.0.0.1\nTLS=maybe",
        f"{SEMICOLONS}\nTLS=maybe",
        "1@127.0.0.1\nCAFILE=missing.pem",
        "1@127.0.0.1\nPROXY=::",
        "1@127.0.0.1\nSERVERNAME=2@127.0.0.1",
        "1@127.0.0.1LICENSE_ACCESS_KEY=the-key-of-the-site",
        b"\0" * 58,
        b"",
        b"SERVERNAME",
    ],
)
def test_a_corrupt_file_is_named_unless_a_typed_server_helps(
    open_dialog, deploy, good, place, content
):
    path = deploy(content, place)
    dialog = open_dialog(timeout=0, ini=path if place == "named" else None)
    wait_until(lambda: dialog.advance().state is not PageKind.CONNECTING, "the error")
    page = settle(dialog)
    if {ButtonAction.CHANGE_SERVER, ButtonAction.CONNECT} & set(page.buttons):
        dialog.press(ButtonAction.CONNECT, good)
    else:
        assert str(path.parent) in page.facts[0].value
        deploy(good, place)
    wait_for_lease(dialog).checkin()

"""An open license dialog reloads INI files that change, and reports corrupt ones."""

from itertools import count

import pytest

from palclient import checkout
from palclient.dialog.controller import settings_monitor
from palclient.dialog.controller.dialog_controller import ButtonAction, PageKind
from palclient.issuing import Feature
from palclient.platforms.file_in_use import call_with_retries
from tests.support.fixtures.dialogs import start_signed_server, wait_for_lease, wait_for_page
from tests.support.processes.children import wait_until
from tests.support.processes.servers import ServerProcess, new_checkout_id

pytestmark = [pytest.mark.real, pytest.mark.long, pytest.mark.usefixtures("dialog_environ")]

INVALID_SERVERNAME = "1@127.0.0.1;2@127.0.0.1;3@127.0.0.1"


@pytest.fixture(autouse=True)
def short_poll_intervals(monkeypatch):
    monkeypatch.setattr(settings_monitor, "POLL_INTERVAL_S", 0.02)
    monkeypatch.setattr(settings_monitor, "RETRY_INTERVAL_S", 0.1)


@pytest.fixture(scope="module")
def working_servername(tmp_path_factory):
    """The SERVERNAME of a running server with free seats of feature F only."""
    with ServerProcess(tmp_path_factory.mktemp("good") / "server") as server:
        server.write_license(F="permanent 99")
        yield server.start().servername


@pytest.fixture
def deploy_ini(tmp_path):
    def deploy_ini(content, directory="site"):
        """Atomically replace an INI file with raw bytes, or with a SERVERNAME given as str."""
        if isinstance(content, str):
            content = f"[License]\nSERVERNAME={content}\n".encode()
        (tmp_path / directory).mkdir(exist_ok=True)
        temporary_path = tmp_path / "new.ini"
        temporary_path.write_bytes(content)
        # On Windows, this fails while the dialog is reading the file.
        return call_with_retries(
            lambda: temporary_path.replace(tmp_path / directory / "palclient.ini")
        )

    return deploy_ini


def wait_for_reload(dialog):
    """Return the page once the dialog has read the current files, and finished any retry."""
    # The first new snapshots may come from a read that began before the files changed, so wait for
    # three. advance() runs the dialog's pending work, and returns None once it has closed.
    for _ in range(3):
        snapshot = dialog._settings_monitor._snapshot
        wait_until(
            lambda previous=snapshot: (
                dialog.advance() is None or dialog._settings_monitor._snapshot is not previous
            ),
            "a read",
        )
    wait_until(lambda: dialog.advance() is None or "retry" not in dialog._calls, "the retry")
    assert not dialog.is_done
    return dialog.advance()


@pytest.mark.parametrize("initial_servername", [None, INVALID_SERVERNAME])
@pytest.mark.parametrize("action", [None, ButtonAction.HELP, ButtonAction.CHANGE_SERVER])
def test_open_dialog_gets_seat_once_working_ini_is_deployed(
    open_dialog, deploy_ini, working_servername, initial_servername, action
):
    """The server setting is missing or invalid until an administrator deploys a working file.

    The dialog must notice, even if the user has pressed Help or "Change server" (``action``).
    """
    if initial_servername:
        deploy_ini(initial_servername)
    dialog = open_dialog()
    wait_for_page(dialog, PageKind.SERVER)
    if action:
        dialog.press(action)
    deploy_ini(working_servername)
    wait_for_lease(dialog).checkin()


def test_dialog_recovers_from_ini_corrupted_between_two_polls(
    open_dialog, deploy_ini, working_servername, monkeypatch
):
    """The INI file is corrupt during one checkout, and restored before the monitor next polls.

    The monitor sees the same file at both polls, but must still trigger a retry.
    """
    # Freeze the monitor's clock, so that it does not poll.
    monkeypatch.setattr(settings_monitor, "monotonic", lambda: 0.0)
    deploy_ini(working_servername)
    # The server has no feature OTHER, so the REFUSED page shows that it was reached.
    dialog = open_dialog("OTHER")
    wait_for_page(dialog, PageKind.REFUSED)

    deploy_ini(b"[Lic")
    dialog.press(ButtonAction.RETRY)
    wait_for_page(dialog, PageKind.SERVER)

    deploy_ini(working_servername)
    # Let the clock run, so that polling resumes and the server is reached again.
    monkeypatch.setattr(settings_monitor, "monotonic", count(1).__next__)
    wait_for_page(dialog, PageKind.REFUSED)


def test_open_dialog_picks_up_new_license_file(open_dialog, local_license):
    dialog = open_dialog(**local_license.arguments)
    wait_for_page(dialog, PageKind.NO_LICENSE)
    local_license.write("F")
    wait_for_lease(dialog).checkin()


def test_deployed_ini_overrides_entered_server_that_is_down(
    open_dialog, deploy_ini, working_servername, server, tmp_path
):
    dialog = open_dialog(timeout=0)
    wait_for_page(dialog, PageKind.SERVER)
    dialog.press(ButtonAction.CONNECT, server.servername)
    wait_for_page(dialog, PageKind.NO_RESPONSE)
    deploy_ini(working_servername)
    wait_for_lease(dialog).checkin()
    # The entered server was not saved in the user's settings.
    assert not (tmp_path / "user").exists()


def test_unedited_server_form_is_replaced_by_new_error_after_ini_change(
    open_dialog, deploy_ini, server
):
    deploy_ini(INVALID_SERVERNAME)
    dialog = open_dialog(timeout=0)
    wait_for_page(dialog, PageKind.SERVER, "semicolons")
    # The name is valid, but this server is not running.
    deploy_ini(server.servername)
    assert wait_for_page(dialog, PageKind.NO_RESPONSE, server.servername).problem == ""


@pytest.mark.parametrize("is_edited", [True, False])
def test_server_form_in_use_survives_ini_changes_until_checkout_succeeds(
    open_dialog, deploy_ini, server, is_edited
):
    """Reloading the INI file must not discard a form that the user has typed into or opened."""
    dialog = open_dialog(timeout=0)
    wait_for_page(dialog, PageKind.SERVER)
    if is_edited:
        dialog.on_field_edited()
    else:
        dialog.press(ButtonAction.CHANGE_SERVER)
    initial_page = dialog.advance()

    # An invalid name, a corrupt file and a stopped server must not reset the input field.
    for content in (INVALID_SERVERNAME, b"\x89PNG\0\1", server.servername):
        deploy_ini(content)
        page = wait_for_reload(dialog)
        assert page.state == PageKind.SERVER
        # A new input_revision would make the view reset the field.
        assert page.input_revision == initial_page.input_revision
    # The form keeps its buttons. Back is for users who opened it with "Change server".
    assert (ButtonAction.RETRY if is_edited else ButtonAction.BACK) in page.buttons

    # The INI file still names this server, so the next automatic retry succeeds.
    server.start()
    wait_for_lease(dialog).checkin()


def test_dialog_stays_queued_after_ini_change_until_new_server_grants(
    open_dialog, deploy_ini, server, working_servername
):
    # Another user takes the only seat.
    server.start().checkout()
    deploy_ini(server.servername)
    dialog = open_dialog()
    queue_page = wait_for_page(dialog, PageKind.QUEUED, "number 1 of 1")

    # Breaking and restoring the file must neither cancel the queued request nor reset the page,
    # which would change its input_revision.
    for content in (INVALID_SERVERNAME, server.servername):
        deploy_ini(content)
        assert wait_for_reload(dialog).input_revision == queue_page.input_revision
        assert server.pool()["queued"] == 1

    # A second server has a free seat.
    deploy_ini(working_servername)
    wait_for_lease(dialog).checkin()
    wait_until(lambda: server.pool()["queued"] == 0, "the place is given up")


def test_deleting_ini_while_queued_does_not_start_trial(
    open_dialog, deploy_ini, server, local_license
):
    # Another user takes the only seat.
    other_checkout_id = new_checkout_id()
    start_signed_server(server, local_license, Feature("F", seats=1)).checkout(other_checkout_id)
    local_license.write_trial("F", shipped=True)
    path = deploy_ini(server.servername)
    dialog = open_dialog(**local_license.arguments)
    wait_for_page(dialog, PageKind.QUEUED, "number 1 of 1")

    # With no server configured, a new checkout would use the trial. The queued one must not.
    path.unlink()
    wait_for_reload(dialog)
    server.checkin(other_checkout_id)
    with wait_for_lease(dialog) as lease:
        assert not lease.is_trial


def test_denied_checkout_is_not_retried_if_ini_is_rewritten_unchanged(
    open_dialog, deploy_ini, working_servername
):
    deploy_ini(working_servername)
    dialog = open_dialog("OTHER")
    wait_for_page(dialog, PageKind.REFUSED)
    error = dialog._checkout.error
    deploy_ini(working_servername)
    wait_for_reload(dialog)
    # A retry would have produced a new error object.
    assert dialog._checkout.error is error


def test_revoked_seat_is_reclaimed_on_ini_change_only_after_user_retries(
    open_dialog, deploy_ini, server, working_servername
):
    """A changed INI file must not undo an administrator's revocation until the user retries."""
    deploy_ini(server.start().servername)
    lease = checkout("F", ttl=1)
    dialog = open_dialog(lease)
    user = server.pool()["holders"][0]["holder"]["user"]
    assert server.run_command("remove", "F", user, "--force").returncode == 0
    wait_for_page(dialog, PageKind.LEASE, "has revoked")

    deploy_ini(working_servername)
    wait_for_reload(dialog)
    assert not lease.valid

    # The user's retry fails, but the next change of the file now triggers a checkout.
    deploy_ini(INVALID_SERVERNAME)
    dialog.press(ButtonAction.RETRY)
    wait_for_page(dialog, PageKind.SERVER)
    wait_for_reload(dialog)
    deploy_ini(working_servername)
    assert wait_for_page(dialog, PageKind.LEASE, "from your server").problem == ""


@pytest.mark.parametrize("location", ["user", "site", "named"])
@pytest.mark.parametrize(
    "content",
    [
        b"\x89PNG\r\n\x1a\n\0\0\0\rIHDR",
        b"\xff\xfe[\0L",
        "1@127.0.0.1\nTLS=maybe",
        f"{INVALID_SERVERNAME}\nTLS=maybe",
        "1@127.0.0.1\nCAFILE=missing.pem",
        "1@127.0.0.1\nPROXY=::",
        "1@127.0.0.1\nSERVERNAME=2@127.0.0.1",
        "1@127.0.0.1LICENSE_ACCESS_KEY=the-key-of-the-site",
        b"\0" * 58,
        b"",
        b"SERVERNAME",
    ],
)
def test_corrupt_ini_can_be_bypassed_or_its_location_is_shown(
    open_dialog, deploy_ini, working_servername, location, content
):
    """A corrupt INI file must not leave the user stuck.

    Either entering a server works, or the page shows the file's directory and a repair works.
    """
    path = deploy_ini(content, location)
    dialog = open_dialog(timeout=0, ini=path if location == "named" else None)
    wait_until(lambda: dialog.advance().state is not PageKind.CONNECTING, "the error")
    page = wait_for_reload(dialog)

    if {ButtonAction.CHANGE_SERVER, ButtonAction.CONNECT} & set(page.buttons):
        dialog.press(ButtonAction.CONNECT, working_servername)
    else:
        assert str(path.parent) in page.facts[0].value
        deploy_ini(working_servername, location)
    wait_for_lease(dialog).checkin()

"""Work the license dialog without a window: fixtures to import, and the user's steps."""

from contextlib import ExitStack

import pytest

from palclient.dialog.controller import dialog_controller
from palclient.dialog.controller.dialog_controller import ButtonAction, DialogController, PageKind
from palclient.directories import SITE_DIRECTORY, USER_DIRECTORY
from palclient.environment import Environment
from palclient.issuing import PublisherKey, Server, issue_license
from palclient.licenses.machine import machine_ids
from tests.support.processes import wait_until
from tests.support.servers import PalServer


@pytest.fixture
def server(tmp_path):
    with PalServer(tmp_path / "server") as server:
        server.write_license(F="permanent 1 BORROW=720", G="permanent 1")
        yield server


@pytest.fixture(autouse=True)
def environ(tmp_path, monkeypatch):
    """Search only the folders user and site of the test; return the variables."""
    environment = Environment(
        environ={},
        application_directory=lambda: None,
        config_directories=lambda _: (
            (USER_DIRECTORY, str(tmp_path / "user")),
            (SITE_DIRECTORY, str(tmp_path / "site")),
        ),
        registry=tuple,
    )
    for module in ("config.search", "user_settings", "client.connection.config_loader"):
        monkeypatch.setattr(f"palclient.{module}.get_environment", lambda: environment)
    for name in ("XDG_STATE_HOME", "WIN_PD_OVERRIDE_LOCAL_APPDATA"):
        monkeypatch.setenv(name, str(tmp_path / "state"))
    monkeypatch.setattr(dialog_controller, "QUIET_S", 0.0)
    monkeypatch.setattr("palclient.client.default_clients._default_clients", clients := {})
    yield environment.environ
    for client in clients.values():
        client.close()


@pytest.fixture
def begin(server):  # noqa: ARG001 - it ends after the dialogs
    with ExitStack() as stack:

        def begin(what="F", product=None, **given):
            """Begin `acquire` for a feature, or `show_license` for a lease."""
            if isinstance(what, str):
                return stack.enter_context(DialogController(what, None, given, product))
            stack.callback(what.checkin)
            return stack.enter_context(DialogController.for_lease(what, None, product))

        yield begin


def reach(dialog, state, words=""):
    """Return the first page of this state that has these words."""
    pages = []

    def has_come():
        pages[:] = [page := dialog.advance()]
        assert not dialog.is_done
        # Until another thread has read the user's files, a page may lack buttons or ignore one.
        is_reading = "machine-info" in dialog._calls or "settings" in dialog._calls
        return page and page.state is state and words in str(page) and not is_reading

    try:
        wait_until(has_come, f"{state} with {words!r}")
    except AssertionError as error:
        raise AssertionError(f"{error}; the page is {pages}") from None
    return pages[0]


def finish(dialog):
    """Return the lease of `acquire`. The user goes on from the page that thanks."""

    def has_ended():
        if (page := dialog.advance()) and page.state is PageKind.CONFIRMATION:
            dialog.press(page.default)
        return dialog.is_done

    wait_until(has_ended, "the lease")
    return dialog.take_lease()


def find_purchase(page):
    """Return the button or link of a page that opens the shop, or None."""
    return next(
        (
            a
            for a in page.buttons
            if a in (ButtonAction.BUY, ButtonAction.RENEW, ButtonAction.UPGRADE)
        ),
        None,
    )


def open_help(dialog, words=""):
    """Return the page of help, which the present page has to offer."""
    wait_until(lambda: (page := dialog.advance()) and ButtonAction.HELP in page.buttons, "the link")
    dialog.press(ButtonAction.HELP)
    return reach(dialog, PageKind.HELP, words)


def set_site(tmp_path, servername, more=""):
    (tmp_path / "site").mkdir()
    (tmp_path / "site/palclient.ini").write_text(f"[License]\nSERVERNAME={servername}\n{more}")


def sign(server, local_license, *features):
    """Start a server with a license from the publisher of the local licenses."""
    (key := PublisherKey.generate()).save(pem := server.license.with_name("server.pem"))
    own = Server(name=server.host, port=server.port, hostid=machine_ids()[0].hostid, key=key.public)
    text = issue_license(local_license.key, vendor=server.vendor, servers=[own], features=features)
    server.license.write_text(text)
    return server.start("--server-key", pem)

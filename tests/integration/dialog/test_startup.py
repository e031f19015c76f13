"""``acquire`` checks out before it loads the dialog, and hands that checkout to the dialog."""
# ruff: noqa: D102 - stand-ins

import sys
import threading
import time
from collections import deque
from functools import partial

import pytest

from palclient import Product, checkout
from palclient.dialog import startup
from palclient.dialog.loop import acquire_lease, is_dialog_open
from palclient.dialog.pages.model import ButtonAction, PageKind
from palclient.issuing import PublisherKey
from tests.support.processes.children import WAIT_TIMEOUT_S, wait_until
from tests.support.processes.servers import new_checkout_id

pytestmark = pytest.mark.usefixtures("dialog_environ")


class StubDialogView:
    """A dialog view without a GUI toolkit.

    ``on_load`` replaces loading the toolkit. ``on_page`` may return a button to press.
    """

    def __init__(self, on_load=lambda: None, on_page=lambda _: None):
        self.pressed = deque()
        self.pages = []
        self.is_parent_open = True
        self.load = on_load
        self._on_page = on_page
        self._deadline = time.monotonic() + WAIT_TIMEOUT_S

    def run_events(self, duration_ms):
        """Sleep instead of running a GUI event loop; return whether the parent window is open."""
        assert is_dialog_open()
        assert time.monotonic() < self._deadline, self.pages
        time.sleep(duration_ms / 1000)
        return self.is_parent_open

    def draw(self, _title, page):
        """Record the page, and press the button that ``on_page`` returns, if any."""
        self.pages.append(page)
        if action := self._on_page(page):
            self.pressed.append(action)

    def read_field(self):
        return ""

    def close(self):
        pass


def acquire(view, product=None, **arguments):
    """Acquire feature F, using ``view`` in place of a real window."""
    return acquire_lease(lambda: view, startup.InitialCheckout("F", None, arguments, product))


def raise_network_share_error():
    raise OSError("The network path was not found")


class BlockingCheckoutStub:
    """Gets a seat, but only returns it once ``may_return`` is set."""

    def __init__(self):
        # Keeping the leases prevents the garbage collector from hiding a leak.
        self.leases = []
        self.may_return = threading.Event()

    def __call__(self, **arguments):
        lease = checkout(**arguments)
        self.leases.append(lease)
        self.may_return.wait(WAIT_TIMEOUT_S)
        return lease


@pytest.fixture
def slow_checkout(monkeypatch):
    """Make the initial checkout block until ``may_return`` is set, so that the dialog opens."""
    monkeypatch.setattr(startup, "QUIET_S", 0.0)
    slow_checkout = BlockingCheckoutStub()
    monkeypatch.setattr(startup, "checkout", slow_checkout)
    yield slow_checkout
    slow_checkout.may_return.set()


@pytest.fixture
def acquire_expiring_trial(local_license):
    """An ``acquire`` function for a trial that is short enough to trigger the expiry reminder."""
    local_license.write_trial("F", days=3)
    return partial(acquire, product=Product("Sketch"), **local_license.arguments)


def test_dialog_takes_over_slow_checkout_without_repeating_it(server, slow_checkout):
    # The pool has one seat, so a second checkout would queue.
    view = StubDialogView(on_page=lambda _: slow_checkout.may_return.set())
    with acquire(view, servers=server.start().servername) as lease:
        assert [lease] == slow_checkout.leases
        assert lease.valid
        assert {page.state for page in view.pages} == {PageKind.CONNECTING}
        assert server.pool()["in_use"] == 1
        assert server.pool()["queued"] == 0
    assert not is_dialog_open()


def test_acquire_queues_when_initial_checkout_finds_pool_full(server):
    # Another user takes the only seat.
    other_checkout_id = new_checkout_id()
    server.start().checkout(other_checkout_id)

    def release_seat(page):
        if "number 1 of 1" in str(page):
            server.checkin(other_checkout_id)

    with acquire(StubDialogView(on_page=release_seat), servers=server.servername) as lease:
        assert lease.valid


@pytest.mark.parametrize("has_dialog", [False, True])
def test_seat_granted_after_parent_window_closes_is_released(
    server, slow_checkout, monkeypatch, has_dialog
):
    view = StubDialogView()
    # QUIET_S is the delay before the dialog opens.
    monkeypatch.setattr(startup, "QUIET_S", 0.0 if has_dialog else WAIT_TIMEOUT_S)
    run_events = view.run_events
    # Report the parent window as closed once the server has granted the seat.
    view.run_events = lambda duration_ms: run_events(duration_ms) and not slow_checkout.leases

    assert acquire(view, servers=server.start().servername) is None
    slow_checkout.may_return.set()
    wait_until(lambda: server.pool()["in_use"] == 0, "the check-in")


def test_slow_checkout_succeeds_if_dialog_cannot_be_loaded(server, slow_checkout, caplog):
    view = StubDialogView(
        on_load=lambda: slow_checkout.may_return.set() or raise_network_share_error()
    )
    with acquire(view, servers=server.start().servername) as lease:
        assert lease.valid
    assert "cannot load the license dialog: The network path" in caplog.text


def test_denial_raises_import_error_if_dialog_cannot_be_loaded(server, monkeypatch):
    # Another user takes the only seat.
    server.start().checkout()
    # None in sys.modules makes the import fail.
    monkeypatch.setitem(sys.modules, "palclient.dialog.controller.dialog_controller", None)
    with pytest.raises(ImportError):
        acquire(StubDialogView(), servers=server.servername)
    assert server.pool()["queued"] == 0


def test_expiry_reminder_is_shown_on_first_start_but_not_second(
    acquire_expiring_trial, monkeypatch
):
    # Delay the progress window, so that only a reminder can open the dialog.
    monkeypatch.setattr(startup, "QUIET_S", WAIT_TIMEOUT_S)
    for is_due in (True, False):
        # Press Continue on the reminder page, and nothing on other pages.
        view = StubDialogView(
            on_page=lambda page: page.state is PageKind.LEASE and ButtonAction.CONTINUE
        )
        with acquire_expiring_trial(view) as lease:
            assert lease.valid
        assert any("Trial of Sketch" in str(page) for page in view.pages) == is_due


@pytest.mark.parametrize("module", ["controller.dialog_controller", "services.reminder_schedule"])
def test_lease_stays_valid_if_reminder_cannot_be_imported(
    acquire_expiring_trial, monkeypatch, module
):
    # Delay the progress window, so that only a reminder can open the dialog.
    monkeypatch.setattr(startup, "QUIET_S", WAIT_TIMEOUT_S)
    # None in sys.modules makes the import fail.
    monkeypatch.setitem(sys.modules, f"palclient.dialog.{module}", None)
    with acquire_expiring_trial(StubDialogView()) as lease:
        assert lease.valid


def test_lease_stays_valid_if_drawing_reminder_raises_os_error(acquire_expiring_trial):
    view = StubDialogView(
        on_page=lambda page: page.state is PageKind.LEASE and raise_network_share_error()
    )
    with acquire_expiring_trial(view) as lease:
        assert lease.valid
    assert view.pages


def cancel_on_error(page):
    """Return the Cancel action for any page except the initial progress page."""
    return None if page.state is PageKind.CONNECTING else ButtonAction.CANCEL


@pytest.mark.parametrize("source", ["server", "trial", "none"])
def test_missing_cryptography_package_is_reported_once_on_stderr(
    source, server, local_license, monkeypatch, capsys
):
    """Publisher keys need cryptography, whether the source is a server, a trial or neither."""
    local_license.write_trial("F", days=30, shipped=True)
    arguments = {"publisher_keys": local_license.publisher_keys}
    if source == "server":
        arguments["servers"] = server.servername
    elif source == "trial":
        arguments = local_license.arguments

    # Make the import fail, and clear the record of warnings that earlier tests printed.
    monkeypatch.setitem(sys.modules, "cryptography", None)
    monkeypatch.setattr("palclient.messages.logs._printed_warnings", {})

    with monkeypatch.context() as patch:
        patch.setattr("logging.root.handlers", [])  # The application has not configured logging.
        assert acquire(StubDialogView(on_page=cancel_on_error), **arguments) is None

    stderr = capsys.readouterr().err
    assert "cryptography package, which is not installed" in stderr
    assert stderr.count("signing extra") == 1


def test_signing_extra_is_not_mentioned_if_installed_or_unneeded(monkeypatch, caplog):
    """The advice to install the "signing" extra applies only if publisher keys need it."""
    # The keys need cryptography, which is installed.
    acquire(
        StubDialogView(on_page=cancel_on_error), publisher_keys=[PublisherKey.generate().public]
    )
    # Now cryptography cannot be imported, but there are no keys.
    monkeypatch.setitem(sys.modules, "cryptography", None)
    acquire(StubDialogView(on_page=cancel_on_error))
    assert "signing extra" not in caplog.text

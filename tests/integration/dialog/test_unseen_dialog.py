"""If nobody can see the dialog, the log says why the application has no license."""

import pytest

from palclient import Product, Waiting
from palclient.dialog.controller import checkout as checkout_controller
from palclient.dialog.headless import acquire_without_window
from palclient.dialog.pages.model import PageKind
from palclient.dialog.services.key_service import LicenseKeyService
from palclient.dialog.startup import InitialCheckout
from tests.support.fixtures.dialogs import wait_for_page
from tests.support.processes.children import WAIT_TIMEOUT_S, wait_until

pytestmark = pytest.mark.usefixtures("dialog_environ")


def acquire(feature="F", product=None, **arguments):
    return acquire_without_window(InitialCheckout(feature, None, arguments, product))


def test_acquire_without_window_queues_and_renews_keys(server, monkeypatch):
    renewed_leases = []
    monkeypatch.setattr(LicenseKeyService, "start_renewer", renewed_leases.append)
    rival_id = server.start().checkout().body["id"]

    def release_seat(event):
        if isinstance(event, Waiting):
            server.checkin(rival_id)

    product = Product("Sketch", activate=lambda *_: "", renews=True)
    arguments = {"servers": server.servername, "on_event": release_seat, "wait": WAIT_TIMEOUT_S}
    with acquire(product=product, **arguments) as lease:
        assert lease.valid
        assert renewed_leases == [lease]


@pytest.mark.parametrize("feature, wait", [("F", 0), ("F", 0.05), ("UNKNOWN", None)])
def test_acquire_without_window_logs_failure(server, caplog, feature, wait):
    server.start().checkout()
    assert acquire(feature, servers=server.servername, wait=wait) is None
    [record] = caplog.records
    assert record.levelname == "ERROR"
    assert f"no license for {feature}" in record.message


def test_acquire_without_window_logs_due_reminder(local_license, caplog):
    local_license.write_trial("F", days=3)
    with acquire(product=Product("Sketch"), **local_license.arguments) as lease:
        assert f"expires on {lease.license_expires}" in caplog.text


def test_dialog_logs_reminder_that_delays_startup(open_dialog, local_license, caplog):
    local_license.write_trial("F", days=3)
    wait_for_page(open_dialog(product=Product("Sketch"), **local_license.arguments), PageKind.LEASE)
    assert "expires on" in caplog.text


@pytest.mark.long
def test_dialog_logs_each_cause_once(open_dialog, server, caplog, monkeypatch):
    monkeypatch.setattr(checkout_controller, "RETRY_INTERVAL_S", 0.0)
    dialog = open_dialog("UNKNOWN", servers=server.servername, timeout=0)
    wait_for_page(dialog, PageKind.NO_RESPONSE)
    first_error = dialog._checkout.error
    wait_until(lambda: dialog.advance() and dialog._checkout.error is not first_error, "a retry")
    [outage] = caplog.records
    assert outage.levelname == "WARNING"
    assert f"{server.servername}: " in outage.message

    server.start()
    wait_for_page(dialog, PageKind.REFUSED)
    assert dialog._checkout.error.message in caplog.messages[-1]


@pytest.mark.long
def test_queued_dialog_logs_changed_cause(open_dialog, server, caplog):
    server.start().checkout()
    dialog = open_dialog(servers=server.servername)
    wait_for_page(dialog, PageKind.QUEUED, "number 1 of 1")
    assert len(caplog.messages) == 1

    event = Waiting(lease_id="a", position=1, of=1, reason="reserved", detail="It is reserved.")

    def is_new_cause_logged():
        dialog._checkout._seat_service.queue_positions.append(event)
        dialog.advance()
        return event.detail in caplog.text

    wait_until(is_new_cause_logged, "the warning")

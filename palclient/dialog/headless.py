"""Finish ``acquire`` without a window, on a thread where the toolkit cannot create one."""

from __future__ import annotations

from contextlib import suppress

from palclient._api import checkout
from palclient.client.lease import Lease
from palclient.dialog.startup import IMPORT_ERRORS, InitialCheckout, log_expiry_reminder
from palclient.errors import PalError, SeatsTaken
from palclient.messages import logs


def acquire_without_window(startup: InitialCheckout) -> Lease | None:
    """Check out, and queue if allowed. Blocks. On failure, log the error and return None."""
    try:
        lease = _check_out_or_queue(startup)
    except PalError as error:
        message = f"acquire() got no license for {startup.request.label}: {error}"
        if not logs.write("error", "%s", message):  # False if there is no log handler.
            logs.warn_visibly(("acquire-failed", error.message), "%s", message)
        return None
    startup.request.granted = lease.feature
    if startup.may_remind and lease.is_local:
        _log_reminder_if_due(startup, lease)
    return lease


def _check_out_or_queue(startup: InitialCheckout) -> Lease:
    """Try without queuing first, as the dialog does, so that a lapsed key is renewed promptly."""
    check_out = startup.prepare_checkout()
    try:
        return check_out()
    except SeatsTaken:
        if not startup.request.wait_s:
            raise
    lease = checkout(**startup.request.arguments)
    if startup.renews:
        startup.keys.start_renewer(lease)
    return lease


def _log_reminder_if_due(startup: InitialCheckout, lease: Lease) -> None:
    assert startup.product is not None
    with suppress(PalError, *IMPORT_ERRORS):  # A reminder must not cost the user the lease.
        from palclient.dialog.services.reminder_schedule import is_reminder_due

        startup.keys.select_renewer(lease)
        if is_reminder_due(startup.keys, lease, startup.product):
            log_expiry_reminder(lease)

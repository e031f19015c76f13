"""Renew stored keys in the background during a lease from ``acquire``, and update the lease.

``acquire`` bypasses the schedule if no license is available. The dialog then waits 30 seconds, but
still installs a license that arrives later. It also does so before it starts a trial, if a key's
license is expired or missing, or if the user may have bought this newer version. The daily reminder
explains any failure.
"""

from __future__ import annotations

import weakref
from contextlib import suppress

from palclient.client import wall_clock
from palclient.client.lease import Lease
from palclient.client.sources.local.license import LocalLicense
from palclient.errors import PalError
from palclient.keys import keyring as keyring_module
from palclient.keys.keyring import Keyring
from palclient.messages import logs
from palclient.models import LeaseState
from palclient.platforms.clock import monotonic
from palclient.runtime.background import BackgroundCall
from palclient.runtime.polling import repeat, wait_until

TICK_INTERVAL_S = 1.0  # For polling the clock and the lease state.
CHECK_INTERVAL_S = 60.0  # For reading the key file and the license file.
# A laptop has no network right after waking, so its first request would fail every morning.
DELAY_AFTER_WAKE_S = 30.0
# How long startup waits for a renewal, which may make an expiry reminder unnecessary.
STARTUP_RENEWAL_WAIT_S = 0.3
# How long a pending renewal may delay a reminder. Shorter than the check interval.
MAX_REMINDER_DELAY_S = 45.0


class BackgroundKeyRenewer:
    """Checks for due keys every minute and renews them, until the lease is released.

    It uses daemon threads, so a slow activation server does not delay the application's exit.

    Attributes:
        checks: The number of checks that have finished or hung. A reminder may be due after each.
    """

    def __init__(self, keyring: Keyring, lease: Lease, *, may_revive: bool) -> None:
        """Start a timer that ticks every second, and periodically checks for keys to renew.

        If ``may_revive`` is true, a lost lease is reacquired once its license has been renewed.
        """
        # The number of finished checks. The expiry reminder polls this counter.
        self.checks = 0
        self._keyring = keyring
        # A strong reference would keep an abandoned lease from being collected and released.
        self._lease = weakref.ref(lease)
        self._reacquire_if_lost = may_revive
        self._last_check_started_at = wall_clock.read_clock()
        self._last_tick_at = monotonic()
        # The start time of the last check that ran to completion.
        self._last_completed_check_at = self._last_check_started_at
        self._paused_until = 0.0
        self._reminder_delayed_since: float | None = None
        self._check = BackgroundCall(self._renew)  # The current or most recent check.
        repeat(self._tick, TICK_INTERVAL_S, "palclient-license-renewal")

    def find_lease(self) -> Lease | None:
        """Return the lease, or None if it has been released or garbage collected."""
        lease = self._lease()
        is_gone = lease is None or lease.state in (LeaseState.RETURNED, LeaseState.FOREIGN)
        return None if is_gone else lease

    def should_delay_reminder(self) -> bool:
        """Return whether to postpone an expiry reminder because a renewal may make it unnecessary.

        Blocks for up to `STARTUP_RENEWAL_WAIT_S`. The total delay is at most
        `MAX_REMINDER_DELAY_S`, even if the activation server never responds.
        """
        is_check_done = wait_until(lambda: self._check.is_done, STARTUP_RENEWAL_WAIT_S)
        now = wall_clock.read_clock()
        # A computer that has just woken from sleep has not checked for renewals yet.
        is_overdue = abs(now - self._last_completed_check_at) > 2 * CHECK_INTERVAL_S
        if is_check_done and not is_overdue and not self._keyring.is_call_in_progress():
            self._reminder_delayed_since = None
            return False
        # Start timing the delay. A very old start time is left over from an earlier reminder.
        delayed_since = self._reminder_delayed_since
        if delayed_since is None or abs(now - delayed_since) > 10 * CHECK_INTERVAL_S:
            delayed_since = now
            self._reminder_delayed_since = now
        return abs(now - delayed_since) < MAX_REMINDER_DELAY_S

    def _tick(self) -> bool:
        """Start a renewal check if one is due. Return False to stop once the lease is gone."""
        if self.find_lease() is None:
            return False
        now = monotonic()
        wall_time = wall_clock.read_clock()
        # A long gap between ticks means that the computer slept. Let the network come back first.
        if now - self._last_tick_at > DELAY_AFTER_WAKE_S:
            self._paused_until = now + DELAY_AFTER_WAKE_S
        self._last_tick_at = now
        is_paused = now < self._paused_until
        if not is_paused and is_check_due(self._keyring, self._last_check_started_at, wall_time):
            self._last_check_started_at = wall_time
            if not self._check.is_done:
                # The previous check is hung. Count it as finished, because the expiry reminder
                # waits for this counter to change.
                self.checks += 1
            # Use a new thread, so that a hung request does not block the next one.
            with suppress(RuntimeError):  # Out of threads, or the interpreter is exiting.
                self._check = BackgroundCall(self._renew)
        return True

    def _renew(self) -> None:
        """Renew the keys that are due, then switch the lease to the best available license."""
        started_at = wall_clock.read_clock()
        try:
            if (lease_state := self._read_lease_state()) is not None:
                self._keyring.renew_due(**lease_state, limit_s=keyring_module.RENEWAL_TIMEOUT_S)
            # Even if nothing was due, another process may have renewed the license.
            if (lease := self.find_lease()) is not None:
                switch_to_best_license(self._keyring, lease, may_revive=self._reacquire_if_lost)
        except Exception as error:
            # Log it here, because nobody reads this thread's result.
            logs.write("error", "the license was not renewed: %s", type(error).__name__)
            raise
        finally:
            self._last_completed_check_at = started_at
            self.checks += 1

    def _read_lease_state(self) -> dict[str, bool] | None:
        """Return the lease's `get_renewal_arguments`, or None if the lease is gone.

        This keeps the caller from holding a reference to the lease during a slow request.
        """
        lease = self.find_lease()
        return None if lease is None else get_renewal_arguments(lease)


def switch_to_best_license(keyring: Keyring, lease: Lease, *, may_revive: bool) -> None:
    """Move a lease on a node-locked license or trial to the best license now installed. Blocks.

    If the lease has been lost, it is reacquired only if ``may_revive`` is true.
    """
    # Leave floating and borrowed seats alone, because the user may have chosen them.
    if not keyring.keys or not lease.is_local:
        return
    best_license = keyring.find_license()
    if best_license is None:
        return
    should_refresh = _has_different_terms(lease, best_license) if lease.valid else may_revive
    if should_refresh:
        with suppress(PalError):
            lease.refresh()


def is_check_due(keyring: Keyring, checked_at: float, now: float) -> bool:
    """Return whether the check interval has passed or a renewal has become due."""
    return abs(now - checked_at) >= CHECK_INTERVAL_S or checked_at < keyring.next_call_at <= now


def get_renewal_arguments(lease: Lease | None) -> dict[str, bool]:
    """Return the ``Keyring.renew_due`` arguments that describe the current lease."""
    is_on_trial = lease is not None and lease.is_trial
    is_met = lease is not None and lease.valid and not is_on_trial
    return {"is_met": is_met, "is_on_trial": is_on_trial}


def _has_different_terms(lease: Lease, local_license: LocalLicense) -> bool:
    """Return whether a license's terms differ from the lease's current terms.

    Used to avoid needless refreshes, each of which sends the application an event.
    """
    line = local_license.line
    terms = (local_license.last_day, line.version, line.attribute("VENDOR_STRING") or "")
    return lease.is_trial or terms != (lease.license_expires, lease.version, lease.vendor_string)


def switch_from_removed_license(lease: Lease) -> None:
    """Move a lease off a deactivated license to a seat or trial, or else mark it as lost."""
    if not lease.is_local:
        return
    try:
        lease.refresh()
    except PalError:
        # A failed refresh keeps the current license and never falls back to the trial.
        _expire_local_license(lease)


def _expire_local_license(lease: Lease) -> None:
    """Expire the lease's node-locked license immediately."""
    leases = lease._session.leases  # noqa: SLF001 - the same package
    record = lease._record  # noqa: SLF001 - the same package
    with leases.lock:
        if record.grant.is_local:
            leases.shorten(record, max(0.0, record.valid_until - monotonic()))
    leases.update_states(monotonic())
    leases.wake()

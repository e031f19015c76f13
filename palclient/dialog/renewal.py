"""When a program calls the shop with its kept key, and how its lease follows."""

from __future__ import annotations

import weakref
from contextlib import suppress
from functools import partial

from palclient import logs
from palclient.client import wall_clock
from palclient.client.lease import Lease
from palclient.client.local.license import LocalLicense
from palclient.dialog.kept_keys import KeptKey, Outcome
from palclient.dialog.shop import Shop, ShopUnreachable
from palclient.errors import PalError
from palclient.models import LeaseState
from palclient.platforms.clock import monotonic
from palclient.runtime.background import BackgroundCall
from palclient.runtime.polling import repeat, wait_until

# How often the thread reads the date and the state of the lease, and how often it reads files.
TICK_S, LOOK_S = 1.0, 60.0
# A laptop that wakes has no network at first. The day's call would fail every morning.
WAKING_S = 30.0
# How long a user without a license waits for the shop. A later answer is still installed.
ATTEMPT_S = 30.0
# How long a reminder is held back for the answer that may make it needless.
REMINDER_S = 0.3


def try_kept_key(shop: Shop) -> None:
    """Renew now, whatever the daily limit. Blocks for the shop; the outcome is in ``shop.kept``."""
    if (kept := shop.claim_attempt()) is None:
        return
    call = BackgroundCall(partial(shop.renew, kept))
    if wait_until(lambda: call.is_done, ATTEMPT_S):
        call.take()
    else:
        shop.note_failure(kept, ShopUnreachable(f"activate has not returned in {ATTEMPT_S:g} s."))


class DailyRenewal:
    """Renews in the background from now on, until the lease is returned or dropped.

    The threads are daemons, so a slow shop does not delay the exit of the program.
    """

    def __init__(self, shop: Shop, lease: Lease, *, may_revive: bool) -> None:
        self._shop = shop
        # A lease that the program drops is returned, which a strong reference would prevent.
        self._lease = weakref.ref(lease)
        self._may_revive = may_revive
        self._looked_at, self._ticked_at = wall_clock.read_clock(), monotonic()
        self._rests_until = 0.0
        self._first_look = BackgroundCall(self._look)
        repeat(self._tick, TICK_S, "palclient-license-renewal")

    def holds_back_reminder(self, left_s: float, remind_s: float) -> bool:
        """Return whether the answer of the shop may yet make a reminder needless. Blocks briefly.

        That is so if the shop has accepted the key last, before the last days of the license began.
        """
        wait_until(lambda: self._first_look.is_done, REMINDER_S)
        kept = self._shop.kept
        if kept is None or kept.is_answered or kept.outcome is not Outcome.ACCEPTED:
            return False
        return kept.answered_at < wall_clock.read_clock() + left_s - remind_s

    def _tick(self) -> bool:
        if self._find_lease() is None:
            return False
        now, by_date = monotonic(), wall_clock.read_clock()
        if now - self._ticked_at > WAKING_S:
            self._rests_until = now + WAKING_S
        self._ticked_at = now
        if now >= self._rests_until and abs(by_date - self._looked_at) >= LOOK_S:
            self._looked_at = by_date
            # On another thread, so that a call that hangs does not prevent tomorrow's call.
            with suppress(RuntimeError):  # no thread is left, or the program is exiting
                BackgroundCall(self._look)
        return True

    def _look(self) -> None:
        try:
            if (kept := self._claim()) is not None:
                self._shop.renew(kept)
            # Also without a call: another program of the user may have made the day's call.
            if self._shop.kept is not None and (lease := self._find_lease()) is not None:
                self._take_up(lease)
        except Exception as error:
            # Nobody takes the result of this thread.
            logs.write("error", "the license is not renewed: %s", type(error).__name__)
            raise

    def _claim(self) -> KeptKey | None:
        lease = self._find_lease()
        return None if lease is None else self._shop.claim_renewal(has_trial=lease.is_trial)

    def _take_up(self, lease: Lease) -> None:
        # A seat or a loan is kept: the user may have chosen it. The file follows when it ends.
        if not lease.is_local or (found := self._shop.find_license()) is None:
            return
        if _differs(lease, found) if lease.valid else self._may_revive:
            with suppress(PalError):
                lease.refresh()

    def _find_lease(self) -> Lease | None:
        lease = self._lease()
        has_ended = lease is None or lease.state in (LeaseState.RETURNED, LeaseState.FOREIGN)
        return None if has_ended else lease


def _differs(lease: Lease, found: LocalLicense) -> bool:
    """Return whether the program would see a change. Each move of a lease is an event."""
    line = found.line
    terms = (found.last_day, line.version, line.attribute("VENDOR_STRING") or "")
    return lease.is_trial or terms != (lease.license_expires, lease.version, lease.vendor_string)


def leave_removed_license(lease: Lease) -> None:
    """Move a lease whose license has been removed to its next source; without one it is lost."""
    if not lease.is_local:
        return
    try:
        lease.refresh()
    except PalError:
        # A refresh that fails leaves the present license in force, and never goes to the trial.
        _end_local_license(lease)


def _end_local_license(lease: Lease) -> None:
    leases, record = lease._session.leases, lease._record  # noqa: SLF001 - the same package
    with leases.lock:
        if record.grant.is_local:
            leases.shorten(record, max(0.0, record.valid_until - monotonic()))
    leases.update_states(monotonic())
    leases.wake()

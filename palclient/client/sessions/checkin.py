"""Check in a session's seats, either for one lease or for all of them on close."""

from __future__ import annotations

from collections.abc import Callable

from palclient.client.connection.route import LicenseServerRoute
from palclient.core.checkout import CheckinResult, send_checkin
from palclient.core.failover.routing import RequestRoutingContext
from palclient.core.flow import Flow
from palclient.core.leases.lease_table import LeaseTable
from palclient.core.wire.protocol import MAX_IDS
from palclient.events import Event, Returned
from palclient.platforms.clock import monotonic

# After this timeout, the renewal thread retries the check-in in the background.
CHECKIN_TIMEOUT_S = 2.0
# Just long enough to send the request to unresponsive servers, so that an application with several
# leases does not wait `CHECKIN_TIMEOUT_S` for each one.
UNRESPONSIVE_CHECKIN_TIMEOUT_S = 0.03


class CheckinQueue:
    """Sends a session's check-ins to the servers and emits ``Returned`` events."""

    def __init__(
        self,
        leases: LeaseTable,
        context: RequestRoutingContext,
        emit_event: Callable[[Event], None],
        start_retries: Callable[[], None],
        *,
        get_route: Callable[[], LicenseServerRoute],
        has_servers: bool,
    ) -> None:
        """Set up the sending of check-ins, which release seats on the license servers.

        ``start_retries`` starts the thread that retries each queued check-in until a master
        confirms it. With ``has_servers=False``, no requests are sent.
        """
        self._has_servers = has_servers
        self._leases = leases
        self._context = context
        self._get_route = get_route
        self._emit_event = emit_event
        self._start_retries = start_retries
        # Checkouts in flight, which a master may already have granted.
        self.pending_checkout_ids: set[str] = set()
        # The deadline for checking in all seats. Set when the session starts to close.
        self.close_deadline = 0.0

    @property
    def has_pending(self) -> bool:
        """Whether a closing session still has seats to check in, and time left to do so.

        Checkouts in flight count too, because their grant may be on its way.
        """
        has_seats = self._has_servers and bool(
            self.pending_checkout_ids or self._leases.pending_checkins
        )
        return has_seats and monotonic() < self.close_deadline

    def send(self, checkout_id: str) -> Flow[CheckinResult]:
        """Check in the seats of one checkout, waiting at most `CHECKIN_TIMEOUT_S`."""
        return self._send_batch((checkout_id,), monotonic() + CHECKIN_TIMEOUT_S)

    def _send_batch(
        self, ids: tuple[str, ...], deadline: float, *, is_background: bool = False
    ) -> Flow[CheckinResult]:
        """Send a check-in request, without blocking the application on unresponsive servers."""
        route = self._get_route()
        now = monotonic()
        use_short_timeout = route.is_unresponsive and not is_background
        if use_short_timeout:
            # Try briefly first. Use the full timeout only if the servers turn out to be back.
            timeout_s = min(UNRESPONSIVE_CHECKIN_TIMEOUT_S, deadline - now)
            result = yield from send_checkin(ids, self._context, now=now, timeout_s=timeout_s)
            if route.is_unresponsive or result.ids.issuperset(ids):
                return result
            now = result.now
        result = yield from send_checkin(ids, self._context, now=now, timeout_s=deadline - now)
        # Mark the servers as down only if they confirmed nothing despite a reasonably long wait.
        elapsed_s = result.now - now
        if not result.ids and elapsed_s > CHECKIN_TIMEOUT_S / 2:
            route.mark_unresponsive()
        return result

    def finish(self, lease_id: str, checkout_id: str, *, is_confirmed: bool = False) -> None:
        """Emit a lease's ``Returned`` event, and queue a retry if the check-in is unconfirmed.

        ``checkout_id`` is the ID under which the servers know the lease.
        """
        if not is_confirmed:
            self.queue_checkin(checkout_id)
        self._emit_event(Returned(lease_id=lease_id, confirmed=is_confirmed))

    def queue_checkin(self, checkout_id: str) -> None:
        """Queue a check-in for the renewal thread to send and retry."""
        if self._has_servers:
            self._leases.queue_checkin(checkout_id, now=monotonic())
            self._start_retries()

    def send_all(self, deadline: float, *, is_background: bool) -> Flow[None]:
        """Check in all leases and in-flight checkouts when the session closes.

        If an in-flight checkout reaches the master after its check-in, the master rejects it.
        """
        deadline = min(deadline, self.close_deadline)
        leases = self._leases
        # Copy the set first, because other threads modify it.
        in_flight_ids = tuple(self.pending_checkout_ids)
        ids = tuple(dict.fromkeys((*in_flight_ids, *leases.list_checkout_ids())))  # Deduplicate.
        # Only leases that are still in the table need a ``Returned`` event.
        records = [record for lease_id in ids if (record := leases.remove(lease_id))]
        for record in records:
            # Queue the check-in before sending it, so that it is still pending after a timeout.
            leases.queue_checkin(record.grant.id, now=monotonic())
        confirmed_ids = yield from self._send_in_batches(ids, deadline, is_background=is_background)
        for record in records:
            is_confirmed = record.grant.id in confirmed_ids
            self._emit_event(Returned(lease_id=record.id, confirmed=is_confirmed))

    def _send_in_batches(
        self, ids: tuple[str, ...], deadline: float, *, is_background: bool
    ) -> Flow[frozenset[str]]:
        """Send check-ins in batches until the deadline, and return the confirmed IDs."""
        confirmed_ids = frozenset[str]()
        while self._has_servers and ids and monotonic() < deadline:
            batch = ids[:MAX_IDS]
            ids = ids[MAX_IDS:]
            result = yield from self._send_batch(batch, deadline, is_background=is_background)
            self._leases.confirm_checkins(result.ids)
            confirmed_ids |= result.ids
        return confirmed_ids

"""Send the requests that borrow, extend or return a seat, and retry them in the background."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress

from palclient.client.sessions.session import ClusterSession
from palclient.core import error_messages
from palclient.core.checkout import sleep
from palclient.core.failover.dispatch import send_to_master
from palclient.core.failover.retry import RetryPolicy
from palclient.core.failover.routing import MasterResponse, MasterUnavailableResult
from palclient.core.flow import Flow, FlowStep
from palclient.core.seat_files import BorrowedSeatRecord
from palclient.core.wire.protocol import (
    CheckinReply,
    CheckinRequest,
    CheckoutRequest,
    RenewReply,
    RenewRequest,
    Request,
)
from palclient.errors import CheckoutDenied, ClientClosed, ConfigError, PalError
from palclient.messages import logs
from palclient.platforms.clock import monotonic

# The timeout for each background attempt to finish an operation.
RECONCILE_TIMEOUT_S = 2.0
INITIAL_RETRY_DELAY_S = 0.1
MAX_RETRY_DELAY_S = 15.0
POLL_INTERVAL_S = 0.02


class BorrowRequestSender:
    """Sends the requests of one borrow, extension or return to the master, under one deadline."""

    def __init__(
        self,
        session: ClusterSession,
        policy: RetryPolicy,
        timeout_s: float = RECONCILE_TIMEOUT_S,
        on_no_response: Callable[[], bool] | None = None,
    ) -> None:
        """Start the ``timeout_s`` that all requests about one borrowed seat share.

        ``on_no_response`` is called while no master responds, and returns True to abort a request.
        """
        self._on_no_response = on_no_response or session.config_monitor.on_background_timeout
        self.session = session
        self.policy = policy
        # With a timeout of 0, each request tries each server once, within the default time limit.
        self._try_once = timeout_s <= 0
        self._deadline = monotonic() + (timeout_s or RECONCILE_TIMEOUT_S)

    def send(self, request: Request) -> Flow[MasterResponse | MasterUnavailableResult]:
        """Send a request to the master, and return its response or the failed attempts."""
        context = self.session.create_request_context(self.policy, self._on_no_response)
        return send_to_master(
            request, context, now=monotonic(), deadline=self._deadline, once=self._try_once
        )

    def return_seat(self, seat_id: str, feature: str) -> Flow[None]:
        """Return a borrowed seat. Raises PalError unless a master confirms the return."""
        request = CheckinRequest(ids=(seat_id,), features={seat_id: feature})
        result = yield from self.send(request)
        if not (isinstance(result, MasterResponse) and isinstance(result.reply, CheckinReply)):
            raise make_request_error(request, result)

    def query_seats(self, ids: Sequence[str], feature: str) -> Flow[RenewReply]:
        """Ask the master whether these borrowed seats still exist. Raises PalError.

        This uses a renewal request, which has no effect on a borrowed seat.
        """
        request = RenewRequest(ids=tuple(ids), features=dict.fromkeys(ids, feature))
        result = yield from self.send(request)
        if isinstance(result, MasterResponse) and isinstance(result.reply, RenewReply):
            return result.reply
        raise make_request_error(request, result)

    def wait_for(self, is_ready: Callable[[], bool]) -> Flow[bool]:
        """Poll until ``is_ready()`` is true. Returns False if the deadline passes first."""
        while not is_ready():
            if (now := monotonic()) >= self._deadline:
                return False
            yield from sleep(now, now + POLL_INTERVAL_S)
        return True

    def wait_for_lock(self, try_lock: Callable[[], bool], feature: str) -> Flow[None]:
        """Poll ``try_lock`` until it succeeds. Raises ConfigError if the deadline passes first."""
        if not (yield from self.wait_for(try_lock)):
            raise ConfigError(
                f"The {feature} seat is currently being borrowed, extended or returned.",
                advice="Try again after a license server has responded to that request.",
                reason="loan-busy",
            )

    def retry_in_background(
        self,
        attempt: Callable[[BorrowRequestSender], Flow[None]],
        on_done: Callable[[], None] = lambda: None,
    ) -> None:
        """Retry ``attempt`` on the renewal thread until it succeeds, then call ``on_done``.

        The thread stops when the client closes or has had no leases for a few seconds. The retries
        then stop too, and ``on_done`` is still called.
        """
        if not self.session.is_inherited:
            self.session.submit(self._retry_with_backoff(attempt, on_done))

    def _retry_with_backoff(
        self, attempt: Callable[[BorrowRequestSender], Flow[None]], on_done: Callable[[], None]
    ) -> Flow[None]:
        """Retry ``attempt`` with exponential backoff until it succeeds or the client closes."""
        delay_s = INITIAL_RETRY_DELAY_S
        with suppress(ClientClosed):
            try:
                yield FlowStep()  # A no-op: the scheduler primes each task to its first yield.
                while True:
                    try:
                        return (yield from attempt(BorrowRequestSender(self.session, self.policy)))
                    except ClientClosed:
                        raise
                    except Exception as error:  # noqa: BLE001 - custom transports can raise anything
                        message = getattr(error, "message", error)  # Without advice to act.
                        logs.write("debug", "A borrow operation failed, retrying: %s", message)
                    # The servers may have moved, so check the configuration for new addresses.
                    self.session.config_monitor.on_background_timeout()
                    now = monotonic()
                    yield from sleep(now, now + delay_s)
                    delay_s = min(2 * delay_s, MAX_RETRY_DELAY_S)
            finally:
                on_done()


def make_request_error(
    request: Request, result: MasterResponse | MasterUnavailableResult
) -> PalError:
    """Return the error for a request that got no response, or an unexpected one."""
    if isinstance(result, MasterResponse):
        return error_messages.make_unexpected_reply_error(request, result.reply)
    return error_messages.make_unavailable_error(request, result)


def make_borrow_error(
    request: CheckoutRequest, result: MasterResponse | MasterUnavailableResult
) -> PalError:
    """Return the error for a borrow request that was denied or got no response."""
    error = error_messages.make_checkout_error(request, result, master_responded=False)
    if isinstance(error, CheckoutDenied):
        error._is_for_loan = True  # noqa: SLF001
    return error


def make_wrong_cluster_error(seat: BorrowedSeatRecord, node: str) -> ConfigError:
    """Return the error for an attempt to return a seat to servers that did not issue it."""
    return ConfigError(
        f"Cannot return the {seat.feature} seat to {node}: it was borrowed from another triad.",
        advice="The seat stays borrowed. Specify the servers that it was borrowed from.",
        reason="loan-other-servers",
    )

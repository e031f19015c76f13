"""Avoid repeating a wrong proxy password, which would lock the user's directory account."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from math import inf

from palclient.core.flow import PROXY_LOGIN_DETAIL, FailureKind
from palclient.formats.proxy import HttpProxy
from palclient.platforms.clock import monotonic
from palclient.transport.background_request import BackgroundHttpRequest, ExchangeResult
from palclient.transport.failures import TransportError

# The limits for waiting on another request, since the proxy is silent while a port drops packets.
MAX_WAIT_S = 2.0
MAX_TIMEOUT_SHARE = 0.75
POLL_INTERVAL_S = 0.002


class ProxyLogin:
    """The proxy login for one license server, on all of its ports. Thread-safe.

    Until the proxy has accepted the password, requests take turns. After a refusal, they fail
    without being sent, for the refusal's ``retry_after_s``. An accepted password gets one retry.
    """

    def __init__(self, proxy: HttpProxy) -> None:
        self._proxy = proxy
        self._is_accepted = False
        self._refusal = (-inf, "")  # When the pause ends, and the error's detail.
        self._turn = threading.Lock()  # Polled, because waiting for it could block gevent's hub.

    def send(
        self, exchange: BackgroundHttpRequest, fetch: Callable[[], ExchangeResult]
    ) -> ExchangeResult:
        """Return the result of ``fetch``, or else the recent refusal. Blocks."""
        now = monotonic()
        timeout_s = exchange.pending.response_deadline - now
        wait_until = now + min(MAX_WAIT_S, MAX_TIMEOUT_SHARE * timeout_s)
        has_turn = False
        while not (self._is_accepted or has_turn) and monotonic() < wait_until:
            if not (has_turn := self._turn.acquire(blocking=False)):
                time.sleep(POLL_INTERVAL_S)
        try:
            retry_at, detail = self._refusal
            if (pause_s := retry_at - monotonic()) > 0:
                exchange.proxy = str(self._proxy)
                exchange.connected = True  # Otherwise, the proxy is reported as unreachable.
                return TransportError(FailureKind.GATEWAY, detail, retry_after_s=pause_s)
            was_accepted = self._is_accepted  # An overlapping request may be refused first.
            result = fetch()
            self._record(result, was_accepted=was_accepted)
            return result
        finally:
            if has_turn:
                self._turn.release()

    def _record(self, result: ExchangeResult, *, was_accepted: bool) -> None:
        if isinstance(result, TransportError) and PROXY_LOGIN_DETAIL in result.detail:
            if was_accepted:
                result.retry_after_s = 0.0  # A spurious refusal must not cost a seat.
            self._refusal = (monotonic() + result.retry_after_s, result.detail)
            self._is_accepted = False
        elif not isinstance(result, TransportError) or result.kind is FailureKind.GATEWAY:
            self._is_accepted = True

"""Connection checks, rate limiting and session cookies for console logins."""

from __future__ import annotations

import secrets
from collections import deque
from hashlib import sha256
from urllib.parse import urlsplit

from itsdangerous import BadData, URLSafeTimedSerializer
from starlette.requests import Request

from palserver import clock
from palserver.model.addresses import is_loopback
from palserver.model.timing import HOUR_S
from palserver.state_dir.password import PasswordHash

SESSION_TTL_S = 12 * HOUR_S

ATTEMPTS_BEFORE_LOCKOUT = 5
MIN_LOCKOUT_S = 15.0
MAX_LOCKOUT_S = 900.0
MAX_REMOTE_ATTEMPTS_PER_MINUTE = 30
"""The limit for all remote clients combined. Each attempt takes a quarter of a second to hash."""

LOCAL_CLIENT = "direct"
"""The throttling key shared by all clients on this machine."""

_PROXY_HEADERS = ("forwarded", "x-forwarded", "x-real-ip", "x-client-ip", "x-original", "via")


def is_local_request(request: Request) -> bool:
    """Return whether a request comes from this machine, rather than through a local proxy."""
    try:
        host = urlsplit(f"//{request.headers.get('host', '')}").hostname or ""
    except ValueError:
        return False
    return (
        request.client is not None
        and is_loopback(request.client.host)
        and (host == "localhost" or is_loopback(host))
        and not any(name.startswith(_PROXY_HEADERS) for name in request.headers)
    )


def has_tls(request: Request) -> bool:
    """Return whether the client uses TLS, either directly or as reported by a trusted proxy."""
    return bool(request.scope["scheme"] == "https")


class LoginThrottle:
    """Rate-limits login attempts, with exponential backoff for each address."""

    def __init__(self) -> None:
        self._attempts: dict[str, tuple[int, float]] = {}
        self._remote_times: deque[float] = deque(maxlen=MAX_REMOTE_ATTEMPTS_PER_MINUTE)

    def try_attempt(self, address: str) -> float:
        """Count a login attempt and return 0, or return the seconds to wait if it is rate-limited.

        Call this before checking the password, so that parallel attempts cannot bypass the limit.
        """
        now = clock.elapsed_s()
        self._prune_inactive_addresses(now)
        attempts, locked_until = self._attempts.get(address, (0, now))
        # The global limit exempts local clients, so remote ones cannot lock the administrator out.
        is_remote = address != LOCAL_CLIENT
        if is_remote and len(self._remote_times) == MAX_REMOTE_ATTEMPTS_PER_MINUTE:
            locked_until = max(locked_until, self._remote_times[0] + 60)
        if locked_until > now:
            return locked_until - now
        attempts += 1
        lockout_s = 0.0
        if attempts >= ATTEMPTS_BEFORE_LOCKOUT:
            exponent = min(attempts - ATTEMPTS_BEFORE_LOCKOUT, 10)
            lockout_s = min(MIN_LOCKOUT_S * 2**exponent, MAX_LOCKOUT_S)
        self._attempts[address] = (attempts, now + lockout_s)
        if is_remote:
            self._remote_times.append(now)
        return 0.0

    def _prune_inactive_addresses(self, now: float) -> None:
        self._attempts = {
            address: (attempts, locked_until)
            for address, (attempts, locked_until) in self._attempts.items()
            if locked_until + HOUR_S > now
        }

    def reset(self, address: str) -> None:
        """Clear an address's attempts after a successful login."""
        self._attempts.pop(address, None)


class SessionManager:
    """Issues signed session cookies, which a restart or password change invalidates.

    Each session has a random token, which also serves as the CSRF token in its forms.
    """

    def __init__(self) -> None:
        self._key = secrets.token_bytes(32)
        self._revoked_at: dict[str, float] = {}

    def create_cookie(self, password: PasswordHash) -> str:
        """Start a session and return its cookie value."""
        return self._signer(password).dumps(secrets.token_urlsafe(24))

    def read_token(self, cookie: str, password: PasswordHash) -> str:
        """Return a cookie's session token, or "" if it is invalid, expired or revoked."""
        try:
            token: str = self._signer(password).loads(cookie, max_age=int(SESSION_TTL_S))
        except BadData:
            return ""
        return "" if token in self._revoked_at else token

    def revoke(self, token: str) -> None:
        """Invalidate a session, including any copies of its cookie."""
        now = clock.elapsed_s()
        self._revoked_at = {
            revoked: at for revoked, at in self._revoked_at.items() if at + SESSION_TTL_S > now
        }
        self._revoked_at[token] = now

    def _signer(self, password: PasswordHash) -> URLSafeTimedSerializer:
        salt = f"{password.serial} {password.hash}"
        return URLSafeTimedSerializer(self._key, salt, signer_kwargs={"digest_method": sha256})

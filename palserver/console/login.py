"""Who may log in, how often a password may be wrong, and the sessions."""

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

SESSION_S = 12 * HOUR_S

FREE_TRIES = 5
FIRST_WAIT_S, LONGEST_WAIT_S = 15.0, 900.0
TRIES_PER_MINUTE = 30
"""Wrong passwords from all other machines together. Each costs a quarter of a second."""

LOCAL_CLIENT = "direct"
"""Stands for the address of each direct visitor."""

_FORWARDING = ("forwarded", "x-forwarded", "x-real-ip", "x-client-ip", "x-original", "via")


def is_local_request(request: Request) -> bool:
    """Whether the visitor is on this machine, and not behind a proxy that is."""
    try:
        host = urlsplit(f"//{request.headers.get('host', '')}").hostname or ""
    except ValueError:
        return False
    return (
        request.client is not None
        and is_loopback(request.client.host)
        and (host == "localhost" or is_loopback(host))
        and not any(name.startswith(_FORWARDING) for name in request.headers)
    )


def has_tls(request: Request) -> bool:
    """Whether the visitor uses TLS: to this server, or to a ``--trusted-proxy`` that says so."""
    return bool(request.scope["scheme"] == "https")


class LoginThrottle:
    """Counts the tries of each address since its last right password."""

    def __init__(self) -> None:
        self._tries: dict[str, tuple[int, float]] = {}
        self._remote: deque[float] = deque(maxlen=TRIES_PER_MINUTE)

    def try_attempt(self, address: str) -> float:
        """Count a try and return 0, or return the seconds until the next one is allowed.

        It counts before the password is checked, so that many at once gain nothing.
        """
        now = clock.elapsed_s()
        self._tries = {each: was for each, was in self._tries.items() if was[1] + HOUR_S > now}
        count, free_at = self._tries.get(address, (0, now))
        # Other machines cannot lock out the one who sits at the server.
        if address != LOCAL_CLIENT and len(self._remote) == TRIES_PER_MINUTE:
            free_at = max(free_at, self._remote[0] + 60)
        if free_at > now:
            return free_at - now
        beyond = min(count + 1 - FREE_TRIES, 10)
        wait_s = min(FIRST_WAIT_S * 2**beyond, LONGEST_WAIT_S) if beyond >= 0 else 0
        self._tries[address] = count + 1, now + wait_s
        if address != LOCAL_CLIENT:
            self._remote.append(now)
        return 0.0

    def reset(self, address: str) -> None:
        """Note a right password."""
        self._tries.pop(address, None)


class SessionManager:
    """Signs the cookies. The key lasts for one run, and a signature for one password.

    A session is known by a random token, which its forms must repeat.
    """

    def __init__(self) -> None:
        self._key = secrets.token_bytes(32)
        self._ended: dict[str, float] = {}

    def create_cookie(self, password: PasswordHash) -> str:
        """Return the cookie of a new session."""
        return self._signer(password).dumps(secrets.token_urlsafe(24))

    def read_token(self, cookie: str, password: PasswordHash) -> str:
        """Return the token of a session that lasts; else an empty one."""
        try:
            token: str = self._signer(password).loads(cookie, max_age=int(SESSION_S))
        except BadData:
            return ""
        return "" if token in self._ended else token

    def revoke(self, token: str) -> None:
        """Refuse a session from now on, also if somebody has copied its cookie."""
        now = clock.elapsed_s()
        self._ended = {each: at for each, at in self._ended.items() if at + SESSION_S > now}
        self._ended[token] = now

    def _signer(self, password: PasswordHash) -> URLSafeTimedSerializer:
        salt = f"{password.serial} {password.hash}"
        return URLSafeTimedSerializer(self._key, salt, signer_kwargs={"digest_method": sha256})

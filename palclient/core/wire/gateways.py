"""Recognize error responses that come from a proxy or load balancer, not a license server."""

from __future__ import annotations

from palclient.core.flow import PROXY_LOGIN_DETAIL
from palclient.core.wire.protocol import PROBLEM_PREFIX

GATEWAY_MEANINGS = {
    407: f"the proxy requires a valid {PROXY_LOGIN_DETAIL}",
    429: "a gateway is rate-limiting requests",
    502: "a gateway received an invalid response from the license server",
    503: "a gateway could not reach any license server",
    504: "a gateway timed out waiting for the license server",
}
# The meaning of each status when the client is configured to use a proxy.
PROXY_MEANINGS = {
    401: GATEWAY_MEANINGS[407],
    403: "the proxy does not allow this host or port",
    500: "the proxy could not reach the license server",
    **GATEWAY_MEANINGS,
}
# These statuses guarantee that the request never reached a license server.
NOT_FORWARDED = frozenset({401, 407, 429})


def explain_gateway(status: int, body: bytes, *, is_proxied: bool) -> str | None:
    """Describe an HTTP error from a proxy or load balancer.

    Returns None if the response may have come from a license server.
    """
    meanings = PROXY_MEANINGS if is_proxied else GATEWAY_MEANINGS
    if status not in meanings or PROBLEM_PREFIX.encode() in body:
        return None
    return meanings[status]

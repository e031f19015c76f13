"""Describe TLS failures in terms that an administrator can act on."""

from __future__ import annotations

import ssl
from typing import Any

from palclient.core.flow import FailureKind
from palclient.text.excerpt import escape_unprintable
from palclient.translation.user_messages import UNKNOWN_ISSUER_DETAIL
from palclient.transport.failures import TransportError

# Verification error codes that get a specific message. The small numbers are OpenSSL's. truststore
# passes through those of Windows (CERT_E_* in winerror.h) and macOS (errSec* in SecBase.h).
EXPIRED = frozenset({10, -67818})
NOT_YET_VALID = frozenset({9, -67819})
OUTSIDE_VALIDITY_PERIOD = 0x800B0101
HOSTNAME_MISMATCH = frozenset({62, 64, 0x800B010F, -67602})
UNKNOWN_ISSUER = frozenset({2, 18, 19, 20, 21, 0x800B0109, 0x800B010A, -67843, -25318})

# The codes do not say which certificate is affected. It may be one in the client's CA file.
_DATE_DETAIL = "its certificate or the CA certificate {}, or this computer's clock is wrong"

# What OpenSSL reports when the peer does not speak TLS at all.
NOT_TLS_REASONS = (
    "WRONG_VERSION_NUMBER",
    "HTTP_REQUEST",
    "RECORD_LAYER_FAILURE",
    "PACKET_LENGTH_TOO_LONG",
)
VERSION_MISMATCH_REASONS = ("UNSUPPORTED_PROTOCOL", "ALERT_PROTOCOL_VERSION")
CLIENT_CERTIFICATE_REASONS = (
    "CERTIFICATE_REQUIRED",
    "ALERT_HANDSHAKE_FAILURE",
    "ALERT_BAD_CERTIFICATE",
)


def describe_tls_error(error: ssl.SSLError, host: str) -> TransportError:
    """Convert an SSLError to a TransportError that explains the likely cause."""
    if isinstance(error, ssl.SSLCertVerificationError):
        # Some truststore errors lack these attributes.
        code = getattr(error, "verify_code", 0)
        message = getattr(error, "verify_message", error)
        detail = _describe_verify_error(code, escape_unprintable(str(message), limit=500), host)
        return TransportError(
            FailureKind.NOT_TRUSTED, detail, is_hostname_mismatch=code in HOSTNAME_MISMATCH
        )
    reason = getattr(error, "reason", None) or str(error)
    if any(marker in reason for marker in NOT_TLS_REASONS):
        return TransportError(FailureKind.NO_TLS, "does not speak TLS on this port")
    if any(marker in reason for marker in VERSION_MISMATCH_REASONS):
        detail = "the client and server have no TLS version in common"
    elif any(marker in reason for marker in CLIENT_CERTIFICATE_REASONS):
        detail = (
            f"the server rejected the handshake; it may require a client certificate ({reason})"
        )
    else:
        detail = f"TLS failed: {reason}"
    return TransportError(FailureKind.NO_TLS, detail)


def _describe_verify_error(code: int, message: str, host: str) -> str:
    """Explain why the server's certificate failed verification."""
    if code in HOSTNAME_MISMATCH:
        return f"its certificate is not valid for {host}"
    if code in EXPIRED:
        return _DATE_DETAIL.format("has expired")
    if code in NOT_YET_VALID:
        return _DATE_DETAIL.format("is not valid yet")
    if code == OUTSIDE_VALIDITY_PERIOD:
        return _DATE_DETAIL.format("has expired or is not valid yet")
    if code in UNKNOWN_ISSUER:
        return f"{UNKNOWN_ISSUER_DETAIL} ({message})"
    return f"its certificate is not valid: {message}"


def describe_hostname_mismatch(ssl_object: Any, host: str) -> str:
    """Explain why the certificate does not match ``host``, or return "" if it is unreadable."""
    # ``ssl`` only decodes certificates that it has verified itself.
    certificate = ssl_object.getpeercert()
    if not certificate:
        return ""
    entries = certificate.get("subjectAltName", ())
    if ("DNS", host) in entries:
        # The host matches, so it must be an IP address listed as a DNS name.
        return (
            f"its certificate lists {host} as a host name (DNS:{host}), but must list it as an IP"
            f" address (IP:{host})"
        )
    names = ", ".join(str(entry[1]) for entry in entries) or "no name"
    return f"its certificate is for {escape_unprintable(names, limit=500)}, not {host}"

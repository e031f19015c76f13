"""TLS for connections to license servers: the ``ssl`` module without its sockets.

The runner of an exchange sends and receives the bytes; a ``TlsStream`` encrypts and decrypts them.
"""

from __future__ import annotations

import os
import ssl
from contextlib import suppress

from palclient.core.flow import Outcome
from palclient.errors import ConfigError
from palclient.formats.excerpt import printable
from palclient.transport.system import NodeKey, TransportError
from palclient.values import quoted

# The most that one record contains (RFC 8446, 5.1).
RECORD_BYTES = 16384

# The verification errors of OpenSSL with a cause of their own.
EXPIRED, NOT_YET_VALID, OTHER_NAMES = 10, 9, frozenset({62, 64})
UNKNOWN_ISSUER = frozenset({2, 18, 19, 20, 21})

# What OpenSSL reports when the peer does not speak TLS at all.
PLAIN = ("WRONG_VERSION_NUMBER", "HTTP_REQUEST", "RECORD_LAYER_FAILURE", "PACKET_LENGTH_TOO_LONG")
OLD = ("UNSUPPORTED_PROTOCOL", "ALERT_PROTOCOL_VERSION")
WANTS_CERTIFICATE = ("CERTIFICATE_REQUIRED", "ALERT_HANDSHAKE_FAILURE", "ALERT_BAD_CERTIFICATE")


class Trust:
    """Decides which servers to trust, for all connections of a client.

    Args:
        given: True for the certificates that the system trusts, the path of a file with trusted
            certificates, or a context of the application.

    Raises:
        ConfigError: It is something else, or a context that accepts any certificate or name (S2).
    """

    def __init__(self, given: object) -> None:
        if isinstance(given, os.PathLike):
            given = os.fsdecode(given)
        if not (given and isinstance(given, bool | str | ssl.SSLContext)):
            raise ConfigError(
                f"tls must be True, False, a path or an ssl.SSLContext, got {quoted(given)}."
            )
        # ``ssl`` checks names only if it verifies certificates.
        if isinstance(given, ssl.SSLContext) and not given.check_hostname:
            raise ConfigError(
                "tls must be a context that verifies certificates and names (check_hostname).",
                advice="Create it with ssl.create_default_context(cafile=...).",
            )
        self._given = given
        self._context = given if isinstance(given, ssl.SSLContext) else None
        self._nameless_context: ssl.SSLContext | None = None
        # The last session with each server, so that another connection needs no full handshake.
        self._sessions: dict[NodeKey, ssl.SSLSession] = {}

    def stream(self, key: NodeKey) -> TlsStream:
        """Return the stream for a new connection. Raises TransportError for a bad CA file."""
        if self._context is None:
            self._context = self._new_context()
        return TlsStream(self._context, key[0], self._sessions.get(key))

    def stream_for_any_name(self, key: NodeKey) -> TlsStream | None:
        """Return a stream that accepts a trusted certificate for any name, only to read that name.

        None if the context of the application does not tell whom it trusts.
        """
        if self._nameless_context is None:
            given = self._given
            context = _copy(given) if isinstance(given, ssl.SSLContext) else self._new_context()
            if context is None:
                return None
            context.check_hostname = False
            self._nameless_context = context
        return TlsStream(self._nameless_context, key[0], None)

    def keep_session(self, key: NodeKey, stream: TlsStream) -> None:
        """Resume this session with the next connection to the same server.

        Called after each answer. Only the first call matters, because the session ticket has
        arrived by then. ``ssl`` copies the session on each access, which takes as long as half a
        request.
        """
        if stream.is_session_kept:
            return
        stream.is_session_kept = True
        session = stream.session
        if session is not None:
            self._sessions[key] = session

    def _new_context(self) -> ssl.SSLContext:
        if isinstance(self._given, str):
            try:
                return ssl.create_default_context(cafile=self._given)
            except OSError as error:
                words = "has no certificate" if isinstance(error, ssl.SSLError) else error.strerror
                detail = f"the file of trusted certificates cannot be used: {self._given}: {words}"
                raise TransportError(Outcome.NOT_TRUSTED, detail) from error
        with suppress(ImportError):
            # The trust store of the system, also on Windows and macOS, where OpenSSL has none.
            from truststore import SSLContext

            context: ssl.SSLContext = SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            return context
        return ssl.create_default_context()


def _copy(given: ssl.SSLContext) -> ssl.SSLContext | None:
    """Return a context that trusts the same authorities; None if they are not known."""
    # NotImplementedError: a context of truststore.
    with suppress(NotImplementedError):
        if authorities := given.get_ca_certs(binary_form=True):
            context = ssl.create_default_context(cadata=b"".join(authorities))
            context.verify_flags = ssl.VERIFY_X509_PARTIAL_CHAIN
            return context
    return None


class TlsStream:
    """The encrypted side of one connection."""

    def __init__(self, context: ssl.SSLContext, host: str, session: ssl.SSLSession | None) -> None:
        self.is_ready = self.is_session_kept = False
        self._host = host
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._object = context.wrap_bio(
            self._incoming, self._outgoing, server_hostname=host, session=session
        )

    @property
    def session(self) -> ssl.SSLSession | None:
        """The session to resume, or None."""
        return self._object.session

    def describe_other_name(self) -> str:
        """Return what is wrong with the names in the certificate of a server."""
        entries = (self._object.getpeercert() or {}).get("subjectAltName", ())
        if ("DNS", self._host) in entries:
            # The host matches, so it must be an IP address listed as a DNS name.
            return (
                f"its certificate has {self._host} as the name of a host (DNS:{self._host}), and"
                f" must have it as an address (IP:{self._host})"
            )
        names = ", ".join(str(entry[1]) for entry in entries) or "no name"
        return f"its certificate is for {printable(names, limit=500)}, not {self._host}"

    def handshake(self, received: bytes) -> bytes:
        """Continue the handshake; at first without received bytes. Returns the bytes to send.

        Afterwards ``is_ready`` is True when it is complete. Raises TransportError.
        """
        self._incoming.write(received)
        try:
            self._object.do_handshake()
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLError as error:
            raise describe_tls_error(error, self._host) from error
        else:
            self.is_ready = True
        return self._outgoing.read()

    def encrypt(self, data: bytes) -> bytes:
        """Return the bytes to send for ``data``."""
        self._object.write(data)
        return self._outgoing.read()

    def decrypt(self, received: bytes) -> bytes | None:
        """Return what the received bytes contain, None if more must come; empty at the end."""
        if not received:
            return b""
        self._incoming.write(received)
        pieces: list[bytes] = []
        try:
            # Each read takes a whole record. One more would only raise SSLWantReadError, which
            # takes longer than the decryption.
            while self._incoming.pending:
                piece = self._object.read(RECORD_BYTES)
                if not piece:
                    return b"".join(pieces)
                pieces.append(piece)
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLZeroReturnError:
            return b"".join(pieces)
        except ssl.SSLError as error:
            raise describe_tls_error(error, self._host) from error
        return b"".join(pieces) or None


def describe_tls_error(error: ssl.SSLError, host: str) -> TransportError:
    """Return the error of a call for one of ``ssl``, in words for an administrator."""
    if isinstance(error, ssl.SSLCertVerificationError):
        detail = _explain_certificate(error, host)
        return TransportError(
            Outcome.NOT_TRUSTED, detail, is_other_name=error.verify_code in OTHER_NAMES
        )
    reason = error.reason or str(error)
    if any(word in reason for word in PLAIN):
        return TransportError(Outcome.NO_TLS, "does not speak TLS at this port")
    if any(word in reason for word in OLD):
        detail = "client and server support no common version of TLS"
    elif any(word in reason for word in WANTS_CERTIFICATE):
        detail = f"the server refused the handshake; it may want a client certificate ({reason})"
    else:
        detail = f"TLS failed: {reason}"
    return TransportError(Outcome.NO_TLS, detail)


def _explain_certificate(error: ssl.SSLCertVerificationError, host: str) -> str:
    code = error.verify_code
    if code in OTHER_NAMES:
        return f"its certificate is for another name than {host}"
    if code == EXPIRED:
        return "its certificate has expired, or the clock of this computer is wrong"
    if code == NOT_YET_VALID:
        return "its certificate is not valid yet, or the clock of this computer is wrong"
    if code in UNKNOWN_ISSUER:
        return f"its certificate has an unknown issuer ({error.verify_message})"
    return f"its certificate is not valid: {error.verify_message}"

"""Authenticate a running node: build its guard and its TLS contexts from its credentials."""

from __future__ import annotations

import ssl
from contextlib import suppress
from hashlib import sha256
from pathlib import Path

from fakeserver.faults.behavior import Signing, Tls
from fakeserver.http.guard import NodeRequestGuard, create_signer
from fakeserver.model.config import NodeSettings
from fakeserver.model.errors import FakeTriadError
from palclient.errors import ConfigError
from palclient.text.lexical import normalize_host
from palclient.text.pem import load_ca_file
from palserver.wire.guard import ResponseSigner, hash_access_key

# Otherwise OpenSSL asks for it on the terminal, and a service waits forever.
NO_PASSWORD = ""
HANDSHAKE_TURNS = 3


def fault_credential_path(settings: NodeSettings, change: Signing | Tls) -> Path:
    """Return where the owner of the triad puts the license or certificate that a fault needs."""
    return Path(f"{settings.folder}-{sha256(repr(change).encode()).hexdigest()[:16]}")


def build_guard(settings: NodeSettings, signing: Signing | None = None) -> NodeRequestGuard:
    """Return what the node's HTTP server checks and signs. A fault can pass ``signing``."""
    own, signer = settings.credentials, _signer(settings, signing or Signing())
    hosts = frozenset([normalize_host(host) for host, _ in settings.triad])
    peers = hosts if own.ca_file and not own.secret else ()
    names = hosts.union(normalize_host(name) for name in settings.names)
    keys = [hash_access_key(own.access_key.encode())] if own.access_key else []
    return NodeRequestGuard(
        secret=own.secret, peers=peers, names=names, signer=signer, access_keys=keys
    )


def _signer(settings: NodeSettings, signing: Signing) -> ResponseSigner | None:
    own = settings.credentials
    if not own.signing_key or not signing.is_enabled:
        return None
    text = own.license_text
    if signing.license_expiry:
        text = fault_credential_path(settings, signing).read_text("utf-8")
    return create_signer(signing.key or own.signing_key, text, signing.subject)


def create_server_tls_context(
    settings: NodeSettings, tls: Tls | None = None
) -> ssl.SSLContext | None:
    """Return the server's TLS context, or None for plain HTTP. A fault can pass ``tls``."""
    own = settings.credentials
    if not own.certificate or (tls and not tls.is_enabled):
        return None
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    certificate = fault_credential_path(settings, tls) if tls else own.certificate
    context.load_cert_chain(certificate, own.key_file or None, NO_PASSWORD)
    if own.ca_file and not own.secret:
        # Clients need no certificate; the other nodes authenticate with theirs.
        context.verify_mode = ssl.CERT_OPTIONAL
        load_ca_file(own.ca_file, context.load_verify_locations)
    return context


def create_peer_tls_context(settings: NodeSettings) -> ssl.SSLContext | None:
    """Return the TLS context for the connections to other nodes."""
    own = settings.credentials
    if not own.certificate:
        return None
    create = ssl.create_default_context
    context = load_ca_file(own.ca_file, create) if own.ca_file else create()
    context.load_cert_chain(own.certificate, own.key_file or None, NO_PASSWORD)
    return context


def check_certificate(settings: NodeSettings) -> None:
    """Raise FakeTriadError if the other nodes would not accept the certificate of this one.

    The node performs a handshake with itself, so the error appears before the others are started.
    """
    own, host = settings.credentials, settings.address[0]
    try:
        server, peer = create_server_tls_context(settings), create_peer_tls_context(settings)
        if server is None or peer is None:
            return
        to_server, to_peer = ssl.MemoryBIO(), ssl.MemoryBIO()
        ends = (
            peer.wrap_bio(to_peer, to_server, server_hostname=host),
            server.wrap_bio(to_server, to_peer, server_side=True),
        )
        for end in ends * HANDSHAKE_TURNS:
            with suppress(ssl.SSLWantReadError):
                end.do_handshake()
    except ssl.SSLCertVerificationError as error:
        raise FakeTriadError(
            f"{own.certificate}: the other servers would not accept this certificate:"
            f" {error.verify_message.rstrip('.')}. It must be for {host}, for servers and for"
            f" clients, and from the authority in {own.ca_file}."
        ) from error
    except ConfigError as error:
        raise FakeTriadError(str(error)) from error
    except OSError as error:
        raise FakeTriadError(
            f"TLS cannot use {own.certificate}, {own.key_file or 'the private key in it'} and"
            f" {own.ca_file} ({error.strerror or error}). They must be PEM files, and the key that"
            " of the certificate, without a password."
        ) from error

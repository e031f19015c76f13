"""Load a certificate with its private key for TLS, in any form that `read_pem` reads."""

from __future__ import annotations

import os
import secrets
import ssl
import tempfile
from collections.abc import Sequence
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from typing import Any, NamedTuple, TypeVar

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes
from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
    Encoding,
    PrivateFormat,
)
from cryptography.x509.oid import ExtendedKeyUsageOID

from palclient.directories import is_frozen
from palclient.errors import ConfigError, explain
from palclient.licenses.file.signing import read_private_key
from palclient.text.lexical import normalize_host
from palclient.text.pem import explain_certificate_error, is_der, read_pem

_FORMS = "Use PEM or DER. To convert a .pfx file: openssl pkcs12 -in FILE -nodes -out NEW.pem"
_SIDES = {"servers": ExtendedKeyUsageOID.SERVER_AUTH, "clients": ExtendedKeyUsageOID.CLIENT_AUTH}

SYSTEM_CA_BUNDLES = (
    "/etc/ssl/certs/ca-certificates.crt",  # Debian, Ubuntu
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",  # Red Hat, Fedora
    "/etc/ssl/ca-bundle.pem",  # SUSE
    "/etc/ssl/cert.pem",
)

Extension = TypeVar("Extension", bound=x509.ExtensionType)


class CertificateSummary(NamedTuple):
    """A summary of a certificate chain: when it is valid, and for which hosts and addresses.

    Times are in seconds since 1970.

    Attributes:
        sides: Which end of a TLS connection may use it: ``servers``, ``clients``, or both. This
            comes from its X.509 extension "extended key usage".
        issuer: The name of the authority that has signed it, and the id of that authority's public
            key.
        has_intermediate: Whether that authority is an intermediate one, and the chain includes its
            certificate.
    """

    from_s: float
    until_s: float
    names: Sequence[str]
    digest: str
    sides: Sequence[str]
    issuer: str
    has_intermediate: bool

    def matches_host(self, name: str) -> bool:
        """Return whether the certificate is valid for a host name or an IP address."""
        name = normalize_host(name)
        return not {name, f"*.{name.partition('.')[2]}"}.isdisjoint(map(normalize_host, self.names))

    def shares_name(self, other: CertificateSummary) -> bool:
        """Return whether there is a host name for which both certificates are valid."""
        return any(map(self.matches_host, other.names)) or any(map(other.matches_host, self.names))


class ReloadableSSLContext(ssl.SSLContext):
    """A client's TLS context whose certificate can be replaced while an event loop uses it.

    It passes each new connection on to the real context in its attribute ``current``. To replace
    the certificate, assign a new context to that attribute.
    """

    current: ssl.SSLContext

    def wrap_bio(self, *arguments: Any, **keywords: Any) -> ssl.SSLObject:
        """Begin a connection with the context in ``current``. asyncio calls this."""
        return self.current.wrap_bio(*arguments, **keywords)


def create_system_trust_context() -> ssl.SSLContext:
    """Return a client's TLS context that trusts this machine's certificate authorities. Blocks."""
    if not is_frozen() or os.name == "nt":
        return ssl.create_default_context()
    # The OpenSSL in the zip has its default paths from the machine that built it. Here such a path
    # is missing, or may belong to anybody.
    context = ssl.create_default_context(capath=os.environ.get("SSL_CERT_DIR") or "/etc/ssl/certs")
    for file in filter(None, (os.environ.get("SSL_CERT_FILE"), *SYSTEM_CA_BUNDLES)):
        with suppress(OSError):
            context.load_verify_locations(file)
            break
    return context


def summarize_chain(chain: Sequence[x509.Certificate]) -> CertificateSummary:
    """Return the summary of a chain, whose first certificate is the server's own."""
    own = chain[0]
    found = _find_extension(own, x509.SubjectAlternativeName) or ()
    names = [str(e.value) for e in found if isinstance(e, x509.DNSName | x509.IPAddress)]
    common = own.subject.get_attributes_for_oid(x509.NameOID.COMMON_NAME)
    usage = _find_extension(own, x509.ExtendedKeyUsage)
    key = _find_extension(own, x509.AuthorityKeyIdentifier)
    # A certificate that has signed itself is its own authority.
    mark = own.signature if own.issuer == own.subject else key and key.key_identifier
    return CertificateSummary(
        from_s=max(each.not_valid_before_utc.timestamp() for each in chain),
        until_s=min(each.not_valid_after_utc.timestamp() for each in chain),
        names=[name.lower() for name in names or [str(each.value) for each in common]],
        digest=sha256(b"".join(each.public_bytes(Encoding.DER) for each in chain)).hexdigest(),
        sides=[side for side, oid in _SIDES.items() if usage is None or oid in usage],
        issuer=f"{own.issuer.rfc4514_string()} {(mark or b'').hex()}",
        has_intermediate=any(own.issuer == each.subject != each.issuer for each in chain[1:]),
    )


def _find_extension(certificate: x509.Certificate, kind: type[Extension]) -> Extension | None:
    with suppress(x509.ExtensionNotFound, x509.DuplicateExtension, ValueError):
        return certificate.extensions.get_extension_for_class(kind).value
    return None


def load_certificate(
    context: ssl.SSLContext, path: Path, key: Path | None
) -> list[x509.Certificate]:
    """Load the certificate chain in ``path`` and its private key into ``context``. Blocks.

    ``key`` is the file with the private key. If it is None, the key is read from ``path`` too.

    Returns:
        The certificates of the chain.

    Raises:
        ConfigError: A file cannot be used, or the key does not belong to the certificate.
    """
    chain = read_chain(path)
    private = read_private_key(str(key or path), _FORMS)
    try:
        load_chain_from_memory(context, chain, private, str(path))
    except ssl.SSLError as error:
        raise ConfigError(
            f"TLS cannot use {path} and {key or 'the private key in it'}: {error}.",
            advice="The key must be that of the first certificate in the file.",
        ) from error
    return chain


def load_chain_from_memory(
    context: ssl.SSLContext, chain: Sequence[x509.Certificate], key: PrivateKeyTypes, name: str
) -> None:
    """Load a certificate chain and its private key into a TLS ``context``. Blocks.

    ``name`` is what an error message calls the certificate. Raises SSLError or ConfigError.
    """
    # `ssl` loads only files, and only PEM. So the key is copied to a temporary file, encrypted with
    # a password that never leaves this process.
    password = secrets.token_hex(32).encode()
    locked = BestAvailableEncryption(password)
    content = b"".join(each.public_bytes(Encoding.PEM) for each in chain)
    content += key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, locked)
    try:
        with tempfile.TemporaryDirectory() as folder:
            (copy := Path(folder, "identity.pem")).write_bytes(content)
            context.load_cert_chain(copy, password=password)
    except ssl.SSLError:
        raise
    except OSError as error:
        raise ConfigError(
            f"To load {name}, a temporary file is needed: {explain(error)}.",
            advice="Set TMPDIR to a folder that this account can write to.",
        ) from error


def read_chain(path: Path) -> list[x509.Certificate]:
    """Return the certificates of a file. Blocks. Raises ConfigError."""
    content = read_pem(str(path), "certificate")
    try:
        if is_der(content):
            return [x509.load_der_x509_certificate(content)]
        chain = x509.load_pem_x509_certificates(content)
        if len(chain) < content.count(b"BEGIN CERTIFICATE-"):
            raise ValueError("a certificate has no end")  # noqa: TRY301
    except (ValueError, x509.InvalidVersion) as error:
        why = explain_certificate_error(content, error)
        raise ConfigError(f"TLS cannot use {path}: {why}.", advice=_FORMS) from error
    return chain

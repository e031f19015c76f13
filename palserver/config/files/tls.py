"""Load TLS certificates and private keys, in any format that `read_pem` supports."""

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
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes
from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
    Encoding,
    PrivateFormat,
)
from cryptography.x509.oid import ExtendedKeyUsageOID

from palclient.errors import ConfigError, explain
from palclient.platforms.directories import is_frozen
from palclient.text.lexical import normalize_host
from palclient.text.pem import explain_certificate_error, is_der, read_pem
from palserver.config.files.tls_key import read_tls_key
from palserver.model.timing import NEVER

_FORMAT_ADVICE = (
    "Use PEM or DER. To convert a .pfx file: `openssl pkcs12 -in FILE -nodes -out NEW.pem`."
)
_KEY_USAGES = {
    "servers": ExtendedKeyUsageOID.SERVER_AUTH,
    "clients": ExtendedKeyUsageOID.CLIENT_AUTH,
}

SYSTEM_CA_BUNDLES = (
    "/etc/ssl/certs/ca-certificates.crt",  # Debian, Ubuntu
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",  # Red Hat, Fedora
    "/etc/ssl/ca-bundle.pem",  # SUSE
    "/etc/ssl/cert.pem",
)

Extension = TypeVar("Extension", bound=x509.ExtensionType)


class CertificateSummary(NamedTuple):
    """A certificate chain's validity period (in Unix time), host names and issuer.

    Attributes:
        sides: Who may present it, by its extended key usage: ``servers``, ``clients`` or both.
        issuer: The name and key identifier of the issuing CA.
        has_intermediate: Whether the issuer is an intermediate CA that is included in the chain.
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
    """A client TLS context whose certificate can be replaced while an event loop uses it.

    New connections are delegated to ``current``. Assign a new context to replace the certificate.
    ``latest_connections`` has the newest connection to each host name.
    """

    current: ssl.SSLContext
    latest_connections: dict[str, ssl.SSLObject]

    def wrap_bio(self, *arguments: Any, **keywords: Any) -> ssl.SSLObject:
        """Delegate a new connection to ``current``. Called by asyncio."""
        connection = self.current.wrap_bio(*arguments, **keywords)
        self.latest_connections[connection.server_hostname or ""] = connection
        return connection


def create_system_trust_context() -> ssl.SSLContext:
    """Return a client TLS context that uses the system's trust store. Blocks."""
    if not is_frozen() or os.name == "nt":
        return ssl.create_default_context()
    # A frozen executable bundles OpenSSL with the build machine's default CA paths. On this
    # machine, those may be missing or owned by an untrusted user.
    context = ssl.create_default_context(capath=os.environ.get("SSL_CERT_DIR") or "/etc/ssl/certs")
    for file in filter(None, (os.environ.get("SSL_CERT_FILE"), *SYSTEM_CA_BUNDLES)):
        with suppress(OSError):
            context.load_verify_locations(file)
            break
    return context


def summarize_chain(chain: Sequence[x509.Certificate]) -> CertificateSummary:
    """Summarize a leaf-first certificate chain, for expiry warnings and change detection."""
    leaf = chain[0]
    alt_names = _find_extension(leaf, x509.SubjectAlternativeName) or ()
    names = [str(san.value) for san in alt_names if isinstance(san, x509.DNSName | x509.IPAddress)]
    common_names = leaf.subject.get_attributes_for_oid(x509.NameOID.COMMON_NAME)
    usage = _find_extension(leaf, x509.ExtendedKeyUsage)
    authority_key = _find_extension(leaf, x509.AuthorityKeyIdentifier)
    issuer_id = authority_key.key_identifier if authority_key else None
    if leaf.issuer == leaf.subject:  # Each self-signed certificate is a distinct CA.
        issuer_id = leaf.signature
    return CertificateSummary(
        from_s=max(cert.not_valid_before_utc.timestamp() for cert in chain),
        until_s=min(cert.not_valid_after_utc.timestamp() for cert in chain),
        names=[name.lower() for name in names or [str(cn.value) for cn in common_names]],
        digest=sha256(b"".join(cert.public_bytes(Encoding.DER) for cert in chain)).hexdigest(),
        sides=[side for side, oid in _KEY_USAGES.items() if usage is None or oid in usage],
        issuer=f"{leaf.issuer.rfc4514_string()} {(issuer_id or b'').hex()}",
        has_intermediate=any(leaf.issuer == cert.subject != cert.issuer for cert in chain[1:]),
    )


def find_ca_expiry_s(chain: Sequence[x509.Certificate], context: ssl.SSLContext) -> float:
    """Return when the first of the CAs in ``context`` that ``chain`` depends on expires.

    Of several copies of a renewed CA, the last to expire counts. Returns `NEVER` if no issuer is
    found.
    """
    trusted = context.get_ca_certs(binary_form=True)
    expiry_s = NEVER
    # Skip any intermediate CAs that only the chain contains.
    issuers = next(filter(None, (_list_issuers(cert, trusted) for cert in chain)), None)
    while issuers:
        # Each CA is visited once, because a root is its own issuer.
        visited = [issuer.public_bytes(Encoding.DER) for issuer in issuers]
        trusted = [der for der in trusted if der not in visited]
        latest = max(issuers, key=lambda issuer: issuer.not_valid_after_utc)
        expiry_s = min(expiry_s, latest.not_valid_after_utc.timestamp())
        issuers = _list_issuers(latest, trusted)
    return expiry_s


def find_last_ca_expiry_s(context: ssl.SSLContext) -> float:
    """Return when the last CA in ``context`` expires, after which it verifies nothing."""
    # Let OpenSSL read the dates, because cryptography rejects or warns about some CAs.
    with suppress(ValueError, ssl.SSLError):
        dates = [str(ca["notAfter"]) for ca in context.get_ca_certs()]
        return max(map(ssl.cert_time_to_seconds, dates), default=NEVER)
    return NEVER


def _list_issuers(certificate: x509.Certificate, ders: Sequence[bytes]) -> list[x509.Certificate]:
    """Return the CAs that signed ``certificate``, skipping any that only OpenSSL can read."""
    try:
        name = certificate.issuer.public_bytes()
    except (ValueError, TypeError):
        return []
    issuers = []
    # Do not parse unrelated CAs: some in a system's bundle make cryptography print a warning.
    for der in (der for der in ders if name in der):
        with suppress(
            ValueError, TypeError, InvalidSignature, UnsupportedAlgorithm, x509.InvalidVersion
        ):
            candidate = x509.load_der_x509_certificate(der)
            certificate.verify_directly_issued_by(candidate)
            issuers.append(candidate)
    return issuers


def _find_extension(certificate: x509.Certificate, kind: type[Extension]) -> Extension | None:
    with suppress(x509.ExtensionNotFound, x509.DuplicateExtension, ValueError):
        return certificate.extensions.get_extension_for_class(kind).value
    return None


def load_certificate(
    context: ssl.SSLContext, path: Path, key_path: Path | None
) -> list[x509.Certificate]:
    """Load a certificate chain and its private key into ``context``, and return the chain. Blocks.

    Without ``key_path``, the key is also read from ``path``. Raises ConfigError if a file is
    unusable or the key does not match the certificate.
    """
    chain = read_chain(path)
    private_key = read_tls_key(key_path or path, _FORMAT_ADVICE)
    try:
        load_chain_from_memory(context, chain, private_key, str(path))
    except ssl.SSLError as error:
        raise ConfigError(
            f"Cannot use {path} and {key_path or 'its embedded private key'} for TLS: {error}.",
            advice="The private key must match the first certificate in the file.",
        ) from error
    return chain


def load_chain_from_memory(
    context: ssl.SSLContext, chain: Sequence[x509.Certificate], key: PrivateKeyTypes, name: str
) -> None:
    """Load a certificate chain and its private key into a TLS ``context``. Blocks.

    ``name`` identifies the certificate in error messages. Raises SSLError or ConfigError.
    """
    # The ssl module can only load PEM files, so write the key to a temporary file, encrypted with
    # a password that never leaves this process.
    password = secrets.token_hex(32).encode()
    encryption = BestAvailableEncryption(password)
    content = b"".join(cert.public_bytes(Encoding.PEM) for cert in chain)
    content += key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, encryption)
    try:
        with tempfile.TemporaryDirectory() as directory:
            pem_file = Path(directory, "identity.pem")
            pem_file.write_bytes(content)
            context.load_cert_chain(pem_file, password=password)
    except ssl.SSLError:
        raise
    except OSError as error:
        raise ConfigError(
            f"Cannot create the temporary file needed to load {name}: {explain(error)}.",
            advice="Set TMPDIR to a directory that this account can write to.",
        ) from error


def read_chain(path: Path) -> list[x509.Certificate]:
    """Parse the certificates in a PEM or DER file. Blocks. Raises ConfigError."""
    content = read_pem(str(path), "certificate")
    try:
        if is_der(content):
            return [x509.load_der_x509_certificate(content)]
        chain = x509.load_pem_x509_certificates(content)
        if len(chain) < content.count(b"BEGIN CERTIFICATE-"):
            raise ValueError("a certificate is truncated")  # noqa: TRY301
    except (ValueError, x509.InvalidVersion) as error:
        reason = explain_certificate_error(content, error)
        raise ConfigError(f"Cannot use {path} for TLS: {reason}.", advice=_FORMAT_ADVICE) from error
    return chain

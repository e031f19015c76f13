"""Create the shared secret, signing keys and TLS certificates of a fake triad."""

from __future__ import annotations

import os
import secrets
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING

from fakeserver.faults.behavior import Behavior
from fakeserver.model.config import NodeCredentials, NodeSettings
from fakeserver.model.errors import FakeTriadError
from fakeserver.runtime.authentication import fault_credential_path
from fakeserver.runtime.license_source import format_test_license_line
from palclient.errors import ConfigError
from palclient.platforms.files import open_private
from palserver.model.roles import Role

if TYPE_CHECKING:
    import trustme

    from palclient.licenses.file.signing import SigningKey

SECRET_VARIABLE = "FAKESERVER_SECRET"  # noqa: S105 - an environment variable's name
MIN_SECRET_LENGTH = 16


@dataclass(frozen=True, slots=True, kw_only=True)
class TriadCredentials:
    """The credentials of the three nodes, and what clients need to verify them.

    Attributes:
        nodes: each node's credentials, in role order.
        publisher: the key that signs test licenses; None if signing is disabled.
        ca_file: the test CA's certificate; None without TLS.
        authority: the test CA; None without TLS.
        issue_license: returns a license with the given expiry date; None if signing is disabled.
    """

    nodes: tuple[NodeCredentials, ...]
    publisher: SigningKey | None = None
    ca_file: Path | None = None
    authority: trustme.CA | None = None
    issue_license: Callable[[str], str] | None = None

    @property
    def publisher_keys(self) -> tuple[str, ...]:
        """The test publisher's public key, or an empty tuple if signing is disabled."""
        return () if self.publisher is None else (self.publisher.public.hex(),)

    def issue_for_fault(self, settings: NodeSettings, behavior: Behavior) -> None:
        """Write the license or certificate that a fault needs. A node cannot sign them itself."""
        signing, tls = behavior.signing, behavior.tls
        if self.issue_license and signing and signing.license_expiry:
            text = self.issue_license(signing.license_expiry)
            fault_credential_path(settings, signing).write_text(text, "utf-8")
        if self.authority and tls and tls.is_enabled:
            issuer = self.authority if tls.is_trusted else _create_ca()
            leaf = issuer.issue_cert(tls.host or settings.address[0], not_after=tls.not_after)
            _write_certificate(leaf, fault_credential_path(settings, tls))


def generate_credentials(
    directory: Path,
    hosts: Sequence[str],
    *,
    features: Mapping[str, int],
    is_signed: bool,
    has_tls: bool,
    license_files: Collection[str] = (),
    access_key: str = "",
) -> TriadCredentials:
    """Generate a triad's shared secret and, if requested, its signing keys and certificates."""
    secret = secrets.token_hex(16)
    keys: tuple[str, ...] = ("", "", "")
    issue_license = publisher = None
    if is_signed:
        keys, issue_license, publisher = _generate_signing_keys(features, license_files)
    license_text = issue_license("permanent") if issue_license else ""
    certificates: tuple[str, ...] = ("", "", "")
    authority = ca_file = None
    if has_tls:
        authority = _create_ca()
        ca_file, certificates = _issue_certificates(authority, directory, hosts)
    return TriadCredentials(
        nodes=tuple(
            NodeCredentials(
                secret=secret,
                signing_key=key,
                license_text=license_text,
                certificate=certificate,
                ca_file=str(ca_file or ""),
                access_key=access_key,
            )
            for key, certificate in zip(keys, certificates, strict=True)
        ),
        publisher=publisher,
        ca_file=ca_file,
        authority=authority,
        issue_license=issue_license,
    )


def load_shared_secret() -> str:
    """Return the secret with which individually started nodes authenticate each other.

    It comes from ``FAKESERVER_SECRET``, or else from a per-user file that the first node creates.
    The file is enough for nodes on the loopback interface, which share one machine.

    Raises:
        FakeTriadError: The secret is too short, or the file cannot be written.
    """
    secret = os.environ.get(SECRET_VARIABLE)
    if secret is None:
        from palclient.platforms.directories import find_state_directory

        path = find_state_directory("fakeserver") / "secret"
        try:
            secret = _read_or_create_secret(path).strip()
        except OSError as error:
            raise FakeTriadError(
                f"Cannot store the shared secret in {path}: {error.strerror}. Set"
                f" {SECRET_VARIABLE} to the same value for all three nodes."
            ) from error
        source = str(path)
    else:
        source = SECRET_VARIABLE
    if len(secret) < MIN_SECRET_LENGTH or not secret.isascii() or not secret.isprintable():
        raise FakeTriadError(
            f"The secret in {source} must have at least {MIN_SECRET_LENGTH} printable ASCII"
            " characters."
        )
    return secret


def build_node_credentials(certificate: str, key_file: str, ca_file: str) -> NodeCredentials:
    """Build the credentials of an individually started node from its TLS flags.

    Nodes with certificates do not need a shared secret, but still use one if it is set.

    Raises:
        ValueError: TLS is only partially configured.
        FakeTriadError: See ``load_shared_secret``.
    """
    uses_tls = certificate or key_file or ca_file
    if uses_tls and not (certificate and ca_file):
        raise ValueError("--tls-cert and --tls-ca must be given together.")
    uses_secret = not uses_tls or os.environ.get(SECRET_VARIABLE)
    return NodeCredentials(
        secret=load_shared_secret() if uses_secret else "",
        certificate=_absolute_or_empty(certificate),
        key_file=_absolute_or_empty(key_file),
        ca_file=_absolute_or_empty(ca_file),
    )


def _absolute_or_empty(path: str) -> str:
    return path and str(Path(path).absolute())


def with_server_key(
    credentials: NodeCredentials, key_file: str, license_file: str | None
) -> NodeCredentials:
    """Add the key for signing responses to ``credentials``, with the license that authorizes it.

    Raises:
        ValueError: There is no license file.
        FakeTriadError: The key cannot be read, or the license does not list it.
    """
    from palclient.licenses.file.reader import read_license_file
    from palclient.licenses.file.signing import read_key

    if not license_file:
        raise ValueError("--server-key requires --license.")
    try:
        key = read_key(key_file)
    except ConfigError as error:
        raise FakeTriadError(str(error)) from error
    parsed = read_license_file(license_file)
    if all(server.key != key.public.hex() for server in parsed.servers):
        raise FakeTriadError(
            f"{key_file}: no SERVER line in {license_file} has KEY={key.public.hex()}. Use the key"
            " that the license was issued for, or send this public key to the publisher."
        )
    return replace(
        credentials, signing_key=key.private.private_bytes_raw().hex(), license_text=parsed.text
    )


def _read_or_create_secret(path: Path) -> str:
    """Read the secret file, first creating it with owner-only permissions if it is missing."""
    if not path.exists():
        path.parent.mkdir(parents=True, exist_ok=True)
        temp_path = path.with_name(f"{path.name}.{secrets.token_hex(8)}")
        with open(temp_path, "x", opener=open_private) as file:
            file.write(secrets.token_hex(16))
        # Unlike a rename, a hard link fails if another node has created the file first.
        with suppress(FileExistsError):
            os.link(temp_path, path)
        temp_path.unlink()
    return path.read_text("ascii", "replace")


def _generate_signing_keys(
    features: Mapping[str, int], license_files: Collection[str]
) -> tuple[tuple[str, ...], Callable[[str], str], SigningKey]:
    """Generate the keys for a test cluster that signs its responses.

    Returns each node's private key, a function that issues a license for those keys with a given
    expiry date, and the publisher key that signs the license.
    """
    from fakeserver.model.license_files import format_license
    from palclient.licenses.file.reader import read_license_file
    from palclient.licenses.file.signing import new_key
    from palserver.licensing.rules.pool_lines import build_pool_lines

    publisher_key = new_key()
    node_keys = [new_key() for _ in Role]
    server_lines = [
        f"SERVER {role} ID={number} KEY={key.public.hex()}"
        for number, (role, key) in enumerate(zip(Role, node_keys, strict=True), start=1)
    ]
    private_keys = tuple(key.private.private_bytes_raw().hex() for key in node_keys)
    # Carry over the expiry dates and vendor strings from the user's license files.
    feature_lines = {
        format_test_license_line(name, line)
        for path in license_files
        for name, pool in build_pool_lines(read_license_file(path), strict=False).items()
        for line in pool
    }

    def issue_license(expiry: str) -> str:
        # Omit those lines when a test asks for an expired license.
        extra_lines = sorted(feature_lines) if expiry == "permanent" else ()
        return format_license(
            server_lines, features, publisher_key, "999.0", expiry, extra_lines=extra_lines
        )

    return private_keys, issue_license, publisher_key


def _create_ca() -> trustme.CA:
    try:
        import trustme
    except ImportError as error:
        raise FakeTriadError(
            "FakeTriad(tls=True) requires the trustme package. Run: pip install trustme"
        ) from error
    return trustme.CA()


def _issue_certificates(
    authority: trustme.CA, directory: Path, hosts: Sequence[str]
) -> tuple[Path, tuple[str, ...]]:
    """Write the CA certificate and one TLS certificate per node, and return their paths."""
    ca_file = directory / "ca.pem"
    authority.cert_pem.write_to_path(ca_file)
    paths = []
    for role, host in zip(Role, hosts, strict=True):
        path = directory / f"{role}.pem"
        _write_certificate(authority.issue_cert(host, "localhost"), path)
        paths.append(str(path))
    return ca_file, tuple(paths)


def _write_certificate(certificate: trustme.LeafCert, path: Path) -> None:
    with open(path, "wb", opener=open_private) as file:
        file.write(certificate.private_key_and_cert_chain_pem.bytes())

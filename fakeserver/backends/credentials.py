"""Create the keys and certificates of a triad for tests."""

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

SECRET_VARIABLE = "FAKESERVER_SECRET"
MIN_SECRET_LENGTH = 16


@dataclass(frozen=True, slots=True, kw_only=True)
class TriadCredentials:
    """The credentials of three nodes, and what their clients need to check them.

    Attributes:
        nodes: in role order.
        publisher: the key of the test publisher; None without signatures.
        ca_file: the certificate of the test authority; None without TLS.
        authority: the test authority; None without TLS.
        license_until: returns the signed license for an expiry date; None without signatures.
    """

    nodes: tuple[NodeCredentials, ...]
    publisher: SigningKey | None = None
    ca_file: Path | None = None
    authority: trustme.CA | None = None
    issue_license: Callable[[str], str] | None = None

    @property
    def publisher_keys(self) -> tuple[str, ...]:
        """The public key of the test publisher; none without signatures."""
        return () if self.publisher is None else (self.publisher.public.hex(),)

    def issue_for_fault(self, settings: NodeSettings, behavior: Behavior) -> None:
        """Write the license or certificate that a fault needs. A node cannot sign them itself."""
        signing, tls = behavior.signing, behavior.tls
        if self.issue_license and signing and signing.license_expiry:
            text = self.issue_license(signing.license_expiry)
            fault_credential_path(settings, signing).write_text(text, "utf-8")
        if self.authority and tls and tls.is_enabled:
            issuer = self.authority if tls.is_trusted else _create_ca()
            issued = issuer.issue_cert(tls.host or settings.address[0], not_after=tls.not_after)
            _write_certificate(issued, fault_credential_path(settings, tls))


def generate_credentials(
    folder: Path,
    hosts: Sequence[str],
    *,
    features: Mapping[str, int],
    is_signed: bool,
    has_tls: bool,
    license_files: Collection[str] = (),
    access_key: str = "",
) -> TriadCredentials:
    """Create the secret of a triad, and keys and certificates if requested."""
    secret = secrets.token_hex(16)
    keys: tuple[str, ...] = ("", "", "")
    license_until = publisher = None
    if is_signed:
        keys, license_until, publisher = _generate_signing_keys(features, license_files)
    license_text = license_until("permanent") if license_until else ""
    certificates: tuple[str, ...] = ("", "", "")
    authority = ca_file = None
    if has_tls:
        authority = _create_ca()
        ca_file, certificates = _issue_certificates(authority, folder, hosts)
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
        issue_license=license_until,
    )


def load_shared_secret() -> str:
    """Return the secret of nodes that are started one by one.

    It is in ``FAKESERVER_SECRET``, else in a file of the user, which the first node creates. Fake
    nodes listen on the loopback interface only, so all nodes of a triad are on one machine.

    Raises:
        FakeTriadError: The secret is too short, or the file cannot be written.
    """
    given = os.environ.get(SECRET_VARIABLE)
    if given is None:
        from palclient.directories import find_state_directory

        path = find_state_directory("fakeserver") / "secret"
        try:
            given = _read_or_create_secret(path).strip()
        except OSError as error:
            raise FakeTriadError(
                f"The secret of the nodes cannot be kept in {path}: {error.strerror}. Set"
                f" {SECRET_VARIABLE} to the same text for all three nodes."
            ) from error
        where = str(path)
    else:
        where = SECRET_VARIABLE
    if len(given) < MIN_SECRET_LENGTH or not given.isascii() or not given.isprintable():
        raise FakeTriadError(
            f"The secret in {where} must have at least {MIN_SECRET_LENGTH} printable ASCII"
            " characters."
        )
    return given


def build_node_credentials(certificate: str, key_file: str, ca_file: str) -> NodeCredentials:
    """Return the credentials of a node that is started alone.

    With certificates the nodes need no secret, but one that is set is still used.

    Raises:
        ValueError: Certificate and authority are not given together.
        FakeTriadError: See ``load_shared_secret``.
    """
    if not (certificate and ca_file) and (certificate or key_file or ca_file):
        raise ValueError("--tls-cert and --tls-ca must be given together.")
    secret = load_shared_secret() if not ca_file or os.environ.get(SECRET_VARIABLE) else ""
    paths = [path and str(Path(path).absolute()) for path in (certificate, key_file, ca_file)]
    return NodeCredentials(secret=secret, certificate=paths[0], key_file=paths[1], ca_file=paths[2])


def with_server_key(
    own: NodeCredentials, key_file: str, license_file: str | None
) -> NodeCredentials:
    """Return the credentials of a node that signs its replies (K1).

    Raises:
        ValueError: There is no license file.
        FakeTriadError: The key cannot be read, or no client would accept it.
    """
    from palclient.licenses.file.reader import read_license_file
    from palclient.licenses.file.signing import read_key

    if not license_file:
        raise ValueError("--server-key needs --license.")
    try:
        key = read_key(key_file)
    except ConfigError as error:
        raise FakeTriadError(str(error)) from error
    read = read_license_file(license_file)
    if all(server.key != key.public.hex() for server in read.servers):
        raise FakeTriadError(
            f"{key_file}: no SERVER line of {license_file} has KEY={key.public.hex()}. Use the key"
            " that the license was written for, or send this public key to the publisher."
        )
    return replace(own, signing_key=key.private.private_bytes_raw().hex(), license_text=read.text)


def _read_or_create_secret(path: Path) -> str:
    """Return the content of the file, which only its owner can read; create it if missing."""
    if not path.exists():
        path.parent.mkdir(parents=True, exist_ok=True)
        new = path.with_name(f"{path.name}.{secrets.token_hex(8)}")
        with open(new, "x", opener=open_private) as file:
            file.write(secrets.token_hex(16))
        # Another node may have been quicker. A link never replaces its file.
        with suppress(FileExistsError):
            os.link(new, path)
        new.unlink()
    return path.read_text("ascii", "replace")


def _generate_signing_keys(
    features: Mapping[str, int], license_files: Collection[str]
) -> tuple[tuple[str, ...], Callable[[str], str], SigningKey]:
    """Return the private keys of the nodes, ``license_until``, and the publisher's key."""
    from fakeserver.model.license_files import format_license
    from palclient.licenses.file.reader import read_license_file
    from palclient.licenses.file.signing import new_key
    from palserver.licensing.rules.pool_lines import build_pool_lines

    publisher, servers = new_key(), [new_key() for _ in Role]
    lines = [
        f"SERVER {role} ID={number} KEY={key.public.hex()}"
        for number, (role, key) in enumerate(zip(Role, servers, strict=True), start=1)
    ]
    private = tuple(key.private.private_bytes_raw().hex() for key in servers)
    terms = {
        format_test_license_line(name, line)
        for path in license_files
        for name, pool in build_pool_lines(read_license_file(path), strict=False).items()
        for line in pool
    }

    def license_until(expiry: str) -> str:
        more = sorted(terms) if expiry == "permanent" else ()
        return format_license(lines, features, publisher, "999.0", expiry, extra_lines=more)

    return private, license_until, publisher


def _create_ca() -> trustme.CA:
    try:
        import trustme
    except ImportError as error:
        raise FakeTriadError(
            "FakeTriad(tls=True) needs the package trustme. Run: pip install trustme"
        ) from error
    return trustme.CA()


def _issue_certificates(
    authority: trustme.CA, folder: Path, hosts: Sequence[str]
) -> tuple[Path, tuple[str, ...]]:
    """Write the certificates of the authority and of each node; return the paths."""
    ca_file = folder / "ca.pem"
    authority.cert_pem.write_to_path(ca_file)
    paths = []
    for role, host in zip(Role, hosts, strict=True):
        path = folder / f"{role}.pem"
        _write_certificate(authority.issue_cert(host, "localhost"), path)
        paths.append(str(path))
    return ca_file, tuple(paths)


def _write_certificate(certificate: trustme.LeafCert, path: Path) -> None:
    with open(path, "wb", opener=open_private) as file:
        file.write(certificate.private_key_and_cert_chain_pem.bytes())

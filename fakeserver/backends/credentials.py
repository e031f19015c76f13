"""Create the keys and certificates of a triad for tests."""

from __future__ import annotations

import os
import secrets
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING

from fakeserver.model.config import Credentials
from fakeserver.model.errors import FakeTriadError
from fakeserver.model.roles import Role
from palclient.errors import ConfigError

if TYPE_CHECKING:
    from palclient.formats.license.signing import SigningKey

VARIABLE = "FAKESERVER_SECRET"
LEAST_CHARACTERS = 16
LONG_AGO = datetime(2020, 1, 1, tzinfo=UTC)


@dataclass(frozen=True, slots=True, kw_only=True)
class TriadCredentials:
    """The credentials of three nodes, and what their clients need to check them.

    Attributes:
        nodes: in role order.
        publisher_keys: the public key of the test publisher; none without signatures.
        ca_file: the certificate of the test authority; None without TLS.
    """

    nodes: tuple[Credentials, ...]
    publisher_keys: tuple[str, ...] = ()
    ca_file: Path | None = None


def new_credentials(
    folder: Path,
    hosts: Sequence[str],
    *,
    features: Mapping[str, int],
    is_signed: bool,
    has_tls: bool,
) -> TriadCredentials:
    """Create the secret of a triad, and keys and certificates as far as they are wanted."""
    secret = secrets.token_hex(16)
    keys: tuple[str, ...] = ("", "", "")
    licenses = ("", "")
    publisher_keys: tuple[str, ...] = ()
    if is_signed:
        keys, licenses, publisher_keys = _signing_keys(features)
    certificates: tuple[str, ...] = ("", "", "")
    ca_file = None
    if has_tls:
        ca_file, certificates = _certificates(folder, hosts)
    return TriadCredentials(
        nodes=tuple(
            Credentials(
                secret=secret,
                signing_key=key,
                license_text=licenses[0],
                expired_license=licenses[1],
                certificate=certificate,
                ca_file=str(ca_file or ""),
            )
            for key, certificate in zip(keys, certificates, strict=True)
        ),
        publisher_keys=publisher_keys,
        ca_file=ca_file,
    )


def shared_secret() -> str:
    """Return the secret of nodes that are started one by one.

    It is in ``FAKESERVER_SECRET``, else in a file of the user, which the first node creates. Fake
    nodes listen on the loopback interface only, so all nodes of a triad are on one machine.

    Raises:
        FakeTriadError: The secret is too short, or the file cannot be written.
    """
    given = os.environ.get(VARIABLE)
    if given is None:
        from platformdirs import user_state_path

        path = user_state_path("fakeserver", appauthor=False) / "secret"
        try:
            given = _created(path).strip()
        except OSError as error:
            raise FakeTriadError(
                f"The secret of the nodes cannot be kept in {path}: {error.strerror}. Set"
                f" {VARIABLE} to the same text for all three nodes."
            ) from error
        where = str(path)
    else:
        where = VARIABLE
    if len(given) < LEAST_CHARACTERS or not given.isascii() or not given.isprintable():
        raise FakeTriadError(
            f"The secret in {where} must have at least {LEAST_CHARACTERS} printable ASCII"
            " characters."
        )
    return given


def given_credentials(certificate: str, key_file: str, ca_file: str) -> Credentials:
    """Return the credentials of a node that is started alone.

    With certificates the nodes need no secret; one that is set counts all the same.

    Raises:
        ValueError: Certificate and authority are not given together.
        FakeTriadError: See ``shared_secret``.
    """
    if not (certificate and ca_file) and (certificate or key_file or ca_file):
        raise ValueError("--tls-cert and --tls-ca must be given together.")
    secret = shared_secret() if not ca_file or os.environ.get(VARIABLE) else ""
    paths = [path and str(Path(path).absolute()) for path in (certificate, key_file, ca_file)]
    return Credentials(secret=secret, certificate=paths[0], key_file=paths[1], ca_file=paths[2])


def with_server_key(own: Credentials, key_file: str, license_file: str | None) -> Credentials:
    """Return the credentials of a node that signs its replies (K1).

    Raises:
        ValueError: There is no license file.
        FakeTriadError: The key cannot be read, or no client would accept it.
    """
    from palclient.formats.license.reader import read_license_file
    from palclient.formats.license.signing import read_key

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


def _created(path: Path) -> str:
    """Return the content of the file, which only its owner can read; create it if missing."""
    if not path.exists():
        path.parent.mkdir(parents=True, exist_ok=True)
        new = path.with_name(f"{path.name}.{secrets.token_hex(8)}")
        with open(os.open(new, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "w") as file:
            file.write(secrets.token_hex(16))
        # Another node may have been quicker. A link never replaces its file.
        with suppress(FileExistsError):
            os.link(new, path)
        new.unlink()
    return path.read_text("ascii", "replace")


def _signing_keys(
    features: Mapping[str, int],
) -> tuple[tuple[str, ...], tuple[str, str], tuple[str, ...]]:
    """Return the private keys of the nodes, a valid and an expired license, the publisher's key."""
    from palclient.formats.license.signing import new_key

    publisher, servers = new_key(), [new_key() for _ in Role]
    licenses = (
        _license(features, servers, publisher, "permanent"),
        _license(features, servers, publisher, "1-jan-2020"),
    )
    private = tuple(key.private.private_bytes_raw().hex() for key in servers)
    return private, licenses, (publisher.public.hex(),)


def _license(
    features: Mapping[str, int], servers: Sequence[SigningKey], publisher: SigningKey, expiry: str
) -> str:
    from fakeserver.licensing.license_file import format_license

    lines = [
        f"SERVER {role} ID={number} KEY={key.public.hex()}"
        for number, (role, key) in enumerate(zip(Role, servers, strict=True), start=1)
    ]
    return format_license(lines, features, publisher, "999.0", expiry)


def _certificates(folder: Path, hosts: Sequence[str]) -> tuple[Path, tuple[str, ...]]:
    """Write a test authority and a certificate for each node; return the paths."""
    try:
        import trustme
    except ImportError as error:
        raise FakeTriadError(
            "FakeTriad(tls=True) needs the package trustme. Run: pip install trustme"
        ) from error
    authority, ca_file = trustme.CA(), folder / "ca.pem"
    authority.cert_pem.write_to_path(ca_file)
    paths = []
    for role, host in zip(Role, hosts, strict=True):
        path = folder / f"{role}.pem"
        certificates = {
            "": authority.issue_cert(host, "localhost"),
            # For faults.
            "expired": authority.issue_cert(host, not_after=LONG_AGO),
            "other_name": authority.issue_cert("other.example"),
            "untrusted": trustme.CA().issue_cert(host),
        }
        for kind, certificate in certificates.items():
            # Created here, since others must not read a private key.
            Path(f"{path}{kind}").touch(mode=0o600)
            certificate.private_key_and_cert_chain_pem.write_to_path(f"{path}{kind}")
        paths.append(str(path))
    return ca_file, tuple(paths)

"""Decide who may ask a server, and sign its replies.

Any web page can make a browser send requests to a server, even on the loopback interface. `RequestGuard`
refuses those, and requests that lack an access key. `ResponseSigner` proves to a client that a reply comes
from the server that the license names.
"""

from __future__ import annotations

from binascii import hexlify
from collections.abc import Callable, Collection
from contextlib import suppress
from dataclasses import dataclass, field
from functools import lru_cache
from hashlib import sha256
from ipaddress import ip_address
from typing import TYPE_CHECKING

from palclient.text.lexical import normalize_host
from palserver.model.addresses import is_loopback
from palserver.model.json_fields import to_json
from palserver.model.problems import ApiResponse, problem_response
from palserver.model.requests import Checkout, Request, Usage
from palserver.wire.codec import Headers, Refused, Reply

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

# Browsers let no page send a header with this prefix (Fetch standard, "forbidden request-header").
CLIENT_HEADER = b"sec-palclient"
BORROWS_PATH = "/v1/borrows/"


@dataclass(frozen=True, slots=True, kw_only=True)
class RequestGuard:
    """The checks that a request must pass before it is served, and the signer of the replies.

    Attributes:
        names: The host names of this server, as ``normalize_host`` returns them.
        signer: Signs the replies to clients that ask for it; None for a server without a key.
        access_keys: The `hash_access_key` of each access key; none if the server serves everybody.
    """

    names: Collection[str] = ()
    signer: ResponseSigner | None = None
    access_keys: Collection[bytes] = field(default=(), repr=False)

    def is_authorized(self, request: Request, headers: Headers) -> bool:
        """Return whether a request needs no access key, or has a valid one.

        Renewals and returns need none: their ids are secret, and a new key must cost no seat.
        """
        if not self.access_keys or not isinstance(request, Checkout | Usage):
            return True
        scheme, _, key = dict(headers).get(b"authorization", b"").partition(b" ")
        return scheme.lower() == b"bearer" and hash_access_key(key.strip()) in self.access_keys

    def check_host_and_origin(self, headers: Headers) -> None:
        """Raise Refused for a request that is meant for another host, or comes from its pages."""
        fields = dict(headers)
        host = fields.get(b"host", b"")
        origin = fields.get(b"origin")
        if host and CLIENT_HEADER not in fields and not self._is_local_host(host.decode("latin-1")):
            raise _foreign("Host", host)
        # Also "null", which each page can send, and other ports of this machine.
        if origin is not None and origin not in (b"http://" + host, b"https://" + host):
            raise _foreign("Origin", origin)

    def _is_local_host(self, name: str) -> bool:
        """Return whether a host and port mean this server; a remote web page has another host."""
        host, is_fixed = _read_host(name)
        # Clients may leave out the domain.
        return (
            is_fixed
            or host in self.names
            or any(host == own.partition(".")[0] for own in self.names)
        )


def hash_access_key(key: bytes) -> bytes:
    """Return what is compared in place of an access key, so that the time taken reveals none."""
    return sha256(key).digest()


def unauthorized_response(headers: Headers, *, is_master: bool) -> ApiResponse:
    """Return the reply to a request that `RequestGuard.admits` does not admit."""
    is_given = b"authorization" in dict(headers)
    detail = "The access key is not valid." if is_given else "The server needs an access key."
    # A client of 0.2.0 takes any server that denies for the master of its term. If two servers
    # denied in one term, it would trust neither, and lose its seats. So a standby names term 0.
    term = {} if is_master else {"term": 0}
    return problem_response("unauthorized", detail, **term)


def _foreign(what: str, name: bytes) -> Refused:
    text = name.decode("ascii", "replace")[:100]
    return Refused(f"{what} {text!r} is not this license server.", status=403)


@lru_cache(maxsize=1_000)
def _read_host(name: str) -> tuple[str, bool]:
    """Return the host in a Host header, and whether no name server can redirect it."""
    host = name.rpartition(":")[0] if name[-1:].isdecimal() and "]:" in name else name
    host = host.strip("[]") if "[" in host else host.partition(":")[0]
    host = normalize_host(host)
    with suppress(ValueError):
        ip_address(host)
        return host, True
    return host, is_loopback(host) or host.rpartition(".")[2] == "localhost"


def make_sign_function(key: Ed25519PrivateKey) -> Callable[[bytes], bytes]:
    """Return ``key.sign``, or libsodium's faster way to the same signatures if it is installed."""
    try:
        from nacl.bindings import crypto_sign, crypto_sign_BYTES, crypto_sign_seed_keypair
    except ImportError:
        return key.sign
    _, secret = crypto_sign_seed_keypair(key.private_bytes_raw())
    return lambda content: crypto_sign(content, secret)[:crypto_sign_BYTES]


@dataclass(frozen=True, slots=True, kw_only=True)
class ResponseSigner:
    """Signs replies with the key of the server (docs/reference/signatures.md)."""

    key: Ed25519PrivateKey
    license_text: str
    _license_digest: bytes = field(init=False, repr=False)
    _public_key_hex: bytes = field(init=False, repr=False)
    _license_suffix: bytes = field(init=False, repr=False)
    _sign: Callable[[bytes], bytes] = field(init=False, repr=False, compare=False)

    def __post_init__(self) -> None:
        object.__setattr__(self, "_sign", make_sign_function(self.key))
        for name, text in {
            "_license_digest": sha256(self.license_text.encode()).hexdigest(),
            "_public_key_hex": self.key.public_key().public_bytes_raw().hex(),
            "_license_suffix": f',"license":{to_json(self.license_text)}}}',
        }.items():
            object.__setattr__(self, name, text.encode("ascii"))

    def sign(self, asked: tuple[str, str, bytes], headers: Headers, reply: Reply) -> Reply:
        """Return the reply with its signature, and with the license if the client lacks it.

        ``asked`` has the method, the path and the body of the request.
        """
        (method, path, content) = asked
        fields = dict(headers)
        if path.startswith(BORROWS_PATH) and reply.status in (200, 201):
            # A borrower keeps the answer as evidence, so it is always signed.
            subject = path.removeprefix(BORROWS_PATH).encode()
            fields = {}
        elif b"nonce" in fields:
            request = b"\n".join((fields[b"nonce"], method.encode(), path.encode(), content))
            subject = b"request " + sha256(request).hexdigest().encode("ascii")
        else:
            return reply
        if self._license_digest not in fields.get(b"known-license", b""):
            # Each body is a JSON object with members.
            body = reply.body[:-1] + self._license_suffix
            length = b"content-length", b"%d" % len(body)
            kept = [length if each[0] == length[0] else each for each in reply.headers]
            reply = Reply(status=reply.status, headers=tuple(kept), body=body)
        return self._add_signature(subject, self._license_digest, reply)

    def _add_signature(self, subject: bytes, digest: bytes, reply: Reply) -> Reply:
        head = b"palclient answer 1\n%b\n%d\n%b\n" % (subject, reply.status, digest)
        value = b"%b.%b.%b" % (digest, self._public_key_hex, hexlify(self._sign(head + reply.body)))
        headers = *reply.headers, (b"palclient-signature", value)
        return Reply(status=reply.status, headers=headers, body=reply.body)

"""Signed answers between nodes and clients, and strangers who want seats for nothing (K1 to K5).

Both ends are the product's own: clients send through its ``SignatureVerifyingTransport``, and the
answers of nodes are signed by its ``Signer``.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import cache, partial
from typing import Any

from fakeserver.http.guard import create_signer
from fakeserver.http.messages import HttpRequest
from fakeserver.http.server import _with_signature
from palclient import values
from palclient.core.flow import HttpResponse, PendingRequest, RequestFailure
from palclient.licenses.file.signing import SigningKey, new_key
from palclient.licenses.file.text_signing import sign_license
from palclient.transport.signed import SignatureVerifyingTransport, VerifiedExchange, new_verifier
from palserver.wire.codec import Reply, write_reply
from palserver.wire.guard import ResponseSigner

SEATS = 5000  # of the license; no profile has more

Judged = Callable[[HttpResponse], HttpResponse | RequestFailure]


@dataclass(frozen=True, slots=True, kw_only=True)
class Keys:
    """The public key of the publisher, and the keys and licenses of those who sign."""

    publisher: bytes
    triad: ResponseSigner
    strangers: dict[str, ResponseSigner]


@cache
def keys(feature: str) -> Keys:
    """Create the keys, once for each process: that takes longer than a history."""
    publisher, other_publisher, server, other_server = (new_key() for _ in range(4))

    def signer(
        key: SigningKey, by: SigningKey, line: str, licensed: SigningKey = server
    ) -> ResponseSigner:
        text = (
            f"SERVER lic1 001122334455 27000 KEY={licensed.public.hex()}\nVENDOR palisade\n"
            f"FEATURE {line}\n"
        )
        return create_signer(key.private.private_bytes_raw().hex(), sign_license(text, by))

    sold = f"{feature} palisade 1.0 permanent {SEATS}"
    return Keys(
        publisher=publisher.public,
        triad=signer(server, publisher, sold),
        strangers={
            "another server's key": signer(other_server, publisher, sold),
            "another publisher's license": signer(
                other_server, other_publisher, sold, other_server
            ),
            "a license for another feature": signer(
                other_server, publisher, "OTHER palisade 1.0 permanent 5", other_server
            ),
            "an expired license": signer(
                other_server, publisher, sold.replace("permanent", "1-jan-2020"), other_server
            ),
            "a license for no more than one seat": signer(
                other_server, publisher, f"{feature} palisade 1.0 permanent 1", other_server
            ),
        },
    )


class Delivered:
    """A call whose answer the simulated network brings; see ``Exchange``."""

    next_deadline = 0.0

    def __init__(self, call: PendingRequest) -> None:
        self.pending = call
        self.answer: HttpResponse | None = None

    def advance(self, _now: float) -> HttpResponse | None:
        """Return the answer."""
        return self.answer

    def cancel(self) -> None:
        """Do nothing: the simulation closes connections itself."""


class Network:
    """The transport below the signatures; see ``Transport``."""

    last_sent: object = None

    def __init__(self) -> None:
        self.sent: Delivered | None = None

    def exchange(self, call: PendingRequest, _wakeup: object) -> Delivered:
        """Keep the call, whose request has now the headers that ask for a signature."""
        self.sent = Delivered(call)
        return self.sent

    def drop_connections(self) -> None:
        """Do nothing, as there are no connections."""

    after_fork = close = drop_connections


class Wire:
    """The way of one client's requests.

    Attributes:
        strangers: how a request to a node is answered by somebody else, by the node's index: a name
            in ``FORGERIES``.
        on_believed: called with that name if the client believes such an answer.
    """

    def __init__(self, feature: str, on_believed: Callable[[str], None]) -> None:
        self.keys = keys(feature)
        self.strangers: dict[int, str] = {}
        self.heard: dict[str, tuple[PendingRequest, Reply]] = {}
        self.on_believed = on_believed
        self.verifier = new_verifier([self.keys.publisher])
        self._network = Network()
        transport: Any = self._network
        self._transport = SignatureVerifyingTransport(transport, self.verifier)
        self._evidence: dict[bytes, str] = {}

    def send(self, call: PendingRequest) -> Judged:
        """Send a call with a nonce; the result returns what the client makes of an answer to it."""
        wakeup: Any = None
        exchange, sent = self._transport.exchange(call, wakeup), self._network.sent
        assert sent is not None
        return partial(self._judged, exchange, sent)

    def _judged(
        self, exchange: VerifiedExchange, sent: Delivered, event: HttpResponse
    ) -> HttpResponse | RequestFailure:
        request = sent.pending.request
        honest = self._reply(self.keys.triad, sent.pending, event.status, json.loads(event.body))
        way = self.strangers.get(sent.pending.node, "")
        forged = FORGERIES[way](self, sent.pending, honest) if way else None
        self.heard[request.method] = sent.pending, honest
        reply = forged or honest
        sent.answer = values.replace(
            event,
            status=reply.status,
            body=reply.body,
            signature=dict(reply.headers).get(b"palclient-signature", b"").decode(),
        )
        ended = exchange.advance(event.now)
        assert ended is not None
        if forged is not None and isinstance(ended, HttpResponse):
            self.on_believed(way)
        return ended

    def _reply(
        self, signer: ResponseSigner, call: PendingRequest, status: int, body: dict[str, Any]
    ) -> Reply:
        """Return the reply as a server with this key sends it."""
        request = HttpRequest(
            method=call.request.method,
            path=call.request.target,
            headers=tuple(
                (name.lower().encode(), value.encode()) for name, value in call.request.headers
            ),
            body=call.request.body,
        )
        replies: list[Reply] = []
        _with_signature(replies.append, signer, request)(write_reply(status, body))
        return replies[0]

    def grants(self, signer: ResponseSigner, call: PendingRequest, honest: Reply) -> Reply | None:
        """Return a grant by somebody else for a request of seats."""
        if call.request.method != "PUT":
            return None
        asked, answer = json.loads(call.request.body), json.loads(honest.body)
        grant = {
            **{name: answer[name] for name in ("node", "role", "cluster", "term")},
            **{name: asked[name] for name in ("feature", "version", "count", "nonce")},
            "id": call.request.target.rpartition("/")[2],
            "seq": 10**12,
            "ttl_s": 9.0,
        }
        return self._reply(signer, call, 201, grant)

    def answers_renewal(
        self, result: dict[str, Any], call: PendingRequest, honest: Reply
    ) -> Reply | None:
        """Return this result for each lease, by a server that is licensed for another feature."""
        if call.request.target != "/v1/renewals":
            return None
        answer = json.loads(honest.body)
        about = {name: answer[name] for name in ("node", "role", "cluster", "term")}
        results = dict.fromkeys(json.loads(call.request.body)["ids"], result)
        signer = self.keys.strangers["a license for another feature"]
        return self._reply(signer, call, 200, {**about, "results": results})

    def explain_untrusted(self, evidence: HttpResponse, nonce: str) -> str:
        """Return why the answer in the file of a borrowed seat does not count."""
        # Asked after each answer that any client gets.
        if evidence.body not in self._evidence:
            self._evidence[evidence.body] = self.verifier.explain_untrusted(evidence, nonce)
        return self._evidence[evidence.body]


# --- forgeries ------------------------------------------------------------------------------------

Forgery = Callable[[Wire, PendingRequest, Reply], Reply | None]
"""Returns what the client gets in place of the node's reply; None to leave that alone."""


def _replayed(wire: Wire, call: PendingRequest, _honest: Reply) -> Reply | None:
    earlier, reply = wire.heard.get(call.request.method, (call, None))
    # The network may bring one answer twice, and the nonce of a borrowed seat is its id.
    is_same = earlier is call or earlier.request.target == call.request.target != "/v1/renewals"
    return None if is_same else reply


def _other_term(_wire: Wire, _call: PendingRequest, honest: Reply) -> Reply:
    body = json.loads(honest.body)
    return replace(honest, body=json.dumps({**body, "term": body["term"] + 1}).encode())


def _other_status(_wire: Wire, _call: PendingRequest, honest: Reply) -> Reply:
    return replace(honest, status=200 if honest.status != 200 else 201)


def _unsigned(_wire: Wire, _call: PendingRequest, honest: Reply) -> Reply:
    headers = [field for field in honest.headers if field[0] != b"palclient-signature"]
    return replace(honest, headers=tuple(headers))


def _by(name: str) -> Forgery:
    return lambda wire, call, honest: wire.grants(wire.keys.strangers[name], call, honest)


def _by_licensed_for_one(wire: Wire, call: PendingRequest, honest: Reply) -> Reply | None:
    if call.request.method != "PUT" or json.loads(call.request.body)["count"] < 2:
        return None
    return _by("a license for no more than one seat")(wire, call, honest)


def _renewal(**result: Any) -> Forgery:
    return lambda wire, call, honest: wire.answers_renewal(result, call, honest)


FORGERIES: dict[str, Forgery] = {
    "an older answer": _replayed,
    "another term": _other_term,
    "another status": _other_status,
    "no signature": _unsigned,
    "another server's key": _by("another server's key"),
    "another publisher's license": _by("another publisher's license"),
    "a license for another feature": _by("a license for another feature"),
    "an expired license": _by("an expired license"),
    "a license for no more than one seat": _by_licensed_for_one,
    "a renewal by a license for another feature": _renewal(ttl_s=9.0),
    "a denial by a license for another feature": _renewal(
        type="urn:palclient:problem:lease-unknown"
    ),
}

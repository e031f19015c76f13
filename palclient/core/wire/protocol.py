"""The requests and replies of protocol version 1.

``docs/reference/protocol.md`` and ``openapi.yaml`` define the contract, which the servers implement
independently. Each request class builds its own HTTP request and parses its own replies. The other
requests are in ``status_request.py``, ``borrowing.py`` and ``core/usage_report.py``. A malformed
reply raises ``InvalidReplyError`` and is treated as no response.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import date
from typing import Any, ClassVar, NamedTuple, Protocol

from palclient.core.flow import NO_FEATURES, HttpRequest, HttpResponse
from palclient.core.wire.json_fields import (
    InvalidReplyError,
    as_object,
    make_field_error,
    read_int,
    read_object,
    read_optional,
    read_printable,
    read_role,
    read_seconds,
    read_text,
)
from palclient.errors import choose_message_key
from palclient.events import Waiting
from palclient.licenses.versions import version_key
from palclient.models import Grant, Holder, Role

PROBLEM_PREFIX = "urn:palclient:problem:"
# The maximum number of checkout IDs in one request.
MAX_IDS = 1000
# The longest ``Prefer: wait`` that a node accepts, in seconds.
MAX_LONG_POLL_S = 30
# A shorter lease would cause a storm of renewals.
MIN_VALID_TTL_S = 0.05


# Problems that a serving master never reports.
NOT_SERVING = frozenset({"not-master", "no-quorum", "electing"})
# Problems with the request itself: every node would report the same.
INVALID_REQUEST = frozenset({"bad-request", "too-large", "unsupported-version"})
# Problems that a node reports before it checks whether it is master.
ROLE_INDEPENDENT = INVALID_REQUEST | {"overloaded"}
# Denials that stop applying once another user releases a seat.
POOL_FULL_REASONS = frozenset({"seats-taken", "over-max", "reserved"})
# The result of a renewal for a checkout that the administrator has removed.
REMOVED = "removed"
# A missing or wrong access key. A node that is not master reports it in term 0.
UNAUTHORIZED = "unauthorized"
# For each denial that can concern a named user: the field that only then exists, and a message key.
_NAMED_DENIALS = {
    "not-included": ("left_out", "not-named"),
    "over-max": ("host", "named-seat-in-use"),
    "id-returned": ("displaced", "displaced"),
}


# --- replies --------------------------------------------------------------------------------------


class RelayTarget(NamedTuple):
    """The name and role of the master to which a standby relays."""

    node: str
    role: Role | None


class NodeInfo(NamedTuple):
    """The sender of a reply: the node's name, role, cluster ID and term.

    A standby sets ``relays_to`` if it can relay the request, and ``is_relayed`` if it has.
    """

    node: str
    role: Role | None
    cluster: str
    term: int
    relays_to: RelayTarget | None = None
    is_relayed: bool = False


class Reply(Protocol):
    """The interface shared by all parsed replies."""

    @property
    def sender(self) -> NodeInfo:
        """The node that sent the reply."""

    @property
    def is_master(self) -> bool | None:
        """Whether this is a master's reply, even if relayed; None if the reply does not say."""


class GrantReply(NamedTuple):
    """The master's reply that grants a checkout its seats.

    Repeating the same checkout request gets this reply again, and restarts the TTL.
    """

    sender: NodeInfo
    grant: Grant

    @property
    def is_master(self) -> bool:
        """See `Reply`."""
        return True


class QueuedReply(NamedTuple):
    """The master's reply that a checkout is waiting in the queue.

    ``position`` starts at 1, and ``of`` is the length of the queue. The client must poll again
    after ``poll_s`` seconds. ``denial`` says why the checkout has no seats, and is optional.
    """

    sender: NodeInfo
    position: int
    of: int
    poll_s: float
    denial: ErrorReply | None = None

    @property
    def is_master(self) -> bool:
        """See `Reply`."""
        return True

    def to_event(self, lease_id: str) -> Waiting:
        """Build the event that reports this position, and the cause of the wait."""
        return Waiting(
            lease_id=lease_id,
            position=self.position,
            of=self.of,
            reason=self.denial.name if self.denial else "",
            detail=self.denial.description if self.denial else "",
            _message_key=self.denial.message_key if self.denial else "",
        )


class RenewReply(NamedTuple):
    """The master's reply to a renewal.

    ``results`` maps each checkout ID to its new TTL in seconds, or to the name of the problem that
    prevented its renewal. ``waited_s`` is how long the request waited as a long poll.
    """

    sender: NodeInfo
    results: Mapping[str, float | str]
    waited_s: float

    @property
    def is_master(self) -> bool:
        """See `Reply`."""
        return True


class CheckinReply(NamedTuple):
    """The master's reply to a check-in. ``results`` says whether each checkout ID held seats."""

    sender: NodeInfo
    results: Mapping[str, bool]

    @property
    def is_master(self) -> bool:
        """See `Reply`."""
        return True


class ErrorReply(NamedTuple):
    """A node's error reply (RFC 9457), such as a denial or "not-master".

    The client acts on ``name``; the texts only affect messages. ``may_have_acted`` means that the
    seats may have been taken despite the error, because the master was deposed while storing the
    grant. ``queued`` counts the other checkouts that wait for the denied seats, or is 0 if unknown.
    """

    sender: NodeInfo
    name: str
    status: int
    code: int | None = None
    title: str = ""
    detail: str = ""
    master: Role | None = None
    retry_after_s: float | None = None
    in_use: int | None = None
    total: int | None = None
    queued: int = 0
    may_have_acted: bool = False
    host: str = ""  # The computer that has a named user's seat.
    named_key: str = ""  # The `message_key` of a named user's denial.

    @property
    def description(self) -> str:
        """The server's description of this error: ``detail``, else ``title``, else ``name``."""
        return self.detail or self.title or self.name

    @property
    def message_key(self) -> str:
        """The key of the text that explains this denial to an end user."""
        return self.named_key or choose_message_key(self.name, self.in_use, self.total)

    @property
    def is_master(self) -> bool | None:
        """Whether the node that sent this error is the master; None if the error does not say.

        For example, a denial gives True, because only a master denies checkouts. "not-master" gives
        False, and "overloaded" gives None because any node may send it.
        """
        if self.name in NOT_SERVING:
            return False
        if self.name == UNAUTHORIZED and not self.sender.term:  # Only a master includes its term.
            return None
        if self.name in ROLE_INDEPENDENT or self.status >= 500:
            return None
        return True


# --- requests -------------------------------------------------------------------------------------


class Request(Protocol):
    """The interface shared by all requests: how to send one and how to parse its reply."""

    @property
    def name(self) -> str:
        """What error messages call the request."""

    @property
    def ids(self) -> tuple[str, ...]:
        """The checkout IDs in a renewal or check-in; empty for other requests.

        The client may split a long list across several HTTP requests.
        """

    @property
    def features(self) -> Mapping[str, str]:
        """The feature of each checkout ID in a renewal or check-in, where known."""

    def to_http(self) -> tuple[str, str, Mapping[str, object] | None]:
        """Return the HTTP method, the path with its query, and the JSON body or None."""

    def parse_reply(
        self, sender: NodeInfo, body: Mapping[str, Any], response: HttpResponse
    ) -> Reply | None:
        """Parse a successful response; return None for an unexpected HTTP status.

        Raises InvalidReplyError if the body violates the protocol.
        """


def format_id(digits: str) -> str:
    """Format 32 random hexadecimal digits as a checkout ID, a version 4 UUID (RFC 9562)."""
    variant = "89ab"[int(digits[16], 16) % 4]
    return f"{digits[:8]}-{digits[8:12]}-4{digits[13:16]}-{variant}{digits[17:20]}-{digits[20:32]}"


@dataclass(frozen=True, slots=True, kw_only=True)
class CheckoutRequest:
    """A request for ``count`` seats of ``feature``, under the checkout ID ``id``.

    The request is idempotent: resending it takes no additional seats (G3). If ``queue`` is True and
    all seats are taken, the checkout waits in the queue. When reclaiming the seats of a lost lease,
    ``reclaim`` is its previous grant.
    """

    name: ClassVar[str] = "checkout"
    ids: ClassVar[tuple[str, ...]] = ()
    features: ClassVar[Mapping[str, str]] = NO_FEATURES

    id: str
    feature: str
    version: str
    count: int
    holder: Holder
    queue: bool = False
    nonce: str = ""
    # The preferred TTL; None lets the server choose.
    ttl_s: float | None = None
    reclaim: Grant | None = None
    # The client may try another edition next, so a denial does not turn the user away.
    is_tentative: bool = False

    def to_http(self) -> tuple[str, str, Mapping[str, object]]:
        """Return the HTTP method, path and JSON body of this checkout."""
        holder = self.holder
        body: dict[str, object] = {
            "feature": self.feature,
            "version": self.version,
            "count": self.count,
            "holder": {
                "user": holder.user,
                "host": holder.host,
                "display": holder.display,
                "pid": holder.pid,
                "app": holder.app,
            },
            "queue": self.queue,
            "nonce": self.nonce,
        }
        if self.ttl_s is not None:
            body["ttl_s"] = self.ttl_s
        if self.is_tentative:
            body["tentative"] = True
        # When reclaiming lost seats, identify the grant under which they were held.
        if self.reclaim is not None:
            previous = self.reclaim
            body["reclaim"] = {
                "seq": previous.seq,
                "term": previous.term,
                "cluster": previous.cluster,
                "granted_at": previous.granted_at,
            }
        return "PUT", f"/v1/checkouts/{self.id}", body

    def parse_reply(
        self, sender: NodeInfo, body: Mapping[str, Any], response: HttpResponse
    ) -> GrantReply | QueuedReply | None:
        """Parse a grant or a queue position; return None for any other HTTP status."""
        if response.status in (200, 201):
            return GrantReply(sender=sender, grant=self._read_grant(sender, body, response))
        if response.status != 202:
            return None
        return QueuedReply(
            sender=sender,
            position=read_int(body, "position", minimum=1),
            of=read_int(body, "of", minimum=1),  # The length of the queue.
            poll_s=read_seconds(body, "poll_s"),
            denial=_read_queue_denial(sender, body),
        )

    def _read_grant(
        self, sender: NodeInfo, body: Mapping[str, Any], response: HttpResponse
    ) -> Grant:
        """Parse the seats granted by the master, checking that they are the ones requested."""
        for name, requested in (("id", self.id), ("feature", self.feature), ("count", self.count)):
            if body.get(name) != requested:
                raise make_field_error(name, f"{requested} as in the request", body.get(name))
        ttl_s = read_seconds(body, "ttl_s", minimum=MIN_VALID_TTL_S)
        nonce = read_text(body, "nonce", "")
        return Grant(
            id=self.id,
            feature=self.feature,
            version=read_printable(body, "version"),
            count=self.count,
            seq=read_int(body, "seq"),
            ttl_s=ttl_s,
            renew_s=read_seconds(body, "renew_s", ttl_s / 3),
            granted_at=read_printable(body, "granted_at", ""),
            # Reuse the request's string to save memory: a client may hold ten thousand leases.
            nonce=self.nonce if nonce == self.nonce else nonce,
            node=sender.node,
            role=sender.role,
            cluster=sender.cluster,
            term=sender.term,
            waited_s=_read_waited_s(body, response),
            license_expires=read_license_expires(body),
            vendor_string=read_text(body, "vendor_string", ""),
            idle_s=read_seconds(body, "idle_s", 0.0),
            borrow_limit_s=read_optional(body, "borrow_limit_s", read_seconds),
        )

    def describe_mismatch(self, grant: Grant) -> str:
        """Describe how a grant's nonce or version conflicts with this request; empty if neither."""
        if grant.nonce != self.nonce:
            return str(make_field_error("nonce", f'"{self.nonce}" as in the request', grant.nonce))
        if grant.version == self.version:
            return ""
        requested = version_key(self.version)
        granted = version_key(grant.version)
        if requested and granted and granted < requested:
            return str(make_field_error("version", f"at least {self.version}", grant.version))
        return ""


def read_license_expires(body: Mapping[str, Any]) -> str:
    """Return the license's expiration date from a grant's JSON body, such as ``2030-12-31``.

    The result is empty if the license is permanent or the field is missing.
    """
    text = read_text(body, "license_expires", "permanent")
    if text == "permanent":
        return ""

    try:
        return date.fromisoformat(text).isoformat()
    except ValueError:
        raise make_field_error("license_expires", 'a date or "permanent"', text) from None


def _read_waited_s(body: Mapping[str, Any], response: HttpResponse) -> float:
    """Return how long the master says the long poll waited, capped at the request's duration.

    The client adds this time to the lease's TTL. The cap prevents a wrong value from keeping the
    lease valid after the master has freed the seat.
    """
    return min(read_seconds(body, "waited_s", 0.0), max(0.0, response.now - response.sent_at))


class RenewRequest(NamedTuple):
    """A request to renew up to ``MAX_IDS`` leases."""

    ids: tuple[str, ...]
    features: Mapping[str, str] = NO_FEATURES

    @property
    def name(self) -> str:
        """See `Request`."""
        return "renewal"

    def to_http(self) -> tuple[str, str, Mapping[str, object]]:
        """Return the HTTP method, path and JSON body of this renewal."""
        return "POST", "/v1/renewals", {"ids": self.ids}

    def parse_reply(
        self, sender: NodeInfo, body: Mapping[str, Any], response: HttpResponse
    ) -> RenewReply | None:
        """Parse the result for each lease; return None if the HTTP status is not 200."""
        if response.status != 200:
            return None
        results = {
            key: _read_renewal_result(value) for key, value in read_object(body, "results").items()
        }
        return RenewReply(sender=sender, results=results, waited_s=_read_waited_s(body, response))


def _read_renewal_result(value: Any) -> float | str:
    result = as_object(value, "each of results")
    if "ttl_s" in result:
        return read_seconds(result, "ttl_s")
    name = read_text(result, "type").removeprefix(PROBLEM_PREFIX)
    return REMOVED if result.get("removed") is True else name


class CheckinRequest(NamedTuple):
    """A request to release the seats of up to ``MAX_IDS`` checkouts.

    A checked-in ID cannot be reused. ``idle`` holds the IDs released because their user was idle,
    which the server records in its event log.
    """

    ids: tuple[str, ...]
    features: Mapping[str, str] = NO_FEATURES
    idle: frozenset[str] = frozenset()

    @property
    def name(self) -> str:
        """See `Request`."""
        return "return"

    def to_http(self) -> tuple[str, str, Mapping[str, object] | None]:
        """Return the HTTP method, path and JSON body of this check-in.

        A single checkout is sent as a DELETE, unless a body is needed to report that it was idle.
        """
        idle_ids = [checkout_id for checkout_id in self.ids if checkout_id in self.idle]
        if idle_ids:
            return "POST", "/v1/returns", {"ids": self.ids, "idle": idle_ids}
        if len(self.ids) == 1:
            return "DELETE", f"/v1/checkouts/{self.ids[0]}", None
        return "POST", "/v1/returns", {"ids": self.ids}

    def parse_reply(
        self, sender: NodeInfo, body: Mapping[str, Any], response: HttpResponse
    ) -> CheckinReply | None:
        """Parse which checkouts held seats; return None if the HTTP status is not 200."""
        if response.status != 200:
            return None
        if "returned" in body:  # The response to a DELETE of a single checkout.
            return CheckinReply(sender=sender, results={self.ids[0]: body["returned"] is True})
        results = {key: value is True for key, value in read_object(body, "results").items()}
        return CheckinReply(sender=sender, results=results)


def limit_batch(request: Request, max_ids: int) -> Request:
    """Truncate a renewal or check-in to ``max_ids`` IDs; other requests are unchanged."""
    if isinstance(request, RenewRequest | CheckinRequest) and len(request.ids) > max_ids:
        ids = request.ids[:max_ids]
        features = {key: request.features[key] for key in ids if key in request.features}
        return request._replace(ids=ids, features=features)
    return request


# --- HTTP -----------------------------------------------------------------------------------------


class LongPoll(NamedTuple):
    """Permission for a node to delay its response until it knows of a new master.

    The master's term must be above ``after_term``. The node waits at most ``wait_s``, a whole
    number of seconds up to ``MAX_LONG_POLL_S``. Unless ``relay_term`` is 0, the node also relays
    the request to the master of that term after ``relay_after_s``. ``is_relay_cached`` means that
    the client has skipped the master. ``relay_call`` is the same in all long polls of one search.
    """

    wait_s: int
    after_term: int
    relay_term: int = 0
    relay_after_s: float = 0.0
    is_relay_cached: bool = False
    relay_call: int = 0


_TO_JSON = json.JSONEncoder(separators=(",", ":")).encode


def encode(request: Request, long_poll: LongPoll | None = None) -> HttpRequest:
    """Build the HTTP request for ``request``, with long-poll headers if ``long_poll`` is given."""
    method, target, body = request.to_http()
    content = b"" if body is None else _TO_JSON(body).encode()
    headers: tuple[tuple[str, str], ...] = ()
    if long_poll is not None:
        headers = (
            ("Prefer", f"wait={long_poll.wait_s}"),
            ("After-Term", str(long_poll.after_term)),
        )
        if long_poll.relay_term:
            after_ms = round(1000 * long_poll.relay_after_s)
            flags = f", call={long_poll.relay_call}"
            flags += ", cached" if long_poll.is_relay_cached else ""
            headers += (("Relay", f"term={long_poll.relay_term}, after={after_ms}{flags}"),)
    return HttpRequest(
        method=method, target=target, body=content, headers=headers, features=request.features
    )


def decode(request: Request, response: HttpResponse) -> Reply:
    """Parse a node's HTTP response to ``request``.

    A malformed response raises InvalidReplyError, and its connection is discarded.
    """
    try:
        return _read_reply(request, response)
    except InvalidReplyError:
        response.discard_connection()
        raise


def _read_reply(request: Request, response: HttpResponse) -> Reply:
    """Parse a response as either an error reply or the reply type that ``request`` expects."""
    body = parse_body(response.body)
    sender = NodeInfo(
        node=read_printable(body, "node"),
        role=read_role(body, "role"),
        cluster=read_text(body, "cluster"),
        term=read_int(body, "term", minimum=0),
    )
    if "relays_to" in body:
        master = read_object(body, "relays_to")
        target = RelayTarget(node=read_printable(master, "node"), role=read_role(master, "role"))
        sender = sender._replace(relays_to=target, is_relayed=body.get("relayed") is True)
    if response.status >= 400:
        return _read_problem(sender, body, response.status)
    reply = request.parse_reply(sender, body, response)
    if reply is None:
        raise InvalidReplyError(
            f"HTTP status {response.status} is not valid for a {request.name} request"
        )
    return reply


def parse_body(body: bytes) -> Mapping[str, Any]:
    """Parse a response body. Raises InvalidReplyError if it is not a JSON object."""
    try:
        value = json.loads(body)
    except (ValueError, RecursionError) as error:
        start = repr(body[:60].decode("utf-8", "replace")) if body else "an empty body"
        raise InvalidReplyError(f"the response must be JSON, got {start}") from error
    return as_object(value, "the response")


def _read_problem(sender: NodeInfo, body: Mapping[str, Any], status: int) -> ErrorReply:
    """Parse an RFC 9457 problem details body, whose type must be one of this protocol's."""
    problem_type = read_printable(body, "type")
    if not problem_type.startswith(PROBLEM_PREFIX):
        raise make_field_error("type", f"a URN starting with {PROBLEM_PREFIX}", problem_type)
    name = problem_type.removeprefix(PROBLEM_PREFIX)
    named_field, named_key = _NAMED_DENIALS.get(name, ("", ""))
    return ErrorReply(
        sender=sender,
        name=name,
        status=status,
        code=read_optional(body, "code", read_int),
        title=read_printable(body, "title", ""),
        detail=read_printable(body, "detail", ""),
        master=read_role(body, "master"),
        retry_after_s=read_optional(body, "retry_after_s", read_seconds),
        in_use=read_optional(body, "in_use", read_int),
        total=read_optional(body, "total", read_int),
        queued=_read_queued_count(body),
        may_have_acted=body.get("may_have_acted") is True,
        host=read_printable(body, "host", ""),
        named_key=named_key if named_field in body else "",
    )


def _read_queued_count(body: Mapping[str, Any]) -> int:
    """Return a denial's count of queued checkouts. A malformed count must not hide the denial."""
    try:
        return read_int(body, "queued", 0, minimum=0)
    except InvalidReplyError:
        return 0


def _read_queue_denial(sender: NodeInfo, body: Mapping[str, Any]) -> ErrorReply | None:
    """Return why a checkout is queued. A malformed or unknown cause must not end the wait."""
    try:
        denial = _read_problem(sender, read_object(body, "denial"), status=409)
    except InvalidReplyError:
        return None
    return denial if denial.name in POOL_FULL_REASONS else None

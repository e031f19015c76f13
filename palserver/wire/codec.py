"""Decode client requests, and encode replies.

Everything that the protocol does not allow is refused, so later code need not check types or ranges
again. Unknown members are dropped. The client's codec is not used here, so that an error in it
cannot go unnoticed.
"""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from functools import partial

from palserver.model import json_fields
from palserver.model.fast_dataclass import fast_dataclass
from palserver.model.limits import (
    MAX_IDS_PER_REQUEST,
    MAX_JSON_INTEGER,
    MAX_LONG_POLL_S,
    MAX_NAME_LENGTH,
    MAX_TEXT_LENGTH,
)
from palserver.model.problems import problem_response
from palserver.model.requests import Checkout, ClientCall, Renew, Request, Return, Status, Usage

Headers = Iterable[tuple[bytes, bytes]]
"""Names are in lower case, as in ASGI."""

MAX_REQUEST_BYTES = 64 * 1024  # limit of the protocol for a client's request
MAX_REQUESTED_TTL_S = 24 * 3600.0  # that a client may ask for; it gets the server's ttl at most
MAX_BORROW_DURATION_S = 10 * 365 * 24 * 3600.0  # far above any useful borrowing time

_UUID = re.compile(r"[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}")
_INTEGER = re.compile(r"[0-9]{1,16}")
_VERSION = re.compile(r"v[0-9]+")


class Refused(Exception):
    """A request is refused before the licensing rules see it, for example as unreadable.

    ``name`` is a key of ``PROBLEMS``. ``status`` replaces the HTTP status of that problem.
    ``allow`` lists the methods that the path accepts.
    """

    def __init__(
        self, detail: str, *, name: str = "bad-request", status: int | None = None, allow: str = ""
    ) -> None:
        super().__init__(detail)
        self._problem = problem_response(name, detail)
        self.status = status or self._problem.status
        self.allow = allow

    def body(self) -> dict[str, object]:
        """Return the problem details (RFC 9457), without the members that every reply contains."""
        return {**self._problem.body, "status": self.status}


@fast_dataclass
class Reply:
    """An encoded HTTP reply."""

    status: int
    headers: tuple[tuple[bytes, bytes], ...]
    body: bytes


def body_too_large_error(limit_bytes: int) -> Refused:
    """Return the refusal of a body over ``limit_bytes``."""
    return Refused(f"The body is larger than {limit_bytes} bytes.", name="too-large")


def unsupported_version_error(version: str, *, supported: str) -> Refused:
    """Return the refusal of a request in another version of the protocol."""
    detail = f"Version {version!r} of the protocol is not spoken here; {supported!r} is."
    return Refused(detail, name="unsupported-version")


def decode_request(
    *, method: str, path: str, headers: Headers, body: bytes, address: str = ""
) -> ClientCall:
    """Decode the request of the client at ``address``. Raises Refused, which contains the reply."""
    path, _, query = path.partition("?")
    resource, checkout_id = _resource(path)
    methods = _RESOURCES.get((resource, bool(checkout_id)))
    if methods is None:
        raise Refused(f"There is nothing at {path!r}.", status=404)
    # The server leaves out the body of the reply to HEAD.
    read = methods.get("GET" if method == "HEAD" else method)
    if read is None:
        allow = ", ".join(methods).replace("GET", "GET, HEAD")
        raise Refused(f"{method} is not allowed at {path!r}; use {allow}.", status=405, allow=allow)
    # A status request is never held or refused.
    park_s, after_term = (0.0, 0) if resource == "status" else _wait_limits(headers)
    try:
        request = read(checkout_id, body, address)
        if isinstance(request, Usage):
            request = Usage(after=_after(query), shows_ids=False)
        return ClientCall(request=request, park_s=park_s, after_term=after_term)
    except json_fields.FieldError as error:
        raise Refused(str(error)) from error


def decode_json_object(body: bytes) -> dict[str, object]:
    """Decode a body that must be one JSON object in UTF-8 with finite numbers. Raises Refused."""
    try:
        value = json_fields.from_json(body)
    except UnicodeDecodeError as error:
        raise Refused(f"The body is not UTF-8: {error.reason} at byte {error.start}.") from error
    except (ValueError, RecursionError) as error:
        raise Refused(f"The body is not JSON: {error}.") from error
    if not isinstance(value, dict):
        raise Refused("The body is not a JSON object.")
    return value


def write_reply(status: int, body: Mapping[str, object], *, allow: str = "") -> Reply:
    """Encode a reply.

    From status 400 on, the body is a problem. Its ``retry_after_s`` becomes the Retry-After header,
    in whole seconds, rounded up.
    """
    content = json_fields.to_json(body).encode("ascii")
    kind = b"application/problem+json" if status >= 400 else b"application/json"
    headers = [(b"content-type", kind), (b"content-length", b"%d" % len(content))]
    if status >= 400 and isinstance(retry_after_s := body.get("retry_after_s"), int | float):
        headers.append((b"retry-after", b"%d" % math.ceil(retry_after_s)))
    if status == 401:
        headers.append((b"www-authenticate", b"Bearer"))
    if allow:
        headers.append((b"allow", allow.encode("ascii")))
    return Reply(status=status, headers=tuple(headers), body=content)


def _resource(path: str) -> tuple[str, str]:
    """Return the resource that ``path`` names, and the id after it (empty if none)."""
    version, _, rest = path.removeprefix("/").partition("/")
    if version != "v1":
        if _VERSION.fullmatch(version):
            raise unsupported_version_error(version, supported="v1")
        raise Refused(f"There is nothing at {path!r}.", status=404)
    resource, _, checkout_id = rest.partition("/")
    return resource, checkout_id


def _wait_limits(headers: Headers) -> tuple[float, int]:
    """Decode ``Prefer: wait=S`` (RFC 7240) and ``After-Term: N``. Ignore other preferences."""
    park_s = 0
    after_term = 0
    for name, value in headers:
        if name == b"prefer":
            for preference in value.decode("latin-1").split(","):
                token, _, setting = preference.partition(";")[0].partition("=")
                if token.strip().lower() == "wait":
                    park_s = _read_integer(
                        "Prefer: wait", setting.strip().strip('"'), MAX_LONG_POLL_S
                    )
        elif name == b"after-term":
            after_term = _read_integer(
                "After-Term", value.decode("latin-1").strip(), MAX_JSON_INTEGER
            )
    return float(park_s), after_term


def _read_integer(name: str, text: str, limit: int) -> int:
    if not _INTEGER.fullmatch(text) or int(text) > limit:
        got = text[:MAX_TEXT_LENGTH]
        raise Refused(f"{name} must be an integer from 0 to {limit}, got {got!r}.")
    return int(text)


# --- the requests, one by one ---------------------------------------------------------------------


_NAME = json_fields.printable(minimum=1, maximum=MAX_NAME_LENGTH)
_TEXT = json_fields.printable(maximum=MAX_TEXT_LENGTH)
_NONEMPTY_TEXT = json_fields.printable(minimum=1, maximum=MAX_TEXT_LENGTH)
_TTL = partial(json_fields.read_number, minimum=0, maximum=MAX_REQUESTED_TTL_S, is_open=True)

_HOLDER = partial(
    json_fields.read_members,
    readers={
        "user": _NONEMPTY_TEXT,
        "host": _NONEMPTY_TEXT,
        "display": _TEXT,
        "app": _TEXT,
        "pid": json_fields.read_int,
    },
    needed=("user", "host"),
)
_RECLAIM = partial(
    json_fields.read_members,
    readers={
        "cluster": _TEXT,
        "granted_at": _TEXT,
        "seq": json_fields.read_int,
        "term": json_fields.read_int,
    },
)
_CHECKOUT = partial(
    json_fields.read_members,
    readers={
        "feature": _NAME,
        "version": _NAME,
        "count": partial(json_fields.read_int, minimum=1),
        "holder": _HOLDER,
        "queue": json_fields.read_bool,
        "ttl_s": json_fields.or_none(_TTL),
        "nonce": json_fields.or_none(_TEXT),
        "reclaim": json_fields.or_none(_RECLAIM),
    },
    needed=("feature", "version", "count", "holder"),
)

_BORROW = partial(
    json_fields.read_members,
    readers={
        "for_s": partial(
            json_fields.read_number, minimum=0, maximum=MAX_BORROW_DURATION_S, is_open=True
        )
    },
    needed=("for_s",),
)


def _read_checkout(checkout_id: str, body: bytes, address: str) -> Checkout:
    checkout_id = _checkout_id(checkout_id)
    members = decode_json_object(body)
    given = _CHECKOUT(members, "")
    given["id"] = checkout_id
    given["nonce"] = given.get("nonce") or ""
    # Anything but another id is ignored: to earlier servers this is an unknown member.
    if isinstance(held := members.get("replaces"), str) and _UUID.fullmatch(held):
        given["replaces"] = "" if held == checkout_id else held
    return Checkout(**given, address=address)


def _read_borrow(checkout_id: str, body: bytes, address: str) -> Checkout:
    read = _read_checkout(checkout_id, body, address)
    members = decode_json_object(body)
    for_s = _BORROW(members, "")["for_s"]
    held = members.get("replaces")
    replaces = "" if held is None else _checkout_id(held)
    # Nobody renews a borrowed seat, so it cannot wait in a queue either.
    return replace(read, for_s=for_s, replaces=replaces, queue=False, ttl_s=None, reclaim=None)


def _ids(body: bytes) -> tuple[str, ...]:
    members = decode_json_object(body)
    ids = json_fields.read_list(members.get("ids"), "ids")
    if len(ids) > MAX_IDS_PER_REQUEST:
        raise Refused(
            f"ids holds {len(ids)} ids; one request may name {MAX_IDS_PER_REQUEST} at most."
        )
    return tuple(map(_checkout_id, ids))


def _read_return(body: bytes) -> Return:
    ids = _ids(body)
    idle = decode_json_object(body).get("idle")
    # Earlier releases ignored this member, so no value of it may keep seats from coming back.
    named = [each for each in idle if isinstance(each, str)] if isinstance(idle, list) else ()
    return Return(ids=ids, idle=frozenset(named))


def _after(query: str) -> int | None:
    """Decode ``after=N``. Ignore other parameters."""
    for parameter in query.split("&"):
        name, _, value = parameter.partition("=")
        if name == "after":
            return _read_integer("after", value, MAX_JSON_INTEGER)
    return None


def _checkout_id(value: object) -> str:
    """Decode a UUID in canonical form: two forms of one id would take two seats (G3)."""
    if not isinstance(value, str) or not _UUID.fullmatch(value):
        got = json_fields.describe(value)
        raise Refused(f"A checkout id must be a UUID in lower case, as in RFC 9562, got {got}.")
    return value


_RESOURCES: dict[tuple[str, bool], dict[str, Callable[[str, bytes, str], Request]]] = {
    ("status", False): {"GET": lambda *_: Status()},
    ("usage", False): {"GET": lambda *_: Usage(shows_ids=False)},
    ("checkouts", True): {
        "PUT": _read_checkout,
        "DELETE": lambda id_, *_: Return(ids=(_checkout_id(id_),), single=True),
    },
    ("borrows", True): {"PUT": _read_borrow},
    ("renewals", False): {"POST": lambda _id, body, _address: Renew(ids=_ids(body))},
    ("returns", False): {"POST": lambda _id, body, _address: _read_return(body)},
}
"""The decoders, by resource and whether an id follows it, then by method."""

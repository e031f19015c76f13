"""Accept only responses signed by a server that the application's publisher has licensed.

The client verifies a chain of signatures. The publisher's key signs the license lines, which list
the servers' keys. One of those keys signs the response, together with a random nonce from the
request. If any check fails, the response is ignored. See ``docs/reference/signatures.md``.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from hashlib import sha256
from math import inf
from typing import Any, NamedTuple

from palclient.core.flow import FailureKind, HttpRequest, HttpResponse, RequestFailure
from palclient.core.wire.json_fields import InvalidReplyError, read_text
from palclient.core.wire.protocol import parse_body
from palclient.models import EXPIRED_DETAIL

# A triad needs only a few licenses, but an untrusted server could send any number.
MAX_CACHED_LICENSES = 16
UNSIGNED = "its answer is not signed"
BORROW_PATH_PREFIX = "/v1/borrows/"
_DEFAULT_TERMS = {"license_expires": "permanent", "vendor_string": ""}


@dataclass(frozen=True, slots=True, kw_only=True)
class SignedSeats:
    """The seats that one signed line gives one feature.

    Attributes:
        count: The number of seats, including overdraft. It is infinite for an uncounted line.
        start: The first valid day in UTC.
        expiry: The last valid day in UTC, or None if the line is permanent.
        overlap_group: Equal for lines whose seats do not add up.
    """

    count: float
    start: date
    expiry: date | None
    overlap_group: str | int


class SignedLicense(NamedTuple):
    """The parts of a server's license file that the publisher has signed.

    Attributes:
        server_keys: The public keys of the servers that may grant seats under this license.
        seats: For each feature, the seats of each of its lines.
        tampered: The features that have an unsigned line in addition to their signed lines.
        terms: For each feature, each line's expiry date and ``VENDOR_STRING``.
    """

    server_keys: frozenset[str]
    seats: Mapping[str, Sequence[SignedSeats]]
    tampered: frozenset[str]
    terms: Mapping[str, Sequence[tuple[date | None, str]]]

    def find_terms(self, grant: Mapping[str, Any], today: date) -> dict[str, str] | None:
        """Return the expiry date and vendor string of the signed license line matching ``grant``.

        A line matches if it is for the grant's feature, has not expired, and agrees with whichever
        of these values the grant includes. Returns None if no line matches. Only the publisher's
        signature can prove these values, because the customer controls the server's key.
        """
        for expiry, vendor_string in self.terms.get(str(grant.get("feature")), ()):
            terms = {"license_expires": str(expiry or "permanent"), "vendor_string": vendor_string}
            # The server uses the UTC date, which may be one day behind ``today``.
            is_current = expiry is None or (today - expiry).days <= 1
            if is_current and all(grant.get(name, value) == value for name, value in terms.items()):
                return terms
        return None

    def explain_rejection(
        self, feature: str, count: int, today: date, borrowed_until: float = 0.0
    ) -> str:
        """Return why this license does not cover ``count`` seats of ``feature``, or "".

        The server uses the UTC date, which may be one day behind ``today``, so what it could grant
        yesterday is covered too. That excludes a seat that is borrowed beyond the end of that day,
        since ``borrowed_until``, a Unix time, is the same in every time zone.
        """
        lines = self.seats.get(feature, ())
        if not lines:
            return f"its license has no signed line for {feature}"
        if feature in self.tampered:
            # Reject the whole feature: we cannot tell whether a seat came from the unsigned line.
            return f"its license has a line for {feature} that the publisher has not signed"
        # Ignore the start dates here, because the server's date may also be ahead of ``today``.
        total = sum(line.count for line in lines if line.expiry is None or line.expiry >= today)
        if borrowed_until <= datetime(today.year, today.month, today.day, tzinfo=UTC).timestamp():
            total = max(total, _count_seats_on(today - timedelta(days=1), lines))
        if not total:
            return _describe_expiry(feature)
        if count > total:
            return f"its license has only {total} seats of {feature}"
        return ""

    def filter_unlicensed(
        self, response: HttpResponse, features: Mapping[str, str], used_features: Collection[str]
    ) -> HttpResponse | str:
        """Remove the results for features that this license does not cover from a response.

        If it covers none of them, return a message that explains why the response is rejected.

        Args:
            response: A response from the server that has this license.
            features: Maps each checkout ID in the request to its feature.
            used_features: The features that this client has used so far. If the request names no
                features, the license must cover one of these, if there are any.
        """
        unlicensed_ids = {key for key, feature in features.items() if feature not in self.seats}
        is_any_licensed = len(unlicensed_ids) < len(features)
        if is_any_licensed:
            return _remove_results(response, unlicensed_ids) if unlicensed_ids else response
        if features:
            return f"its license has no signed line for {', '.join(sorted(set(features.values())))}"
        if used_features and not any(feature in self.seats for feature in used_features):
            return "its license has none of the features that this client uses"
        return response


def _describe_expiry(feature: str) -> str:
    return f"its license for {feature} {EXPIRED_DETAIL}"


def _count_seats_on(day: date, lines: Sequence[SignedSeats]) -> float:
    """Return the most seats that a server can grant on ``day`` from one feature's lines."""
    seats_by_group: dict[str | int, float] = {}
    for line in lines:
        if line.start <= day <= (line.expiry or date.max):
            group = line.overlap_group
            seats_by_group[group] = max(seats_by_group.get(group, 0), line.count)
    return sum(seats_by_group.values())


def _get_request_features(request: HttpRequest) -> Mapping[str, str]:
    """Map each checkout in a request to its feature.

    A renewal or check-in can cover many checkouts, keyed by ID. A checkout or borrow request (PUT)
    has a single feature, keyed by the request path.
    """
    if request.method != "PUT":
        return request.features
    return {request.target: json.loads(request.body)["feature"]}


def _remove_results(response: HttpResponse, ids: Collection[str]) -> HttpResponse:
    """Return a renewal or check-in response without the results for these checkout IDs."""
    body = _parse_json_object(response.body)
    results = body.get("results")
    if not isinstance(results, dict):
        # An error response or a malformed one has no results to filter.
        return response
    remaining_results = {key: value for key, value in results.items() if key not in ids}
    return response._replace(body=json.dumps({**body, "results": remaining_results}).encode())


def _parse_json_object(body: bytes) -> dict[str, Any]:
    """Parse ``body`` as a JSON object; return an empty dict if it is not one."""
    try:
        value = json.loads(body)
    except (ValueError, RecursionError):
        return {}
    return value if isinstance(value, dict) else {}


class ResponseVerifier:
    """Verifies that responses come from servers that the publisher has licensed.

    It caches the servers' licenses, so that they do not have to be sent with every response.
    """

    def __init__(
        self,
        *,
        read_license: Callable[[str], SignedLicense | None],
        verify: Callable[[str, str, bytes], bool],
        today: Callable[[], date],
    ) -> None:
        """Create a verifier of license servers' signatures, with an empty license cache.

        Args:
            read_license: Parses a license file, and returns its signed part, if any.
            verify: Takes a public key, a signature and a payload, and returns whether they match.
            today: Returns the current date, for expiry checks.
        """
        self._read_license = read_license
        self._verify = verify
        self._today = today
        self._licenses: dict[str, SignedLicense] = {}
        # The features for which a licensed server has responded.
        self._used_features: frozenset[str] = frozenset()

    def headers(self, nonce: str) -> tuple[tuple[str, str], ...]:
        """Return the headers that request a signed response."""
        cached_digests = ",".join(self._licenses)
        if not cached_digests:
            return (("Nonce", nonce),)
        return (("Nonce", nonce), ("Known-License", cached_digests))

    def verify(
        self, response: HttpResponse, nonce: str, request: HttpRequest
    ) -> HttpResponse | RequestFailure:
        """Return the response if its signature and the server's license are both valid.

        Otherwise, return a failure. ``nonce`` is the random value that was sent with ``request``.
        In a batch response, results for unlicensed features are removed.
        """
        # Classify by the request, not the body: JSON has many ways to spell a field name.
        is_grant = request.method == "PUT" and response.status in (200, 201)
        is_borrowed = is_grant and request.target.startswith(BORROW_PATH_PREFIX)
        if is_borrowed:
            # This response is verified again from disk, when only the seat's ID is available.
            subject = request.target.removeprefix(BORROW_PATH_PREFIX)
        else:
            subject = _hash_request(nonce, request)
        server_license = self._verify_signature(response, subject)
        if server_license == UNSIGNED:
            return _make_unsigned_failure(response)
        if isinstance(server_license, str):
            return _make_failure(response, server_license)

        problem = _check_grant(server_license, response, self._today()) if is_grant else ""
        features = _get_request_features(request)
        licensed_features = server_license.seats.keys() & features.values()
        is_feature_missing = bool(features) and not licensed_features
        if problem:
            return _make_failure(response, problem, is_feature_missing=is_feature_missing)
        # Reports (GET) must work even if the license no longer has any feature this client used.
        used_features = () if request.method == "GET" else self._used_features
        filtered = server_license.filter_unlicensed(response, features, used_features)
        if isinstance(filtered, str):
            return _make_failure(response, filtered, is_feature_missing=is_feature_missing)
        self._used_features |= licensed_features
        # Leave a borrow response unchanged, because the seat file needs the exact signed bytes.
        return self.add_license_terms(filtered) if is_grant and not is_borrowed else filtered

    def add_license_terms(self, response: HttpResponse) -> HttpResponse:
        """Add the license's expiry date and vendor string to a verified grant response.

        These fields are optional, so missing ones are copied from the signed license.
        """
        grant = _parse_json_object(response.body)
        license_digest = response.signature.partition(".")[0]
        server_license = self._licenses.get(license_digest)
        has_terms = grant.keys() >= _DEFAULT_TERMS.keys()
        if server_license is None or has_terms:
            return response
        terms = server_license.find_terms(grant, self._today())
        if terms is None or terms == _DEFAULT_TERMS:
            return response
        return response._replace(body=json.dumps(grant | terms).encode())

    def explain_untrusted(self, response: HttpResponse, seat_id: str) -> str:
        """Return why the response stored for a borrowed seat is not trusted, or "" if it is.

        These texts become ``BorrowedSeat.problem``.
        """
        server_license = self._verify_signature(response, seat_id)
        if isinstance(server_license, str):
            return server_license
        return _check_grant(server_license, response, self._today())

    def _verify_signature(self, response: HttpResponse, subject: str) -> SignedLicense | str:
        """Verify a response's signature, and return the signer's license or an error message.

        ``subject`` is the request hash or borrowed seat ID that the signature must also cover.
        """
        # The header has the form "<license digest>.<server key>.<signature>".
        digest, _, remainder = response.signature.partition(".")
        server_key, _, signature = remainder.partition(".")
        if not signature:
            return UNSIGNED
        server_license = self._licenses.get(digest) or self._load_license(digest, response.body)
        if server_license is None:
            return "its license is not signed by the publisher of this application"
        if server_key not in server_license.server_keys:
            return "its key is not in the license that the publisher signed"
        payload = signed_payload(subject, response.status, digest, response.body)
        if not self._verify(server_key, signature, payload):
            return "its signature does not match this answer and request"
        return server_license

    def _load_license(self, digest: str, body: bytes) -> SignedLicense | None:
        """Parse and cache the license included in a response body.

        Return None if it is missing, does not match ``digest``, or is not signed by the publisher.
        """
        license_text = _parse_json_object(body).get("license")
        if not isinstance(license_text, str):
            return None
        if sha256(license_text.encode("utf-8", "replace")).hexdigest() != digest:
            return None
        server_license = self._read_license(license_text)
        if server_license is not None:
            if len(self._licenses) >= MAX_CACHED_LICENSES:
                self._licenses.clear()
            self._licenses[digest] = server_license
        return server_license


def _make_failure(
    response: HttpResponse, detail: str, *, is_feature_missing: bool = False
) -> RequestFailure:
    """Build the failure event that replaces a response with an invalid signature or license."""
    return RequestFailure(
        request_id=response.request_id,
        now=response.now,
        kind=FailureKind.NOT_SIGNED,
        sent=True,
        detail=detail,
        is_feature_missing=is_feature_missing,
        is_master_denial=is_feature_missing and response.status == 404,
    )


def _make_unsigned_failure(response: HttpResponse) -> RequestFailure:
    """Build the failure for an unsigned response, without blaming the license for a web page."""
    try:
        # Every response of a license server has this field. A portal can also respond with JSON.
        read_text(parse_body(response.body), "node")
    except InvalidReplyError as error:
        return _make_failure(response, str(error))._replace(kind=FailureKind.NOT_OURS)
    return _make_failure(response, UNSIGNED)


def _check_grant(server_license: SignedLicense, response: HttpResponse, today: date) -> str:
    """Return why the server's license does not cover the seats it granted, or "" if it does."""
    grant = _parse_json_object(response.body)
    count = grant.get("count")
    if not isinstance(count, int):
        return "its grant has no count of seats"
    feature = str(grant.get("feature"))
    problem = server_license.explain_rejection(feature, count, today, _read_borrow_end(grant))
    has_terms = any(name in grant for name in _DEFAULT_TERMS)
    if not has_terms or feature in server_license.tampered:
        return problem
    if server_license.find_terms(grant, today):
        return problem
    if server_license.find_terms(grant, date.min):
        # The seat's own line has expired, although the feature may have others.
        return _describe_expiry(feature)
    unsigned = "its grant has an expiry date or a vendor string that the publisher has not signed"
    return problem or unsigned


def _read_borrow_end(grant: Mapping[str, Any]) -> float:
    """Return the Unix time until which a grant is borrowed: 0 if it is not, infinite if invalid."""
    if "borrowed_until" not in grant:
        return 0.0
    # Imported late, because most applications never borrow.
    from palclient.core.wire.borrowing import read_time

    try:
        return read_time(grant, "borrowed_until")
    except InvalidReplyError:
        return inf


def _hash_request(nonce: str, request: HttpRequest) -> str:
    """Return the hash of a request and its nonce, which the server's signature must cover.

    If only the nonce were signed, a proxy could attach it to a different request and substitute
    that request's signed response.
    """
    header = f"{nonce}\n{request.method}\n{request.target}\n"
    return f"request {sha256(header.encode() + request.body).hexdigest()}"


def signed_payload(subject: str, status: int, license_digest: str, body: bytes) -> bytes:
    """Return the bytes that a server signs for a response.

    ``subject`` binds the response to its request. It is the request hash or a borrowed seat's ID.
    """
    header = f"palclient answer 1\n{subject}\n{status}\n{license_digest}\n"
    return header.encode("ascii") + body

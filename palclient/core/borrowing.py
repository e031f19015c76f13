"""Borrowed seats: the request, its reply, and when the file that keeps one may be used (B1 to B7).

A borrowed seat needs no server until it ends. The file has the answer of the master as it was sent,
with its signature, so a client with the publisher's keys can check it again without a network.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from hashlib import sha256
from typing import Any, ClassVar

from palclient.core.flow import NO_FEATURES, Answered
from palclient.core.json_fields import (
    InvalidReplyError,
    as_object,
    read_int,
    read_optional,
    read_printable,
    read_role,
    read_seconds,
    read_text,
    reject_member,
)
from palclient.core.protocol import (
    CheckoutRequest,
    Granted,
    NodeInfo,
    ReturnReply,
    ReturnRequest,
    read_license_expires,
)
from palclient.core.server_selection import Served, Unanswered
from palclient.models import Grant, Holder
from palclient.values import Value, replace

# Our own limit: a seat is unusable if the clock was set back by more than this.
CLOCK_SLACK_S = 3600.0
# In the year 2920. Windows has no local time after the year 3000.
LATEST_S = 3e10
FORMAT = "palclient borrowed seat 1"
NOTES_FORMAT = "palclient loan notes 1"
DAMAGED = "it is damaged, or not a borrowed seat"
CHANGED = "it was changed after palclient had written it"


class Borrowed(Value):
    """Seats were taken until an instant that the master chose; ``answer`` is the evidence.

    ``has_replaced``: the checkout that the request named holds no seats any more.
    """

    sender: NodeInfo
    grant: Grant
    answer: Answered
    has_replaced: bool = False
    serves: ClassVar[bool] = True


class BorrowRequest(Value):
    """Borrow the seats of ``checkout`` for ``for_s`` seconds; idempotent.

    ``replaces`` is the id of held seats that are to become the borrowed ones (B7), or empty.
    """

    name: ClassVar[str] = "borrow"
    ids: ClassVar[tuple[str, ...]] = ()
    features: ClassVar[Mapping[str, str]] = NO_FEATURES

    checkout: CheckoutRequest
    for_s: float
    replaces: str = ""

    def http(self) -> tuple[str, str, Mapping[str, object]]:
        """See ``Request``."""
        _, _, body = self.checkout.http()
        more = {"for_s": self.for_s} | ({"replaces": self.replaces} if self.replaces else {})
        return "PUT", f"/v1/borrows/{self.checkout.id}", {**body, **more}

    def reply(self, sender: NodeInfo, body: Mapping[str, Any], answer: Answered) -> Borrowed | None:
        """See ``Request``."""
        reply = self.checkout.reply(sender, body, answer)
        if not isinstance(reply, Granted):
            return None
        mismatch = self.checkout.mismatch(reply.grant)
        if mismatch:
            raise InvalidReplyError(mismatch)
        _read_time(body, "borrowed_until")
        _read_time(body, "granted_at")
        has_replaced = bool(self.replaces) and body.get("replaced") == self.replaces
        return Borrowed(sender=sender, grant=reply.grant, answer=answer, has_replaced=has_replaced)


class TakenBack(Value):
    """A lease holds its seats. ``has_replaced``: the loan has ended, and its id is dead."""

    sender: NodeInfo
    granted: Granted
    has_replaced: bool
    serves: ClassVar[bool] = True


class TakeBackRequest(Value):
    """Hold the seats of ``checkout``, and end the loan ``replaces`` in the same step; idempotent.

    A server older than 0.4.0 sees an ordinary checkout, and leaves the loan as it is.
    """

    name: ClassVar[str] = "return"
    ids: ClassVar[tuple[str, ...]] = ()
    features: ClassVar[Mapping[str, str]] = NO_FEATURES

    checkout: CheckoutRequest
    replaces: str

    def http(self) -> tuple[str, str, Mapping[str, object]]:
        """See ``Request``."""
        method, target, body = self.checkout.http()
        return method, target, {**body, "replaces": self.replaces}

    def reply(
        self, sender: NodeInfo, body: Mapping[str, Any], answer: Answered
    ) -> TakenBack | None:
        """See ``Request``."""
        reply = self.checkout.reply(sender, body, answer)
        if not isinstance(reply, Granted):
            return None
        if mismatch := self.checkout.mismatch(reply.grant):
            raise InvalidReplyError(mismatch)
        has_replaced = body.get("replaced") == self.replaces
        return TakenBack(sender=sender, granted=reply, has_replaced=has_replaced)


def _read_time(body: Mapping[str, Any], name: str) -> float:
    """Return a date as seconds since 1970."""
    text = read_printable(body, name)
    try:
        at = datetime.fromisoformat(text)
    except ValueError:
        raise reject_member(name, "a date as in RFC 3339", text) from None
    return (at if at.tzinfo else at.replace(tzinfo=UTC)).timestamp()


# --- the file -------------------------------------------------------------------------------------


class Owner(Value):
    """Whom a borrowed seat belongs to."""

    machine: str
    user: str

    def nonce(self, seat_id: str) -> str:
        """Return the nonce that binds a seat to this owner; the master repeats and signs it."""
        return _digest(seat_id, self.machine) + _digest(seat_id, self.user)


def _digest(*texts: str) -> str:
    return sha256("\n".join(texts).encode("utf-8", "replace")).hexdigest()[:32]


class SeatFile(Value):
    """The content of the file of a borrowed seat.

    Instants are seconds since 1970, by the clock of this computer. ``until`` is the end of the
    seat. ``answer`` is empty while no master has confirmed the seat. ``used_at`` is the latest
    instant at which the seat was used. ``is_returning``: a master may have taken it back.
    """

    id: str
    feature: str
    version: str
    count: int
    until: float
    used_at: float
    answer: str = ""
    status: int = 0
    signature: str = ""
    is_returning: bool = False

    def confirmed(self, borrowed: Borrowed, *, sent_at: float) -> SeatFile:
        """Return the file with the answer to a request that was sent at ``sent_at``."""
        answer = borrowed.answer
        text = answer.body.decode("utf-8")
        return replace(
            self,
            version=borrowed.grant.version,
            until=_compute_local_end(json.loads(text), sent_at),
            answer=text,
            status=answer.status,
            signature=answer.signature,
        )

    def extended(self, borrowed: Borrowed, *, sent_at: float) -> SeatFile:
        """Return the file with the loan that has taken the place of this one."""
        new = replace(self, id=borrowed.grant.id).confirmed(borrowed, sent_at=sent_at)
        # ``sent_at`` may be that of an earlier attempt, which must not cost the time already lent.
        end = _read_time(json.loads(new.answer), "borrowed_until")
        return replace(new, until=max(new.until, min(self.until, end)))

    @property
    def ttl_s(self) -> float:
        """How long the master keeps the seats, at least, after they have become a lease."""
        return read_seconds(json.loads(self.answer), "ttl_s", 0.0)

    @property
    def tells_sharing(self) -> bool:
        """Whether the master has said who may share the seats; older ones do not."""
        return "shared_by" in json.loads(self.answer)

    def group(self, holder: Holder) -> str:
        """Return a name that all have who may share the seats with this holder; empty for none."""
        names = json.loads(self.answer).get("shared_by")
        if not isinstance(names, list) or any(n not in ("user", "host", "display") for n in names):
            return ""
        return _digest(*[f"{name}={getattr(holder, name)}" for name in names])

    def return_request(self) -> ReturnRequest:
        """Return the request to return the seat before its end."""
        return ReturnRequest(ids=(self.id,), features={self.id: self.feature})

    def is_from(self, sender: NodeInfo | Grant) -> bool:
        """Return whether the triad of this node or grant may have lent the seat."""
        return not self.answer or json.loads(self.answer)["cluster"] == sender.cluster

    def after_return(self, ended: Served | Unanswered) -> SeatFile | None:
        """Return what is left of the seat after a request to return it; None if nothing is."""
        reply = ended.reply if isinstance(ended, Served) else None
        # A triad has another cluster id once it is merged with an older server.
        if isinstance(reply, ReturnReply) and (
            self.is_from(reply.sender) or reply.results.get(self.id)
        ):
            return None
        # Others may have the seat already.
        return replace(self, is_returning=self.is_returning or ended.may_have_acted)

    def encode(self) -> bytes:
        """Return the bytes of the file."""
        members = {name: getattr(self, name) for name in _MEMBERS}
        head = {"format": FORMAT, "checksum": _digest(json.dumps(members, sort_keys=True))}
        return json.dumps(head | members, indent=1).encode()

    def evidence(self) -> Answered:
        """Return the answer of the master, to check its signature."""
        return Answered(
            call_id=0,
            now=0.0,
            sent_at=0.0,
            status=self.status,
            content_type="application/json",
            body=self.answer.encode(),
            signature=self.signature,
        )

    def objection(
        self, owner: Owner, now: float, check: Callable[[Answered, str], str] | None = None
    ) -> str:
        """Return why the seat cannot be used now; empty if it can.

        ``check`` returns why an answer is not signed as it must be, given the nonce; None for a
        client without the publisher's keys.
        """
        if not self.answer:
            return "no license server has confirmed it"
        if self.is_returning:
            return "its return is not confirmed; return it again"
        if foreign := self.foreign(owner):
            return foreign
        if now < self.used_at - CLOCK_SLACK_S:
            return (
                f"the clock of this computer was set back: it shows {_format_time(now)}, but the"
                f" seat was used at {_format_time(self.used_at)}"
            )
        # The answer may be signed, the rest of the file is not.
        end = min(self.until, _read_time(json.loads(self.answer), "borrowed_until"))
        if now >= end:
            return f"it ended at {_format_time(max(end, 0))}"
        unsigned = "" if check is None else check(self.evidence(), self.id)
        return CHANGED if self.until > end else unsigned

    def foreign(self, owner: Owner) -> str:
        """Return why the seat does not belong to this owner; empty if it does."""
        if not self.answer:
            return ""
        body = json.loads(self.answer)
        if any(body.get(name) != getattr(self, name) for name in ("id", "feature", "count")):
            return CHANGED
        machine, user = (str(body.get("nonce"))[part] for part in (slice(32), slice(32, None)))
        expected = owner.nonce(self.id)
        if machine != expected[:32]:
            return "it was borrowed on another computer"
        if user != expected[32:]:
            return "it was borrowed by another user"
        return ""

    def grant(self, request: CheckoutRequest, left_s: float) -> Grant:
        """Return the grant for a checkout that uses the seat."""
        body = json.loads(self.answer)
        return Grant(
            id=request.id,
            feature=str(body["feature"]),
            version=str(body["version"]),
            count=int(body["count"]),
            seq=int(body["seq"]),
            ttl_s=left_s,
            renew_s=left_s,
            granted_at=str(body["granted_at"]),
            nonce=request.nonce,
            node=str(body["node"]),
            role=read_role(body, "role"),
            cluster=str(body["cluster"]),
            term=int(body["term"]),
            borrowed_until=datetime.fromtimestamp(self.until, UTC).isoformat(timespec="seconds"),
            license_expires=read_license_expires(body),
            vendor_string=read_text(body, "vendor_string", ""),
            borrow_limit_s=read_optional(body, "borrow_limit_s", read_seconds),
        )


_MEMBERS = tuple(SeatFile.__annotations__)


class Extension(Value):
    """An extension that was asked for at ``sent_at``, to last ``until``, and is not settled.

    The servers may hold the seats under the ``former`` id, the ``asked`` one, or both.
    """

    former: str
    asked: str
    version: str
    sent_at: float
    until: float


class LoanNotes(Value):
    """What is stored beside a `SeatFile`, to which earlier releases allow no further member.

    ``holder`` has asked for the loan. A master repeats an answer only to the same holder, process
    id included, and one of 0.3.0 extends a loan for no other.
    """

    holder: Holder
    extension: Extension | None = None

    def encode(self) -> bytes:
        """Return the bytes of the file."""
        extension = self.extension and _list_members(self.extension)
        members = {"holder": _list_members(self.holder), "extension": extension}
        return json.dumps({"format": NOTES_FORMAT, **members}, indent=1).encode()


def _list_members(value: Value) -> dict[str, object]:
    return {name: getattr(value, name) for name in type(value).__annotations__}


def read_notes(content: bytes) -> LoanNotes | None:
    """Return the content of a file of notes; None if it is damaged, or of another version."""
    try:
        members = as_object(json.loads(content), "the notes")
        who = as_object(members["holder"], "holder")
        texts = {name: read_printable(who, name) for name in ("user", "host", "display", "app")}
        holder = Holder(pid=read_int(who, "pid"), **texts)
        extension = None
        if members["extension"] is not None:
            asked = as_object(members["extension"], "extension")
            extension = Extension(
                former=_read_id(asked, "former"),
                asked=_read_id(asked, "asked"),
                version=read_printable(asked, "version"),
                sent_at=float(asked["sent_at"]),
                until=float(asked["until"]),
            )
            if not all(0 <= at <= LATEST_S for at in (extension.sent_at, extension.until)):
                return None
    except (ValueError, TypeError, KeyError, OverflowError, RecursionError, InvalidReplyError):
        return None
    is_known = members.get("format") == NOTES_FORMAT
    return LoanNotes(holder=holder, extension=extension) if is_known else None


def _read_id(members: Mapping[str, Any], name: str) -> str:
    """Return a checkout id, which is safe in the path of a request."""
    text = read_text(members, name)
    if len(text) != 36 or text.strip("0123456789abcdef-"):
        raise reject_member(name, "a checkout id", text)
    return text


def _compute_local_end(body: Mapping[str, Any], sent_at: float) -> float:
    """Return the end by the clock of this computer, which may be behind that of the server."""
    return _read_time(body, "borrowed_until") + min(0.0, sent_at - _read_time(body, "granted_at"))


def _format_time(at: float) -> str:
    return datetime.fromtimestamp(at, UTC).strftime("%Y-%m-%d %H:%M UTC")


def read_seat_file(content: bytes) -> SeatFile | str:
    """Return the content of a file, or why it is not that of a borrowed seat."""
    try:
        members = json.loads(content)
        kind = members.pop("format")
        # First, since another version may have other members.
        if kind != FORMAT:
            return "another version of palclient wrote it" if isinstance(kind, str) else DAMAGED
        checksum = members.pop("checksum")
        seat = SeatFile(**members)
    except (ValueError, TypeError, AttributeError, KeyError, RecursionError):
        return DAMAGED
    if checksum != _digest(json.dumps(members, sort_keys=True)):
        return CHANGED
    return seat if _is_complete(seat) else DAMAGED


def _is_complete(seat: SeatFile) -> bool:
    """Return whether the members can be used: anybody can write a file with a valid checksum."""
    texts = (seat.id, seat.feature, seat.version, seat.answer, seat.signature)
    if not all(isinstance(each, str) for each in texts) or not seat.id.isascii():
        return False
    if type(seat.count) is not int or type(seat.status) is not int:
        return False
    try:
        # Also refuses NaN, which would never end.
        if not all(0 <= at <= LATEST_S for at in (seat.until, seat.used_at)):
            return False
        # Fails for half a surrogate pair.
        "".join(texts).encode()
        if seat.answer:
            body = as_object(json.loads(seat.answer), "the answer")
            _read_time(body, "borrowed_until")
            for name in ("version", "granted_at", "node", "cluster"):
                read_text(body, name)
            read_license_expires(body)
            read_text(body, "vendor_string", "")
            for name in ("ttl_s", "borrow_limit_s"):
                read_optional(body, name, read_seconds)
            for name in ("seq", "term"):
                read_int(body, name)
    except (ValueError, TypeError, OverflowError, OSError, RecursionError, InvalidReplyError):
        return False
    return True

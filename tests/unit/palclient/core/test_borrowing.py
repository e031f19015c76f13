"""The file of a borrowed seat, and each reason for which it is refused (B2, B5)."""

from __future__ import annotations

import json

import pytest

from palclient.core.borrowing import BorrowReply, BorrowRequest
from palclient.core.flow import HttpResponse
from palclient.core.json_fields import InvalidReplyError
from palclient.core.protocol import CheckoutRequest, decode
from palclient.core.seat_files import BorrowedSeatRecord, SeatOwnerId, read_seat_file
from palclient.models import Holder
from palclient.values import replace

ID = "0f4e8a5e-0c53-4b2d-9a9e-3d5f7c1f2b60"
OWNER = SeatOwnerId(machine="laptop", user="1000")
ASKED = CheckoutRequest(
    id=ID,
    feature="CAD",
    version="1",
    count=2,
    holder=Holder(user="ann", host="laptop"),
    nonce=OWNER.nonce(ID),
)
AT = 1_800_000_000.0  # 2027-01-15 08:00 UTC
HOUR_S = 3600.0


def answered(**members: object) -> HttpResponse:
    """Return the answer of a master that lends the seats until 2027-01-16 08:00."""
    body = {
        "node": "1@lic1",
        "role": "primary",
        "cluster": "c",
        "term": 1,
        "id": ID,
        "feature": "CAD",
        "version": "1",
        "count": 2,
        "seq": 7,
        "ttl_s": 180,
        "renew_s": 60,
        "waited_s": 0,
        "nonce": OWNER.nonce(ID),
        "granted_at": "2027-01-15T08:00:00Z",
        "borrowed_until": "2027-01-16T08:00:00.000Z",
    }
    return HttpResponse(
        request_id=1,
        now=1.0,
        sent_at=0.0,
        status=201,
        content_type="application/json",
        body=json.dumps(body | members).encode(),
    )


def borrowed(*, sent_at: float = AT, **members: object) -> BorrowedSeatRecord:
    """Return the file of the seats after this answer."""
    reply = decode(BorrowRequest(checkout=ASKED, for_s=10.0), answered(**members))
    assert isinstance(reply, BorrowReply)
    pending = BorrowedSeatRecord(
        id=ID, feature="CAD", version="1", count=2, until=AT + 10, used_at=AT
    )
    return pending.with_confirmation(reply, sent_at=sent_at)


def test_a_borrowed_seat_is_read_back_as_it_was_written() -> None:
    """B2."""
    seat = borrowed()
    assert read_seat_file(seat.encode()) == seat
    assert seat.explain_unusable(OWNER, AT + 23 * HOUR_S) == ""
    assert seat.until == AT + 24 * HOUR_S
    assert seat.make_grant(ASKED, 5.0).borrowed_until == "2027-01-16T08:00:00+00:00"


@pytest.mark.parametrize("member", ["until", "used_at", "answer", "id", "feature", "count"])
def test_an_edited_file_is_refused(member: str) -> None:
    """B2: whatever was edited."""
    members = json.loads(borrowed().encode())
    members[member] = members[member] * 2
    assert read_seat_file(json.dumps(members).encode()) == (
        "it was changed after palclient had written it"
    )


def test_an_answer_for_another_feature_is_refused() -> None:
    """B2: also with a checksum that somebody has computed again."""
    edited = replace(borrowed(), feature="CAM")
    assert edited.explain_unusable(OWNER, AT) == "it was changed after palclient had written it"


@pytest.mark.parametrize(
    "content", [b"", b"{", b"[]", b"null", b'{"format": 1}', b"\xff", b"[" * 100_000]
)
def test_a_damaged_file_is_refused(content: bytes) -> None:
    """B2."""
    assert read_seat_file(content) == "it is damaged, or not a borrowed seat"


@pytest.mark.parametrize(
    "edited",
    [
        {"until": float("nan")},
        {"until": 1e300},
        {"until": 253402300799},
        {"status": "é"},
        {"id": "é"},
        {"answer": borrowed().answer.replace("lic1", "\ud800")},
        {"until": "soon"},
        {"used_at": None},
        {"count": "2"},
        {"feature": 1},
        {"answer": "x"},
        {"answer": "[]"},
        {"answer": "{}"},
        {"answer": json.dumps({"borrowed_until": "2027-01-16T08:00:00Z"})},
    ],
)
def test_a_file_that_was_edited_with_care_is_refused(edited: dict[str, object]) -> None:
    """B2: anybody can compute the checksum. NaN would never end, and other values were errors."""
    members = {name: getattr(borrowed(), name) for name in BorrowedSeatRecord.__annotations__}
    content = BorrowedSeatRecord(**members | edited).encode()
    assert read_seat_file(content) == "it is damaged, or not a borrowed seat"


def test_a_copy_is_refused_on_another_computer_and_for_another_user() -> None:
    """B2: the master repeats, and signs, for whom the seat is."""
    seat = borrowed()
    other, eve = replace(OWNER, machine="pc"), replace(OWNER, user="1001")
    assert seat.explain_unusable(other, AT) == "it was borrowed on another computer"
    assert seat.explain_unusable(eve, AT) == "it was borrowed by another user"


def test_a_clock_that_was_set_back_ends_the_use() -> None:
    """B5: by more than an hour; the words name both times."""
    seat = replace(borrowed(), used_at=AT + 5 * HOUR_S)
    assert seat.explain_unusable(OWNER, AT + 4 * HOUR_S) == ""
    assert seat.explain_unusable(OWNER, AT + 3 * HOUR_S) == (
        "the clock of this computer was set back: it shows 2027-01-15 11:00 UTC, but the seat was"
        " used at 2027-01-15 13:00 UTC"
    )


def test_a_seat_ends_even_if_the_file_says_otherwise() -> None:
    """B1, K2: the end in the master's answer counts, which may be signed."""
    seat = replace(borrowed(), until=AT + 1000 * HOUR_S)
    # A program that starts now would keep the seat until then.
    assert seat.explain_unusable(OWNER, AT) == "it was changed after palclient had written it"
    assert seat.explain_unusable(OWNER, AT + 24 * HOUR_S).startswith("it ended at ")


def test_a_clock_behind_that_of_the_servers_gains_no_time() -> None:
    """B6: the seat ends at the latest when the servers give it to others."""
    assert borrowed(sent_at=AT - 5 * HOUR_S).until == AT + 19 * HOUR_S
    assert borrowed(sent_at=AT + 5 * HOUR_S).until == AT + 24 * HOUR_S


@pytest.mark.parametrize(
    "members",
    [
        {"borrowed_until": "soon"},
        {"borrowed_until": None},
        {"granted_at": "then"},
        {"nonce": "another"},
        {"count": 1},
    ],
)
def test_an_answer_that_is_not_in_the_protocol_lends_nothing(members: dict[str, object]) -> None:
    """Protocol, Borrowing."""
    with pytest.raises(InvalidReplyError):
        decode(BorrowRequest(checkout=ASKED, for_s=10.0), answered(**members))

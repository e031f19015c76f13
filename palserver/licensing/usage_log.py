"""The master's log events for grants, returns, denials and queues, and their text (T14)."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import field
from typing import Literal

from palclient.text.excerpt import escape_as_word
from palserver.model.fast_dataclass import fast_dataclass
from palserver.model.problems import format_utc
from palserver.model.requests import ADDRESS_KEY, Checkout
from palserver.model.seats import SeatGrant, strip_holder_metadata


@fast_dataclass
class UsageEvent:
    """Something that happened to a checkout, such as a grant, a return or a denial, for the logs.

    Attributes:
        word: The kind of event, as FLEXnet's debug log names it. OUT is a grant, and IN the end of
            a checkout.
        checkout: The request, or the grant.
        holder: The user, host and so on of the checkout, decoded once for all logs.
        address: The client's IP address; empty if the seat was stored without it.
        reason: Why it happened, such as ``EXPIRED``; empty for an ordinary grant or return.
        details: Further facts, such as the code of a denial or the position in a queue.
    """

    kind: Literal["OUT", "IN", "DENIED", "QUEUED", "DEQUEUED"]
    feature: str
    checkout: Checkout | SeatGrant
    holder: Mapping[str, object]
    address: str
    reason: str = ""
    details: Mapping[str, object] = field(default_factory=dict)

    @property
    def text(self) -> str:
        """This event as one line of the server's debug log, in FLEXnet's layout."""
        holder = self.holder
        count = self.checkout.count
        user, host = (
            escape_as_word(str(holder.get("user", ""))),
            escape_as_word(str(holder.get("host", ""))),
        )
        text = f'{self.kind}: "{escape_as_word(self.feature)}" {user}@{host}'
        notes = [f"({count} licenses)"] if count > 1 else []
        if self.reason:
            # FLEXnet adds a code of its own source; we have none.
            code = self.details.get("code")
            notes.append(f"({self.reason})" if code is None else f"({self.reason}. ({code},0))")
        return f"{text}  {' '.join(notes)}" if notes else text

    @property
    def lines(self) -> list[str]:
        """The lines of the debug log for this event: a main line, and lines with further facts.

        The main line has FLEXnet's layout, which has no place for the end of a loan or for the
        client's address. These facts get lines of their own. Tools that parse FLEXnet's logs skip
        those lines.
        """
        lines = [self.text]
        grant = self.checkout
        if self.kind in {"IN", "DEQUEUED"}:
            return lines
        who = escape_as_word(f"{self.holder.get('user')}@{self.holder.get('host')}")
        if isinstance(grant, SeatGrant) and grant.borrowed_until:
            until = format_utc(grant.borrowed_until)
            lines.append(f"Loan of {escape_as_word(self.feature)} to {who} until {until}")
        if address := self.address:
            lines.append(f"Address of {who} is {escape_as_word(address)}")
        if repeats := self.details.get("repeats"):
            lines.append(f"The denial of {who} stands for {repeats} since it was last logged")
        if others := self.details.get("others"):
            lines.append(f"The denial of {who} stands for {others} of any name at that address")
        return lines


def request_event(
    kind: Literal["OUT", "DENIED", "QUEUED", "DEQUEUED"],
    request: Checkout,
    *,
    reason: str = "",
    **details: object,
) -> UsageEvent:
    """Return the log event for a request, such as its denial or its entry into a queue."""
    return UsageEvent(
        kind=kind,
        feature=request.feature,
        checkout=request,
        holder=request.holder,
        address=request.address,
        reason=reason,
        details=details,
    )


def seat_event(
    kind: Literal["OUT", "IN"],
    feature: str,
    grant: SeatGrant,
    *,
    seq: int,
    seats: int,
    reason: str = "",
) -> UsageEvent:
    """Return the log event for a grant (OUT) or for the end of a checkout (IN).

    ``seats`` is how many seats this takes or frees. That is less than the checkout's count if it
    shares seats with other checkouts.
    """
    details = {"seq": seq} if seats == grant.count else {"seq": seq, "seats": seats}
    client = grant.holder_with_metadata
    return UsageEvent(
        kind=kind,
        feature=feature,
        checkout=grant,
        holder=strip_holder_metadata(client),
        address=client.get(ADDRESS_KEY, ""),
        reason=reason,
        details=details,
    )

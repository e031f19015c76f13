"""Find the clients that wait at a standby because they cannot reach the master. No I/O."""

from __future__ import annotations

from collections.abc import Reversible

from palclient.text.excerpt import escape_unprintable
from palserver.model.long_poll import LongPollRequest
from palserver.model.requests import ADDRESS_KEY, Checkout, Renew, Request, Return
from palserver.model.seats import SeatGrant, SeatTable

MAX_REPORTED_CLIENTS = 20
MAX_NAME_LENGTH = 64

MIN_WAIT_S = 1.0
"""Clients also long-poll a standby whenever the master is a little slow."""

MAX_RENEWAL_TIMEOUT_S = 5.0
"""A client retries a renewal on a new connection after a twelfth of the TTL, or this long."""


def identify_client(request: Request, table: SeatTable) -> str:
    """Return the host name and address of the machine that sent a license request.

    The result is empty for other requests, and for unknown leases: renewals and check-ins need no
    access key, so only a valid ID shows that they come from a real client.
    """
    if isinstance(request, Checkout):
        holder = request.client
    elif grant := _find_grant(request, table):
        holder = grant.holder_with_metadata
    else:
        return ""
    host = escape_unprintable(str(holder.get("host", "")), limit=MAX_NAME_LENGTH)
    address = escape_unprintable(str(holder.get(ADDRESS_KEY, "")), limit=MAX_NAME_LENGTH)
    return f"{host} ({address})"


def find_stranded_clients(
    polls: Reversible[LongPollRequest], table: SeatTable, term: int, now: float
) -> list[str]:
    """Return the most recent clients that are waiting for the master of ``term`` to be replaced."""
    clients: set[str] = set()
    for poll in reversed(polls):
        request = poll.call.request
        if poll.call.after_term == term and _is_overdue(request, table, now - poll.received_at):
            clients.add(identify_client(request, table))
            if len(clients) == MAX_REPORTED_CLIENTS:
                break
    return sorted(clients)


def _is_overdue(request: Request, table: SeatTable, waited_s: float) -> bool:
    if waited_s < MIN_WAIT_S:
        return False
    if isinstance(request, Renew) and (grant := _find_grant(request, table)):
        # A firewall may only have dropped the idle connection, so wait for the client's retry.
        return waited_s >= min(MAX_RENEWAL_TIMEOUT_S, grant.ttl_s / 12)
    return isinstance(request, Checkout)


def _find_grant(request: Request, table: SeatTable) -> SeatGrant | None:
    """Return the grant of the first lease in a renewal or check-in, if it is held."""
    if isinstance(request, Renew | Return) and request.ids:
        seat = table.first_seat(request.ids[0])
        return seat.grant if seat else None
    return None

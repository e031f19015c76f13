"""Which requests that wait at a standby show that their client cannot reach the master."""

import pytest

from palserver.model.long_poll import LongPollRequest
from palserver.model.requests import Checkout, ClientCall, Renew, Return, Status, Usage
from palserver.triad.election.stranded_clients import (
    MAX_NAME_LENGTH,
    MAX_RENEWAL_TIMEOUT_S,
    MAX_REPORTED_CLIENTS,
    MIN_WAIT_S,
    find_stranded_clients,
    identify_client,
)
from tests.support.simulated.dispatcher import DispatcherHarness

CURRENT_TERM = 7
CLIENT_NAME = "pc1 (192.0.2.1)"


def make_checkout(host="pc1"):
    return Checkout(
        id="lease", feature="A", version="1", count=1, holder={"host": host}, address="192.0.2.1"
    )


def make_seat_table(ttl_s=120):
    """Return a seat table in which host pc1 holds the checkout "lease"."""
    master = DispatcherHarness("FEATURE A acme 1 permanent 1", ttl_s=ttl_s)
    assert master.request(make_checkout()) == 201
    return master.table


def find_stranded(requests, *, waited_s, ttl_s=120, after_term=CURRENT_TERM):
    """Return the clients that a standby reports once ``requests`` have waited for ``waited_s``."""
    received_at = 10.0
    calls = [ClientCall(request=request, after_term=after_term) for request in requests]
    polls = [LongPollRequest(call=call, received_at=received_at, deadline=40.0) for call in calls]
    table = make_seat_table(ttl_s)
    return find_stranded_clients(polls, table, CURRENT_TERM, now=received_at + waited_s)


@pytest.mark.parametrize(
    "client_request, expected_name",
    [
        (make_checkout(), CLIENT_NAME),
        (Renew(ids=("lease", "unknown")), CLIENT_NAME),
        (Return(ids=("lease",)), CLIENT_NAME),
        (Renew(ids=("unknown",)), ""),
        (Renew(ids=()), ""),
        (Status(), ""),
    ],
)
def test_only_checkout_or_held_lease_identifies_client(client_request, expected_name):
    assert identify_client(client_request, make_seat_table()) == expected_name


def test_client_host_name_is_escaped_and_truncated():
    checkout = make_checkout(host="pc\n" + "x" * 2 * MAX_NAME_LENGTH)
    name = identify_client(checkout, make_seat_table())
    assert name.isprintable()
    assert name.count("x") <= MAX_NAME_LENGTH


def test_checkout_counts_as_stranded_after_minimum_wait():
    assert find_stranded([make_checkout()], waited_s=MIN_WAIT_S - 0.01) == []
    assert find_stranded([make_checkout()], waited_s=MIN_WAIT_S) == [CLIENT_NAME]


@pytest.mark.parametrize(
    "ttl_s, required_wait_s", [(6, MIN_WAIT_S), (30, 2.5), (600, MAX_RENEWAL_TIMEOUT_S)]
)
def test_renewal_counts_as_stranded_only_once_client_retry_is_due(ttl_s, required_wait_s):
    """A firewall may only have dropped the idle connection, which the client's retry replaces.

    The wait is a twelfth of the TTL, with a lower and an upper limit.
    """
    renewal = Renew(ids=("lease",))
    assert find_stranded([renewal], ttl_s=ttl_s, waited_s=required_wait_s - 0.01) == []
    assert find_stranded([renewal], ttl_s=ttl_s, waited_s=required_wait_s) == [CLIENT_NAME]
    assert find_stranded([renewal], ttl_s=ttl_s, waited_s=required_wait_s + 1) == [CLIENT_NAME]


@pytest.mark.parametrize(
    "client_request", [Return(ids=("lease",)), Usage(), Renew(ids=("unknown",))]
)
def test_checkin_usage_request_or_unknown_renewal_is_never_stranded(client_request):
    assert find_stranded([client_request], waited_s=20) == []


@pytest.mark.parametrize("other_term", [CURRENT_TERM - 1, CURRENT_TERM + 1])
def test_client_that_lost_master_of_other_term_is_not_stranded(other_term):
    """Its waiting request concerns another master, so it does not show that this one is cut off."""
    assert find_stranded([make_checkout()], waited_s=20, after_term=other_term) == []


def test_client_with_several_waiting_requests_is_reported_once():
    assert find_stranded([make_checkout(), Renew(ids=("lease",))], waited_s=20) == [CLIENT_NAME]


def test_report_omits_oldest_client_when_over_limit():
    hosts = [f"pc{number}" for number in range(MAX_REPORTED_CLIENTS + 1)]
    clients = find_stranded([make_checkout(host) for host in hosts], waited_s=20)
    assert clients == sorted(f"{host} (192.0.2.1)" for host in hosts[1:])

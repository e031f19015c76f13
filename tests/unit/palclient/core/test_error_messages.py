"""The error of a failed checkout: its type, its list of attempts and its advice."""

from __future__ import annotations

import json

import pytest

from palclient.core import error_messages
from palclient.core.failover.routing import MasterUnavailableResult
from palclient.core.wire.protocol import ErrorReply, GrantReply, QueuedReply, RenewRequest
from palclient.errors import (
    CheckoutDenied,
    CheckoutTimeout,
    NoQuorum,
    NoServerReachable,
    ProtocolError,
    SeatsTaken,
    TriadUnavailable,
)
from palclient.models import Probe
from tests.support.core_factories import (
    make_probe,
)
from tests.support.simulated.scripted_triad import (
    ROLE_NAMES,
    STATUS_BY_PROBLEM,
    ScriptedTriad,
    make_checkout_request,
    make_node_info,
    sender_fields,
    unrelated_service,
)


def failed_search(
    *probes: Probe, responding_nodes: int = 0, master_reported: bool = False
) -> MasterUnavailableResult:
    """Return the result of a 10 s search for the master that failed after these attempts."""
    return MasterUnavailableResult(
        probes=probes,
        responding_nodes=responding_nodes,
        master_reported=master_reported,
        may_have_acted=False,
        took_s=10.0,
        now=0.0,
    )


def checkout_error(
    search: MasterUnavailableResult, *, master_responded: bool = False
) -> TriadUnavailable:
    """Return the error that a checkout raises after this failed search for the master."""
    return error_messages.make_unavailable_error(
        make_checkout_request(), search, master_responded=master_responded
    )


def test_error_lists_servers_in_order_of_first_attempt() -> None:
    error = checkout_error(
        failed_search(
            make_probe("lic2", "refused", "errno 111"),
            make_probe("lic1", "timed out"),
            make_probe("lic2", "reset"),
        ),
    )
    assert type(error) is NoServerReachable
    assert str(error).splitlines()[:3] == [
        "No license server answered (tried checkout for 10.0 s):",
        "  27000@lic2: reset after 0.01 s, asked 2 times",
        "  27000@lic1: timed out after 0.01 s",
    ]
    assert "palclient config" in error.advice
    assert len(error.probes) == 3


def test_ports_of_one_host_with_same_outcome_share_one_line() -> None:
    """If no port is configured, the client tries all ten default ports."""
    port_probes = [
        make_probe("lic1", "name unknown", "no such host", port=port)
        for port in range(27000, 27010)
    ]
    lines = str(checkout_error(failed_search(*port_probes, *port_probes))).splitlines()[1:-1]
    assert lines == [
        (
            "  lic1, 10 ports from 27000 to 27009: name unknown after 0.01 s (no such host),"
            " asked 20 times"
        )
    ]

    ssh_probe = make_probe("lic1", "not HTTP", "SSH-2.0", port=27003)
    lines = str(
        checkout_error(
            failed_search(
                *port_probes[:3], ssh_probe, *port_probes[4:], make_probe("lic2", "reset")
            ),
        )
    ).splitlines()[1:-1]
    assert lines == [
        (
            "  lic1, 9 ports from 27000 to 27009: name unknown after 0.01 s (no such host), asked 9"
            " times"
        ),
        "  27003@lic1: not HTTP after 0.01 s (SSH-2.0)",
        "  27000@lic2: reset after 0.01 s",
    ]


def test_overloaded_master_gets_firewall_advice_only_after_timeout() -> None:
    probes = [
        make_probe("lic1", "overloaded", answered=True),
        make_probe("lic2", "not-master", answered=True),
    ]
    error = checkout_error(failed_search(*probes, responding_nodes=2, master_reported=True))
    assert error.message.startswith("The master license server is overloaded (tried")
    assert "firewall" not in str(error)

    timed_out_search = failed_search(
        *probes, make_probe("lic1", "timed out"), responding_nodes=2, master_reported=True
    )
    assert "firewall" in str(checkout_error(timed_out_search))


def test_three_servers_on_one_host_get_separate_lines() -> None:
    # The first and last lines are the heading and the advice.
    lines = str(
        checkout_error(
            failed_search(
                *(make_probe("lic1", "refused", port=port) for port in (27000, 27001, 27002))
            ),
        )
    ).splitlines()[1:-1]
    assert [line.split(":")[0] for line in lines] == [
        "  27000@lic1",
        "  27001@lic1",
        "  27002@lic1",
    ]


def test_error_shows_response_instead_of_later_timeout() -> None:
    error = checkout_error(
        failed_search(
            make_probe("lic1", "no-quorum", "I see nobody.", answered=True),
            make_probe("lic1", "timed out"),
            responding_nodes=1,
        ),
    )
    assert type(error) is NoQuorum
    assert "  27000@lic1: no-quorum after 0.01 s (I see nobody.), asked 2 times" in str(error)


def test_error_type_depends_on_which_nodes_responded() -> None:
    probe = make_probe("lic1", "not-master", answered=True)
    no_responses = failed_search(probe, responding_nodes=0)
    no_master = failed_search(probe, responding_nodes=1)
    unresponsive_master = failed_search(probe, responding_nodes=1, master_reported=True)

    assert type(checkout_error(no_responses)) is NoServerReachable
    assert type(checkout_error(no_master)) is NoQuorum
    assert type(checkout_error(unresponsive_master)) is CheckoutTimeout
    # The master responded earlier in the checkout, before this search.
    assert type(checkout_error(no_responses, master_responded=True)) is CheckoutTimeout


@pytest.mark.parametrize(
    "attempts, master_reported, first_words",
    [
        ("a:refused c:no-quorum c:timed_out", False, "No seats are granted, unless the other two"),
        ("b:not-master b:refused c:no-quorum", True, "No seats are granted, unless the other two"),
        ("a:refused b:no-quorum c:no-quorum", False, "No seats are granted, because"),
        ("a:refused b:not-master c:no-quorum", True, "The master license server is running"),
        ("a:refused b:electing c:electing", False, error_messages.NOT_GRANTING_MESSAGE),
    ],
)
def test_queued_checkout_blames_master_only_if_one_is_still_reported(
    attempts, master_reported, first_words
) -> None:
    probes = [
        make_probe(host, outcome, answered=outcome not in {"refused", "timed_out"})
        for host, outcome in (attempt.split(":") for attempt in attempts.split())
    ]
    responding = {probe.endpoint for probe in probes if probe.answered}
    search = failed_search(
        *probes, responding_nodes=len(responding), master_reported=master_reported
    )
    error = checkout_error(search, master_responded=True)
    assert type(error) is CheckoutTimeout
    assert error.message.startswith(first_words)


@pytest.mark.parametrize("server_count", [1, 3])
def test_queued_checkout_mentions_other_servers_only_in_triad(server_count) -> None:
    probe = make_probe("c", "no-quorum", "etcd has no quorum.", answered=True)
    search = failed_search(probe, responding_nodes=1)._replace(server_count=server_count)
    error = checkout_error(search, master_responded=True)
    assert ("the other two servers" in error.message) is (server_count == 3)
    assert error.advice == error_messages.FIX_CAUSE_ADVICE


def test_error_shows_longest_of_several_timeouts() -> None:
    """The last attempt is misleading, because the overall deadline cuts it short."""
    timeouts = [
        make_probe("lic1", "timed out", f"no answer within {took_s:g} s", took_s=took_s)
        for took_s in (1.3, 3.0, 0.18)
    ]
    assert "27000@lic1: timed out after 3.00 s (no answer within 3 s), asked 3 times" in str(
        checkout_error(failed_search(*timeouts))
    )


def test_unresolved_host_gets_dns_advice() -> None:
    probes = [make_probe(host, "name unknown", "no such host") for host in ("lic2", "lic3", "lic2")]
    for responding_nodes in (0, 1):
        error = checkout_error(failed_search(*probes, responding_nodes=responding_nodes))
        assert "cannot resolve lic2, lic3. Check the spelling" in error.advice
    assert "DNS" not in checkout_error(failed_search(make_probe("a", "refused"))).advice


def test_dns_timeout_gets_dns_advice() -> None:
    detail = "the name lic2 was not resolved within 1.2 s"
    error = checkout_error(failed_search(make_probe("lic2", "timed out", detail)))
    assert "cannot resolve lic2" in error.advice


@pytest.mark.parametrize(
    "detail, may_be_firewall",
    [
        ("No route to host (errno 113)", True),
        ("A socket operation was attempted to an unreachable host (errno 10065)", True),
        ("Network is unreachable (errno 101)", False),
        ("Too many open files (errno 24)", False),
    ],
)
def test_only_host_unreachable_error_gets_firewall_advice(
    detail: str, *, may_be_firewall: bool
) -> None:
    """A firewall that rejects a connection causes EHOSTUNREACH."""
    error = checkout_error(failed_search(make_probe("lic1", "unreachable", detail)))
    assert ("A firewall may have rejected the connection to lic1" in error.advice) is (
        may_be_firewall
    )


def test_error_for_invalid_response_names_field_and_value() -> None:
    triad = ScriptedTriad()
    for role in ROLE_NAMES:
        triad.set_behavior(
            role, unrelated_service(json.dumps({**sender_fields(), "term": "seven"}).encode())
        )
    with pytest.raises(NoServerReachable) as exc_info:
        triad.checkout(timeout_s=2.0)
    assert "No license server answered" not in str(exc_info.value)
    assert 'not ours after 0.00 s (term must be an integer of at least 0, got "seven")' in str(
        exc_info.value
    )


def test_error_shows_invalid_response_instead_of_later_timeout() -> None:
    attempts = (
        make_probe("lic1", "not HTTP", "SSH-2.0"),
        make_probe("lic1", "timed out", took_s=3.0),
    )
    assert "27000@lic1: not HTTP after 0.01 s (SSH-2.0), asked 2 times" in str(
        checkout_error(failed_search(*attempts))
    )


def test_unavailable_error_names_request_type() -> None:
    assert "tried renewal" in str(
        error_messages.make_unavailable_error(RenewRequest(ids=("a",)), failed_search())
    )


@pytest.mark.parametrize("name", STATUS_BY_PROBLEM)
def test_denial_error_includes_server_code_and_detail(name: str) -> None:
    error = error_messages.make_denial_error(
        make_checkout_request(),
        ErrorReply(
            sender=make_node_info(),
            name=name,
            status=STATUS_BY_PROBLEM[name],
            code=-5,
            detail="The words.",
        ),
    )
    assert "27000@lic" in str(error)
    assert "(-5)" in str(error)
    assert "The words." in str(error)
    assert error.code == -5


@pytest.mark.parametrize(
    "name", [name for name in STATUS_BY_PROBLEM if name in error_messages.ADVICE]
)
def test_denial_error_has_matching_type_and_advice(name: str) -> None:
    error = error_messages.make_denial_error(
        make_checkout_request(), ErrorReply(sender=make_node_info(), name=name, status=409)
    )
    assert isinstance(error, CheckoutDenied)
    assert isinstance(error, SeatsTaken) is (name in error_messages.POOL_FULL_REASONS)
    assert error.advice.endswith((".", ")."))


def test_denial_without_detail_shows_problem_type() -> None:
    assert "seats-taken" in str(
        error_messages.make_denial_error(
            make_checkout_request(),
            ErrorReply(sender=make_node_info(), name="seats-taken", status=409),
        )
    )


def test_error_for_queued_checkout_includes_position() -> None:
    error = error_messages.make_denial_error(
        make_checkout_request(), QueuedReply(sender=make_node_info(), position=3, of=5, poll_s=2.0)
    )
    assert isinstance(error, SeatsTaken)
    assert error.retry_after_s == 2.0
    assert error.code == -4
    assert "position 3 of 5" in str(error)


def test_unexpected_reply_type_is_protocol_error() -> None:
    reply = QueuedReply(sender=make_node_info(), position=1, of=1, poll_s=1.0)
    error = error_messages.make_unexpected_reply_error(RenewRequest(ids=("a",)), reply)
    assert isinstance(error, ProtocolError)
    assert "renewal request with an unexpected reply type (QueuedReply)" in str(error)
    assert GrantReply.__name__ not in str(error)


@pytest.mark.parametrize("outcome", ["not trusted", "no TLS"])
@pytest.mark.parametrize("standby_count", [0, 2])
def test_error_heading_names_only_server_with_tls_failure(outcome: str, standby_count: int) -> None:
    """TLS fails for lic2, while the other two servers are either standbys or down.

    Either way, the error's first line must point to lic2 instead of reporting a general outage.
    """
    is_up = standby_count > 0
    other_probes = [
        make_probe(host, "not-master" if is_up else "refused", answered=is_up)
        for host in ("lic1", "lic3")
    ]
    result = failed_search(
        *other_probes,
        make_probe("lic2", outcome),
        responding_nodes=standby_count,
        master_reported=is_up,
    )
    heading = str(checkout_error(result)).splitlines()[0]

    assert "27000@lic2" in heading
    assert "lic1" not in heading
    assert "No license server" not in heading


def test_error_heading_is_generic_when_no_certificate_is_trusted() -> None:
    result = failed_search(*(make_probe(host, "not trusted") for host in ("lic1", "lic2", "lic3")))
    error = checkout_error(result)
    assert error.message.startswith("No license server has a certificate")

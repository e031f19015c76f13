"""The errors of a failed checkout: the attempts, the answers and the advice."""

from __future__ import annotations

import json

import pytest

from palclient.core import error_messages
from palclient.core.protocol import ErrorReply, GrantReply, QueuedReply, RenewRequest
from palclient.core.routing import MasterUnavailableResult
from palclient.errors import (
    CheckoutDenied,
    CheckoutTimeout,
    NoQuorum,
    NoServerReachable,
    ProtocolError,
    SeatsTaken,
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


def ended(*probes: Probe, answered: int = 0, master_named: bool = False) -> MasterUnavailableResult:
    """Return the error of a call that no master answered."""
    return MasterUnavailableResult(
        probes=probes,
        responding_nodes=answered,
        master_reported=master_named,
        may_have_acted=False,
        took_s=10.0,
        now=0.0,
    )


def test_every_server_has_a_line_in_the_order_in_which_it_was_asked() -> None:
    error = error_messages.make_unavailable_error(
        make_checkout_request(),
        ended(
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


def test_ports_of_one_server_with_equal_outcomes_share_a_line() -> None:
    """N2: a server without a port is asked on ten ports."""
    searched = [
        make_probe("lic1", "name unknown", "no such host", port=port)
        for port in range(27000, 27010)
    ]
    lines = str(
        error_messages.make_unavailable_error(make_checkout_request(), ended(*searched, *searched))
    ).splitlines()[1:-1]
    assert lines == [
        (
            "  lic1, 10 ports from 27000 to 27009: name unknown after 0.01 s (no such host),"
            " asked 20 times"
        )
    ]
    other = make_probe("lic1", "not HTTP", "SSH-2.0", port=27003)
    lines = str(
        error_messages.make_unavailable_error(
            make_checkout_request(),
            ended(*searched[:3], other, *searched[4:], make_probe("lic2", "reset")),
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


def test_an_overloaded_master_is_no_problem_of_the_network() -> None:
    """It has answered."""
    busy = [
        make_probe("lic1", "overloaded", answered=True),
        make_probe("lic2", "not-master", answered=True),
    ]
    error = error_messages.make_unavailable_error(
        make_checkout_request(), ended(*busy, answered=2, master_named=True)
    )
    assert error.message.startswith("The master license server is overloaded (tried")
    assert "firewall" not in str(error)
    silent = ended(*busy, make_probe("lic1", "timed out"), answered=2, master_named=True)
    assert "firewall" in str(error_messages.make_unavailable_error(make_checkout_request(), silent))


def test_a_triad_on_one_host_has_a_line_for_each_server() -> None:
    """Three entries of SERVERNAME are three servers, also where all say the same."""
    lines = str(
        error_messages.make_unavailable_error(
            make_checkout_request(),
            ended(*(make_probe("lic1", "refused", port=port) for port in (27000, 27001, 27002))),
        )
    ).splitlines()[1:-1]
    assert [line.split(":")[0] for line in lines] == [
        "  27000@lic1",
        "  27001@lic1",
        "  27002@lic1",
    ]


def test_an_answer_is_shown_rather_than_a_later_timeout() -> None:
    """The answer is more informative."""
    error = error_messages.make_unavailable_error(
        make_checkout_request(),
        ended(
            make_probe("lic1", "no-quorum", "I see nobody.", answered=True),
            make_probe("lic1", "timed out"),
            answered=1,
        ),
    )
    assert type(error) is NoQuorum
    assert "  27000@lic1: no-quorum after 0.01 s (I see nobody.), asked 2 times" in str(error)


def test_three_causes_have_their_own_errors() -> None:
    """api.md: none answered; some answered and none serves; the master stopped answering."""
    some = make_probe("lic1", "not-master", answered=True)
    assert (
        type(error_messages.make_unavailable_error(make_checkout_request(), ended(some)))
        is NoServerReachable
    )
    assert (
        type(
            error_messages.make_unavailable_error(make_checkout_request(), ended(some, answered=1))
        )
        is NoQuorum
    )
    assert (
        type(
            error_messages.make_unavailable_error(
                make_checkout_request(), ended(some, answered=1, master_named=True)
            )
        )
        is CheckoutTimeout
    )
    assert (
        type(
            error_messages.make_unavailable_error(
                make_checkout_request(), ended(some), master_responded=True
            )
        )
        is CheckoutTimeout
    )


def test_the_longest_attempt_at_a_silent_server_is_shown() -> None:
    """The deadline cuts the last attempt short."""
    silent = [
        make_probe("lic1", "timed out", f"no answer within {took_s:g} s", took_s=took_s)
        for took_s in (1.3, 3.0, 0.18)
    ]
    assert "27000@lic1: timed out after 3.00 s (no answer within 3 s), asked 3 times" in str(
        error_messages.make_unavailable_error(make_checkout_request(), ended(*silent))
    )


def test_a_name_that_is_unknown_gets_advice_on_dns() -> None:
    """Also when the other servers answer."""
    unknown = [
        make_probe(host, "name unknown", "no such host") for host in ("lic2", "lic3", "lic2")
    ]
    for answered in (0, 1):
        error = error_messages.make_unavailable_error(
            make_checkout_request(), ended(*unknown, answered=answered)
        )
        assert "cannot resolve lic2, lic3. Check the spelling" in error.advice
    assert (
        "DNS"
        not in error_messages.make_unavailable_error(
            make_checkout_request(), ended(make_probe("a", "refused"))
        ).advice
    )


def test_a_resolver_that_is_silent_gets_the_same_advice() -> None:
    """No firewall between here and the license servers matters yet."""
    detail = "the name lic2 was not resolved within 1.2 s"
    error = error_messages.make_unavailable_error(
        make_checkout_request(), ended(make_probe("lic2", "timed out", detail))
    )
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
def test_an_unreachable_host_may_be_a_firewall(detail: str, *, may_be_firewall: bool) -> None:
    """A firewall that rejects answers EHOSTUNREACH."""
    error = error_messages.make_unavailable_error(
        make_checkout_request(), ended(make_probe("lic1", "unreachable", detail))
    )
    assert ("A firewall may have rejected the connection to lic1" in error.advice) is (
        may_be_firewall
    )


def test_invalid_answers_are_not_reported_as_timeouts() -> None:
    """The member, its value and the valid value are named."""
    triad = ScriptedTriad()
    for name in ROLE_NAMES:
        triad.set_behavior(
            name, unrelated_service(json.dumps({**sender_fields(), "term": "seven"}).encode())
        )
    with pytest.raises(NoServerReachable) as caught:
        triad.checkout(timeout_s=2.0)
    assert "No license server answered" not in str(caught.value)
    assert 'not ours after 0.00 s (term must be an integer of at least 0, got "seven")' in str(
        caught.value
    )


def test_an_invalid_answer_is_shown_rather_than_a_later_timeout() -> None:
    """It is more informative than the last, shortened attempt."""
    attempts = (
        make_probe("lic1", "not HTTP", "SSH-2.0"),
        make_probe("lic1", "timed out", took_s=3.0),
    )
    assert "27000@lic1: not HTTP after 0.01 s (SSH-2.0), asked 2 times" in str(
        error_messages.make_unavailable_error(make_checkout_request(), ended(*attempts))
    )


def test_an_error_about_another_request_names_it() -> None:
    """What was tried."""
    assert "tried renewal" in str(
        error_messages.make_unavailable_error(RenewRequest(ids=("a",)), ended())
    )


@pytest.mark.parametrize("name", STATUS_BY_PROBLEM)
def test_the_error_for_a_problem_has_the_server_and_its_message(name: str) -> None:
    """Protocol, Problems."""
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
def test_every_denial_comes_with_advice(name: str) -> None:
    """api.md: what to do next."""
    error = error_messages.make_denial_error(
        make_checkout_request(), ErrorReply(sender=make_node_info(), name=name, status=409)
    )
    assert isinstance(error, CheckoutDenied)
    assert isinstance(error, SeatsTaken) is (name in error_messages.POOL_FULL_REASONS)
    assert error.advice.endswith((".", ")."))


def test_a_denial_without_a_message_is_named_by_its_type() -> None:
    """A server may send the type alone."""
    assert "seats-taken" in str(
        error_messages.make_denial_error(
            make_checkout_request(),
            ErrorReply(sender=make_node_info(), name="seats-taken", status=409),
        )
    )


def test_the_error_of_a_queued_checkout_has_the_position() -> None:
    """api.md: SeatsTaken while queued."""
    error = error_messages.make_denial_error(
        make_checkout_request(), QueuedReply(sender=make_node_info(), position=3, of=5, poll_s=2.0)
    )
    assert isinstance(error, SeatsTaken)
    assert error.retry_after_s == 2.0
    assert error.code == -4
    assert "position 3 of 5" in str(error)


def test_an_answer_of_another_kind_is_a_protocol_error() -> None:
    """A peer broke the protocol."""
    odd = QueuedReply(sender=make_node_info(), position=1, of=1, poll_s=1.0)
    error = error_messages.make_unexpected_reply_error(RenewRequest(ids=("a",)), odd)
    assert isinstance(error, ProtocolError)
    assert "renewal request with an unexpected reply type (QueuedReply)" in str(error)
    assert GrantReply.__name__ not in str(error)


@pytest.mark.parametrize("outcome", ["not trusted", "no TLS"])
@pytest.mark.parametrize("standby_count", [0, 2])
def test_message_names_only_unusable_server(outcome: str, standby_count: int) -> None:
    is_up = standby_count > 0
    others = [
        make_probe(host, "not-master" if is_up else "refused", answered=is_up)
        for host in ("lic1", "lic3")
    ]
    result = ended(*others, make_probe("lic2", outcome), answered=standby_count, master_named=is_up)
    heading = str(
        error_messages.make_unavailable_error(make_checkout_request(), result)
    ).splitlines()[0]
    assert "27000@lic2" in heading
    assert "lic1" not in heading
    assert "No license server" not in heading


def test_message_names_no_server_when_all_certificates_are_untrusted() -> None:
    result = ended(*(make_probe(host, "not trusted") for host in ("lic1", "lic2", "lic3")))
    error = error_messages.make_unavailable_error(make_checkout_request(), result)
    assert error.message.startswith("No license server has a certificate")

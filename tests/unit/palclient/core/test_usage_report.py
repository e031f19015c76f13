"""Fetching, parsing and merging the pages of the usage report."""

from __future__ import annotations

import pytest

from palclient.core.usage_report import fetch_usage
from palclient.errors import CheckoutDenied, NoServerReachable, ProtocolError, TriadUnavailable
from tests.support.simulated.manual_search import PRIMARY, SteppedMasterSearch, make_tracker
from tests.support.simulated.scripted_triad import (
    ScriptedTriad,
    denying_master,
    down,
    master,
    problem_body,
    standby,
)


def test_usage_request_follows_redirect_to_master() -> None:
    triad = ScriptedTriad()
    triad.set_behavior("primary", standby("secondary", term=8))
    triad.set_behavior("secondary", master(term=8))
    assert triad.run(fetch_usage(triad.context, now=triad.runner.now, timeout_s=5.0)) == ()
    assert triad.request_counts() == {"primary": 1, "secondary": 1}


def test_usage_request_raises_when_no_server_is_reachable() -> None:
    triad = ScriptedTriad()
    for role in ("primary", "secondary", "tertiary"):
        triad.set_behavior(role, down())
    with pytest.raises(NoServerReachable, match="tried usage"):
        triad.run(fetch_usage(triad.context, now=triad.runner.now, timeout_s=1.0))


def test_denied_usage_request_raises_protocol_error() -> None:
    triad = ScriptedTriad()
    triad.set_known_master()
    triad.set_behavior("primary", denying_master(7, "feature-unknown"))
    with pytest.raises(ProtocolError):
        triad.run(fetch_usage(triad.context, now=triad.runner.now, timeout_s=1.0))


def pool_body(feature="CAD", **fields):
    return {"feature": feature, "total": 9, "in_use": 4, "holders": [], **fields}


@pytest.mark.parametrize("field", ["holders", "lingering", "queue"])
@pytest.mark.parametrize("pages", [["", "ab"], ["a", "b"], ["a", "", "b"]])
def test_seats_of_feature_are_merged_from_all_pages(field, pages):
    query = SteppedMasterSearch(flow=fetch_usage)
    for number, seat_ids in enumerate(pages, 1):
        seats = [{"id": seat_id, "count": 1, "holder": {}} for seat_id in seat_ids]
        pool = pool_body(in_use=number, **{field: seats})
        query.respond(PRIMARY, {"features": [pool], "next": number})
        assert query.requests[-1].request.target == f"/v1/usage?after={number}"
    query.respond(PRIMARY, {"features": [pool_body("CAM")]})
    assert query.requests[0].request.target == "/v1/usage?after=0"
    assert [(pool.feature, pool.in_use) for pool in query.result] == [("CAD", 1), ("CAM", 4)]
    assert [seat.id for seat in getattr(query.result[0], field)] == ["a", "b"]


def test_missing_optional_numbers_are_zero():
    query = SteppedMasterSearch(flow=fetch_usage)
    query.respond(PRIMARY, {"features": [pool_body(holders=[{"count": 1, "holder": {}}])]})
    (pool,) = query.result
    (seat,) = pool.holders
    assert {pool.reserved, pool.queued, seat.holder.pid, seat.linger_s, seat.linger_total_s} == {0}


@pytest.mark.parametrize(
    "page",
    [
        {},
        {"features": [], "next": 5},
        {"features": [], "status": 202},
        {"features": [{"feature": "CAD", "total": 1, "in_use": 0}]},
    ],
)
def test_invalid_page_is_retried_until_deadline_of_whole_report(page):
    query = SteppedMasterSearch(flow=fetch_usage, timeout_s=1)
    query.advance_to(0.25)
    query.respond(PRIMARY, {"features": [], "next": 5})
    query.respond(PRIMARY, page)
    with pytest.raises(TriadUnavailable):
        query.run_to_deadline()
    assert query.request_times(PRIMARY) == [0, 0.25, 0.75]
    assert query.elapsed_s == 1.05


@pytest.mark.parametrize("term", [7, 0], ids=["master", "standby"])
def test_rejected_access_key_is_denial_even_with_zero_timeout(term):
    query = SteppedMasterSearch(make_tracker("27000@lic"), flow=fetch_usage, timeout_s=0)
    with pytest.raises(CheckoutDenied):
        query.respond(PRIMARY, problem_body("unauthorized", status=401), term=term)

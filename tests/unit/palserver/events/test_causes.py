"""The audit event of a denial lists who held the seats at that moment."""

from dataclasses import replace

from palserver.events.causes import CheckoutDenialExplainer
from palserver.licensing.decision import RequestDecision
from palserver.licensing.usage_log import request_event
from palserver.model.problems import problem_response
from palserver.model.requests import Checkout
from palserver.model.seats import SeatTable
from tests.support.seat_records import make_user_seat


def explain_denial(explainer, feature, table_version):
    """Return the cause that the audit log records when this feature has no free seat."""
    request = Checkout(id="new", feature=feature, version="1", count=1, holder={"user": "eve"})
    decision = RequestDecision(
        response=problem_response("seats-taken", "No seat is free.", feature=feature),
        usage_events=(request_event("DENIED", request),),
    )
    (event,) = explainer.add_cause(decision, table_version).usage_events
    return event.details["cause"]


def test_second_denial_lists_new_holder_of_seat():
    table = SeatTable({"F": 1}, [make_user_seat("ann")], now=0.0)
    explainer = CheckoutDenialExplainer(table)
    assert "ann@pc" in explain_denial(explainer, "F", table_version=1)

    table.apply([make_user_seat("bob", op=2)], now=0.0)
    assert "bob@pc" in explain_denial(explainer, "F", table_version=2)


def test_denial_of_second_feature_lists_its_own_holders():
    seats = [make_user_seat("ann"), replace(make_user_seat("bob"), feature="G")]
    explainer = CheckoutDenialExplainer(SeatTable({"F": 1, "G": 1}, seats, now=0.0))
    assert "ann@pc" in explain_denial(explainer, "F", table_version=1)
    assert "bob@pc" in explain_denial(explainer, "G", table_version=1)

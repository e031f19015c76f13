"""A redacted bundle keeps only the messages that the catalog declares redactable."""

from datetime import UTC, datetime

import pytest

from palclient import CheckoutDenied
from palclient.diagnosis import catalog
from palclient.diagnosis.checks import CHECKS, run_checks
from palclient.diagnosis.data import DiagnosticData


def describe_seat_check(*, may_quote, **data_fields):
    checks = run_checks(DiagnosticData(at=datetime.now(UTC), **data_fields), may_quote=may_quote)
    return next(check.found for check in checks if check.code == catalog.SEAT.code)


@pytest.mark.parametrize("reason", ["over-max", "reserved", "seats-taken", "expired", "new-code"])
def test_denial_text_is_removed(reason, monkeypatch):
    monkeypatch.setitem(catalog.SEAT.reasons, "new-code", catalog.SEAT.reasons["denied"])
    error = CheckoutDenied("Denied for GROUP auditors.", reason=reason, feature="F")
    assert "auditors" in describe_seat_check(may_quote=True, seat_error=error)
    assert describe_seat_check(may_quote=False, seat_error=error) == f"{reason} (text removed)"


def test_redactable_text_is_kept():
    assert describe_seat_check(may_quote=False, is_complete=False).startswith("Timed out")


def test_redactable_reasons_belong_to_their_check():
    for definition, _ in CHECKS:
        assert set(definition.redactable) <= set(definition.reasons)

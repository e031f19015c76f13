"""The protocol's error responses and timestamps."""

from datetime import datetime

import pytest

from palserver.model.problems import format_utc, problem_response


def test_empty_detail_is_omitted():
    assert "detail" not in problem_response("expired").body
    assert problem_response("expired", "Renew it.").body["detail"] == "Renew it."


@pytest.mark.parametrize("fraction_s, digits", [(0, "000"), (0.007, "007"), (0.9996, "999")])
def test_timestamp_is_truncated_to_milliseconds(fraction_s, digits):
    assert format_utc(1_900_000_000 + fraction_s) == f"2030-03-17T17:46:40.{digits}Z"


@pytest.mark.parametrize("year", ["0100", "1900", "3001", "9999"])
def test_timestamp_can_have_any_year_that_license_allows(year):
    timestamp = f"{year}-12-31T23:59:59.000Z"
    assert format_utc(datetime.fromisoformat(timestamp).timestamp()) == timestamp

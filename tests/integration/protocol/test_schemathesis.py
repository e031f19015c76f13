"""Fuzz real nodes with schemathesis, generated from docs/reference/openapi.yaml alone."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest
from hypothesis import HealthCheck, Phase, given, settings

if TYPE_CHECKING:
    from hypothesis.strategies import SearchStrategy
    from schemathesis import Case

    AnyCase = Case[Any]

pytestmark = [pytest.mark.real, pytest.mark.slow]

REQUEST_TIMEOUT_S = 10.0
EXAMPLES_PER_OPERATION = 50
OPERATION_COUNT = 7
OPENAPI_FILE = Path(__file__).resolve().parents[3] / "docs" / "reference" / "openapi.yaml"


@pytest.mark.parametrize("mode", ["positive", "negative"])
def test_master_responses_to_fuzzed_requests_match_openapi_schema(master, mode):
    _fuzz_all_operations(master, mode)


@pytest.mark.parametrize("mode", ["positive", "negative"])
def test_standby_responses_to_fuzzed_requests_match_openapi_schema(standby, mode):
    _fuzz_all_operations(standby, mode)


def _fuzz_all_operations(node, mode):
    """Send valid ("positive" mode) or invalid ("negative") requests to every API operation."""
    import schemathesis  # imported here because it takes half a second
    from schemathesis.core.result import Ok

    operations = [
        result.ok()
        for result in schemathesis.openapi.from_path(OPENAPI_FILE).get_all_operations()
        if isinstance(result, Ok)
    ]
    assert len(operations) == OPERATION_COUNT
    for operation in operations:
        # A status request has no parameters that could be invalid.
        if mode == "positive" or operation.label != "GET /v1/status":
            _fuzz_operation(
                f"http://{node.host}:{node.port}",
                operation.as_strategy(generation_mode=schemathesis.GenerationMode(mode)),
            )


def _fuzz_operation(base_url: str, cases: SearchStrategy[AnyCase]) -> None:
    """Send requests generated from ``cases``, and validate each response."""

    @settings(
        max_examples=EXAMPLES_PER_OPERATION,
        deadline=None,
        phases=[Phase.generate],
        suppress_health_check=list(HealthCheck),
    )
    @given(case=cases)
    def run_case(case: AnyCase) -> None:
        _send_and_validate(base_url, case)

    run_case()


def _send_and_validate(base_url: str, case: AnyCase) -> None:
    """Send the request and run every check that the protocol promises to satisfy."""
    from schemathesis.checks import not_a_server_error
    from schemathesis.core.parameters import ParameterLocation
    from schemathesis.specs.openapi.checks import (
        negative_data_rejection,
        positive_data_acceptance,
        unsupported_method,
    )

    excluded = [
        # 503 is a documented status. An undocumented 500 still fails status_code_conformance.
        not_a_server_error,
        # A valid request may reach a standby (421), or use a returned ID (410).
        positive_data_acceptance,
        unsupported_method,  # tested elsewhere
    ]
    case.headers.pop("Prefer", None)  # A long poll would only delay the response.
    response = case.call(base_url=base_url, timeout=REQUEST_TIMEOUT_S)
    # Only an invalid body must be rejected. Unknown headers are ignored (RFC 9110).
    # schemathesis does not count 413, for a body that is too large, as a rejection.
    body = case.meta.components.get(ParameterLocation.BODY) if case.meta else None
    if body is None or not body.mode.is_negative or response.status_code == 413:
        excluded.append(negative_data_rejection)
    case.validate_response(response, excluded_checks=excluded)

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

LIMIT_S = 10.0
EXAMPLES = 50  # per call, valid or invalid
CALLS = 7
DOCUMENT = Path(__file__).resolve().parents[3] / "docs" / "reference" / "openapi.yaml"


@pytest.mark.parametrize("mode", ["positive", "negative"])
def test_each_reply_of_the_master_conforms(master, mode):
    """No 500, no accepted bad body, and replies match the schema."""
    _fuzz_all(master, mode)


@pytest.mark.parametrize("mode", ["positive", "negative"])
def test_each_reply_of_a_standby_conforms(standby, mode):
    """The same."""
    _fuzz_all(standby, mode)


def _fuzz_all(node, mode):
    import schemathesis  # imported here because it takes half a second
    from schemathesis.core.result import Ok

    operations = [
        found.ok()
        for found in schemathesis.openapi.from_path(DOCUMENT).get_all_operations()
        if isinstance(found, Ok)
    ]
    assert len(operations) == CALLS
    for operation in operations:
        if (
            mode == "positive" or operation.label != "GET /v1/status"
        ):  # such a call has no invalid form
            _fuzz(
                f"http://{node.host}:{node.port}",
                operation.as_strategy(generation_mode=schemathesis.GenerationMode(mode)),
            )


def _fuzz(address: str, cases: SearchStrategy[AnyCase]) -> None:
    @settings(
        max_examples=EXAMPLES,
        deadline=None,
        phases=[Phase.generate],
        suppress_health_check=list(HealthCheck),
    )
    @given(case=cases)
    def ask(case: AnyCase) -> None:
        _ask(address, case)

    ask()


def _ask(address: str, case: AnyCase) -> None:
    """Send the request and run every check that the protocol promises to satisfy."""
    from schemathesis.checks import not_a_server_error
    from schemathesis.core.parameters import ParameterLocation
    from schemathesis.specs.openapi.checks import (
        negative_data_rejection,
        positive_data_acceptance,
        unsupported_method,
    )

    excluded = [
        # 503 is an answer of the document; 500 is none, and status_code_conformance finds it.
        not_a_server_error,
        # A good request may meet a node that is not master (421), or an id that was given back
        # (410).
        positive_data_acceptance,
        unsupported_method,  # tested elsewhere
    ]
    body = case.meta.components.get(ParameterLocation.BODY) if case.meta else None
    if body is None or not body.mode.is_negative:
        excluded.append(negative_data_rejection)  # unknown headers are ignored (RFC 9110)
    case.headers.pop("Prefer", None)  # parking would only delay the reply
    case.call_and_validate(base_url=address, excluded_checks=excluded, timeout=LIMIT_S)

"""Fuzz real nodes with schemathesis, generated from docs/reference/openapi.yaml alone."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest
from hypothesis import HealthCheck, Phase, given, settings

from fakeserver import FakeTriad

if TYPE_CHECKING:
    from hypothesis.strategies import SearchStrategy
    from schemathesis import Case

    AnyCase = Case[Any]

pytestmark = [pytest.mark.real, pytest.mark.slow]

LIMIT_S = 10.0
EXAMPLES = 50  # per call, valid or invalid
CALLS = 7
DOCUMENT = Path(__file__).resolve().parents[3] / "docs" / "reference" / "openapi.yaml"


@pytest.fixture(scope="module")
def triad() -> Iterator[FakeTriad]:
    """Share a triad."""
    with FakeTriad(features={"RISK_IND80": 50}, ttl_s=30.0) as triad:
        triad.wait_until_serving(LIMIT_S)
        yield triad
        assert triad.wait_for_master(LIMIT_S) is triad.primary
        assert [node.last_words for node in triad.nodes] == [""] * 3


@pytest.mark.parametrize("mode", ["positive", "negative"])
@pytest.mark.parametrize("role", ["primary", "tertiary"])
def test_each_reply_conforms_to_the_openapi_document(
    triad: FakeTriad, role: str, mode: str
) -> None:
    """Issue "the triad in full": no 500, no accepted bad body, replies match the schema."""
    import schemathesis  # imported here because it takes half a second
    from schemathesis.core.result import Ok

    node = triad.node(role)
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

"""The fault catalog: names, aliases, validation and custom faults."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from dataclasses import dataclass, field, fields, replace
from pathlib import Path
from typing import Any

import pytest

from fakeserver import FakeTriad
from fakeserver.faults.behavior import Behavior, Delivery, Tls
from fakeserver.faults.catalog import (
    FAULTS,
    from_json,
    read_fault,
    to_json,
    with_fault,
    without_fault,
)
from fakeserver.faults.overloaded import Overloaded
from fakeserver.faults.settings import Text
from palclient import Client, TriadUnavailable
from palserver.model.requests import Request
from palserver.wire.codec import Refused
from tests.integration.fakeserver.faults.node_requests import responds_to_status
from tests.support.probing import WAIT_TIMEOUT_S, request_node
from tests.support.processes.children import SLOW_HEARTBEAT_S

pytestmark = pytest.mark.real

ROOT = Path(__file__).resolve().parents[4]
REFERENCE_TEXT = (ROOT / "docs" / "reference" / "fault-injection.md").read_text(encoding="utf-8")


@pytest.mark.parametrize(
    "name, settings, message",
    [
        ("sloth", {}, "Unknown fault 'sloth'"),
        ("slow", {}, "slow requires latency_s"),
        ("slow", {"latency_s": -1}, "latency_s must be a number from 0"),
        ("slow", {"latency_s": float("nan")}, "latency_s must be a number"),
        ("slow", {"latency_s": 1, "color": "red"}, "slow has no setting 'color'"),
        (
            "refuse",
            {"clients_only": True},
            "refuse has no setting 'clients_only'. Valid settings: none",
        ),
        ("clock_rate", {"rate": 0}, "rate must be above 0"),
        ("lose_reply", {"n": 1.5}, "n must be an integer"),
        ("garbage", {"kind": "rude"}, "kind must be one of not_http, not_json, other_shape"),
        ("overloaded", {"status": 500}, "status must be one of 503, 429"),
        ("blackhole", {"clients_only": 1}, "clients_only must be true or false"),
        ("fail_at", {"place": "home"}, "place must be one of"),
        ("fill", {"feature": ""}, "feature must be a string"),
    ],
)
def test_invalid_fault_raises_and_leaves_node_unchanged(
    triad: FakeTriad, name: str, settings: dict[str, Any], message: str
) -> None:
    with pytest.raises(ValueError, match=message):
        triad.primary.play(name, **settings)
    assert triad.primary.faults == ()
    assert responds_to_status(triad.primary)


def test_every_fault_except_partition_has_node_method(triad: FakeTriad) -> None:
    link_faults = {"partition"}
    assert {
        name for name in FAULTS if not callable(getattr(triad.primary, name, None))
    } == link_faults


def test_partition_rejects_unknown_or_identical_roles(triad: FakeTriad) -> None:
    with pytest.raises(ValueError, match="Unknown role 'third'"):
        triad.partition("primary", "third")
    with pytest.raises(ValueError, match="two different nodes"):
        triad.partition("primary", "primary")


@pytest.mark.parametrize(
    "alias, name",
    [
        ("blackhole", "timeout"),
        ("slow", "latency"),
        ("drip", "slicer"),
        ("cut", "limit_data"),
        ("refuse", "down"),
    ],
)
def test_alias_and_canonical_name_refer_to_same_fault(alias: str, name: str) -> None:
    """A fault keeps the name it was created with, but either name replaces or removes it."""
    settings = {"latency_s": 1} if name == "latency" else {}
    by_alias = read_fault(alias, settings)
    by_name = read_fault(name, settings)
    assert by_alias.name == alias
    assert by_name.name == name
    assert with_fault([by_alias], by_name) == (by_name,)
    assert without_fault([by_alias], name) == without_fault([by_name], alias) == ()


@pytest.mark.parametrize("name", sorted(FAULTS))
def test_every_fault_has_module_test_file_and_docs_entry(name: str) -> None:
    fault_class = FAULTS[name]
    # ``name`` may be an alias. The default of the class's name field is the canonical one.
    canonical_name = str(
        next(setting.default for setting in fields(fault_class) if setting.name == "name")
    )
    module = f"fakeserver.faults.{canonical_name}"
    test_file = Path(__file__).with_name(f"test_{canonical_name}.py")
    docs_row = re.search(rf"^\| `{canonical_name}`.*\|$", REFERENCE_TEXT, flags=re.MULTILINE)

    assert fault_class.__module__ == module, f"Move the fault to {module}."
    assert FAULTS[canonical_name] is fault_class, f"Register it as {canonical_name} in FAULTS."
    assert test_file.exists(), f"Test the fault in {test_file}."
    # Partitions are documented with the triad's methods, in fake-triad.md.
    assert name == "partition" or docs_row, "Add the fault to docs/reference/fault-injection.md."


def test_fault_survives_json_round_trip() -> None:
    """Faults are sent to the node as JSON."""
    fault = Overloaded(1.5, status=429)
    assert from_json(json.loads(json.dumps(to_json(fault)))) == fault


def test_add_validates_fault_even_while_node_is_down(triad: FakeTriad) -> None:
    triad.tertiary.kill()
    with pytest.raises(ValueError, match="status must be one of 503, 429"):
        triad.tertiary.add(Overloaded(status=500))
    assert triad.tertiary.faults == ()


@dataclass(frozen=True, slots=True, kw_only=True)
class MovedServerFault:
    """A custom fault that rejects requests with the server's new address."""

    to: Text = field(kw_only=False)
    name: str = "moved"

    def behavior(self) -> Behavior:
        """Reject each request, and then alter the response's bytes, to exercise both hooks."""
        return Behavior(answer=self._reject_request, deliver=self._uppercase_moved)

    def _reject_request(self, _request: Request, status: Mapping[str, object]) -> Refused:
        return Refused(f"{status['role']} has moved to {self.to}.", status=421)

    def _uppercase_moved(self, delivery: Delivery) -> Delivery:
        return replace(delivery, data=delivery.data.replace(b"moved", b"MOVED"))


def test_custom_fault_can_be_injected_and_healed(monkeypatch: pytest.MonkeyPatch) -> None:
    """As docs/project/add-a-fault.md promises, an entry in FAULTS is all that a fault needs."""
    monkeypatch.setitem(FAULTS, "moved", MovedServerFault)
    with FakeTriad(features={"X": 1}, in_process=True, heartbeat_s=SLOW_HEARTBEAT_S) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        # The setting ``to`` is mandatory.
        with pytest.raises(ValueError, match="moved requires to"):
            triad.primary.play("moved")

        triad.primary.play("moved", to="27000@new")
        assert triad.primary.faults == (MovedServerFault("27000@new"),)

        # The fault rejects requests with 421, and upper-cases "moved" in the response.
        status, problem = request_node(triad.primary, "GET", "/v1/usage")
        assert status == 421
        assert problem["detail"] == "primary has MOVED to 27000@new."

        triad.primary.heal("moved")
        assert request_node(triad.primary, "GET", "/v1/usage")[0] == 200


@dataclass(frozen=True, slots=True, kw_only=True)
class CertificateHostFault:
    """A custom fault that presents a certificate for ``host``."""

    host: Text
    name: str = "renamed"

    def behavior(self) -> Behavior:
        """Replace the certificate."""
        return Behavior(tls=Tls(host=self.host))


def test_custom_fault_can_replace_tls_certificate(monkeypatch: pytest.MonkeyPatch) -> None:
    """The fault is injected while the node is down, and takes effect when it starts."""
    monkeypatch.setitem(FAULTS, "renamed", CertificateHostFault)
    with FakeTriad(features={"X": 1}, in_process=True, tls=True, start=()) as triad:
        triad.primary.play("renamed", host="new.example")
        triad.primary.restart()
        assert triad.ca_file
        with (
            Client(triad.servername, tls=triad.ca_file) as client,
            pytest.raises(TriadUnavailable, match=r"for new\.example, not 127\.0\.0\.1"),
        ):
            client.checkout("X", timeout=0)

"""The list of faults: names, methods and invalid settings."""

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
from tests.integration.fakeserver.faults.outside import answers
from tests.support.probing import WAIT_TIMEOUT_S, request_node
from tests.support.processes.children import SLOW_HEARTBEAT_S

pytestmark = pytest.mark.real

ROOT = Path(__file__).resolve().parents[4]
PAGE = (ROOT / "docs" / "reference" / "fault-injection.md").read_text(encoding="utf-8")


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
def test_an_invalid_fault_is_refused_with_a_message(
    triad: FakeTriad, name: str, settings: dict[str, Any], message: str
) -> None:
    """Numbers from outside have limits. An invalid fault changes nothing."""
    with pytest.raises(ValueError, match=message):
        triad.primary.play(name, **settings)
    assert triad.primary.faults == ()
    assert answers(triad.primary)


def test_every_fault_has_a_method_of_its_name(triad: FakeTriad) -> None:
    """Api, the fake triad: each fault of F is a method."""
    links = {"partition"}
    assert {name for name in FAULTS if not callable(getattr(triad.primary, name, None))} == links
    with pytest.raises(ValueError, match="Unknown role 'third'"):
        triad.partition("primary", "third")
    with pytest.raises(ValueError, match="two different nodes"):
        triad.partition("primary", "primary")


@pytest.mark.parametrize(
    "old, new",
    [
        ("blackhole", "timeout"),
        ("slow", "latency"),
        ("drip", "slicer"),
        ("cut", "limit_data"),
        ("refuse", "down"),
    ],
)
def test_a_fault_with_two_names_is_one_fault(old: str, new: str) -> None:
    """Layout, vocabulary: reports use the name given by the user. ``heal`` accepts both names."""
    settings = {"latency_s": 1} if new == "latency" else {}
    first, second = read_fault(old, settings), read_fault(new, settings)
    assert first.name == old
    assert second.name == new
    assert with_fault([first], second) == (second,)
    assert without_fault([first], new) == without_fault([second], old) == ()


@pytest.mark.parametrize("name", sorted(FAULTS))
def test_a_fault_has_its_own_file_and_is_documented(name: str) -> None:
    """File and test have the name of the fault."""
    shape = FAULTS[name]
    own_name = str(next(each.default for each in fields(shape) if each.name == "name"))
    assert shape.__module__ == f"fakeserver.faults.{own_name}"
    assert FAULTS[own_name] is shape
    assert Path(__file__).with_name(f"test_{own_name}.py").exists()
    assert name == "partition" or re.search(rf"^\| `{own_name}`.*\|$", PAGE, flags=re.MULTILINE)


def test_a_fault_is_unchanged_after_json() -> None:
    """Faults are sent to the node as JSON."""
    fault = Overloaded(1.5, status=429)
    assert from_json(json.loads(json.dumps(to_json(fault)))) == fault


def test_a_fault_object_is_validated_like_settings(triad: FakeTriad) -> None:
    """Api, ``add``: a fault made by a test may be out of range, also while the node is down."""
    triad.tertiary.kill()
    with pytest.raises(ValueError, match="status must be one of 503, 429"):
        triad.tertiary.add(Overloaded(status=500))
    assert triad.tertiary.faults == ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Moved:
    """Redirect every client to another node."""

    to: Text = field(kw_only=False)
    name: str = "moved"

    def behavior(self) -> Behavior:
        """Refuse requests, and name the address."""
        return Behavior(answer=self._refuse, deliver=self._repeat)

    def _refuse(self, _request: Request, status: Mapping[str, object]) -> Refused:
        return Refused(f"{status['role']} has moved to {self.to}.", status=421)

    def _repeat(self, delivery: Delivery) -> Delivery:
        return replace(delivery, data=delivery.data.replace(b"moved", b"MOVED"))


def test_a_fault_that_a_test_defines_is_played(monkeypatch: pytest.MonkeyPatch) -> None:
    """docs/project/add-a-fault.md: a fault needs one file and one line."""
    monkeypatch.setitem(FAULTS, "moved", Moved)
    with FakeTriad(features={"X": 1}, in_process=True, heartbeat_s=SLOW_HEARTBEAT_S) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        with pytest.raises(ValueError, match="moved requires to"):
            triad.primary.play("moved")
        triad.primary.play("moved", to="27000@new")
        assert triad.primary.faults == (Moved("27000@new"),)
        status, problem = request_node(triad.primary, "GET", "/v1/usage")
        assert status == 421
        assert problem["detail"] == "primary has MOVED to 27000@new."
        triad.primary.heal("moved")
        assert request_node(triad.primary, "GET", "/v1/usage")[0] == 200


@dataclass(frozen=True, slots=True, kw_only=True)
class Renamed:
    """Show a certificate for ``host``."""

    host: Text
    name: str = "renamed"

    def behavior(self) -> Behavior:
        """Replace the certificate."""
        return Behavior(tls=Tls(host=self.host))


def test_a_new_fault_can_describe_its_own_certificate(monkeypatch: pytest.MonkeyPatch) -> None:
    """docs/project/add-a-fault.md: no other module knows it. A node that is down gets it later."""
    monkeypatch.setitem(FAULTS, "renamed", Renamed)
    with FakeTriad(features={"X": 1}, in_process=True, tls=True, start=()) as triad:
        triad.primary.play("renamed", host="new.example")
        triad.primary.restart()
        assert triad.ca_file
        with (
            Client(triad.servername, tls=triad.ca_file) as client,
            pytest.raises(TriadUnavailable, match=r"for new\.example, not 127\.0\.0\.1"),
        ):
            client.checkout("X", timeout=0)

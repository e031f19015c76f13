"""Check out, renew and return a seat with a client generated from ``openapi.yaml``."""

from __future__ import annotations

import importlib
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from types import ModuleType
from typing import Any
from uuid import uuid4

import pytest

from fakeserver import FakeTriad
from tests.support.processes.children import FAST_HEARTBEAT_S

pytestmark = [pytest.mark.real, pytest.mark.slow]

DOCUMENT = Path(__file__).resolve().parents[3] / "docs" / "reference" / "openapi.yaml"
PACKAGE = "generated_from_openapi"
FAILOVERS = 4
ROLES = ("primary", "secondary")


@pytest.fixture(scope="module")
def package(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """Return the import name of the generated package."""
    folder = tmp_path_factory.mktemp("generated")
    command = [sys.executable, "-m", "openapi_python_client", "generate"]
    options = ["--path", str(DOCUMENT), "--output-path", str(folder / PACKAGE), "--meta", "none"]
    done = subprocess.run(
        [*command, *options], capture_output=True, text=True, check=False, timeout=50
    )
    assert done.returncode == 0, done.stdout + done.stderr
    assert (
        "omitted" not in done.stdout
    )  # printed for a response that the generator does not support
    sys.path.insert(0, str(folder))
    yield PACKAGE
    sys.path.remove(str(folder))
    for name in [name for name in sys.modules if name.partition(".")[0] == PACKAGE]:
        del sys.modules[name]


class Generated:
    """Return the generated functions and models by name."""

    def __init__(self, package: str) -> None:
        self._package = package

    def call(self, name: str, node: str, **arguments: Any) -> Any:
        """Send one request to a node (``port@host``) and return the parsed reply."""
        port, _, host = node.partition("@")
        send = self._module(f"api.master.{name}").sync
        with self._module("client").Client(
            base_url=f"http://{host}:{port}", timeout=10.0
        ) as client:
            return send(client=client, **arguments)

    def value(self, module: str, fields: dict[str, object]) -> Any:
        """Build the generated model of this name from its JSON."""
        name = "".join(part.capitalize() for part in module.split("_"))
        return getattr(self._module(f"models.{module}"), name).from_dict(fields)

    def _module(self, name: str) -> ModuleType:
        return importlib.import_module(f"{self._package}.{name}")


def test_a_generated_client_keeps_a_seat_through_four_failovers(package: str) -> None:
    """The generated client parses renewals, refusals and terms above 3."""
    generated, lease_id = Generated(package), str(uuid4())
    asked = generated.value(
        "checkout",
        {"feature": "X", "version": "1", "count": 1, "holder": {"user": "ann", "host": "pc7"}},
    )
    ids = generated.value("ids", {"ids": [lease_id]})
    with FakeTriad(
        features={"X": 1}, ttl_s=30.0, primary_is_master=False, heartbeat_s=FAST_HEARTBEAT_S
    ) as triad:
        master = triad.wait_for_master(timeout=10)
        grant = generated.call("take_seats", str(master.endpoint), id=lease_id, body=asked)
        assert grant.id == lease_id
        assert grant.feature == "X"
        assert grant.count == 1
        terms = [grant.term]
        for _ in range(FAILOVERS):
            master.kill()
            successor = triad.wait_for_master(timeout=10)
            renewed = generated.call("renew_leases", str(successor.endpoint), body=ids)
            assert renewed.results.additional_properties[lease_id].ttl_s == 30.0
            terms.append(renewed.term)
            master.restart()
            master = triad.wait_until_serving(timeout=10)
        assert terms == sorted(set(terms))
        assert terms[-1] >= FAILOVERS
        refusal = generated.call("renew_leases", str(triad.tertiary.endpoint), body=ids)
        assert refusal.status == 421
        assert refusal.type_ == "urn:palclient:problem:not-master"
        assert refusal.master in ROLES
        second = generated.call("take_seats", str(master.endpoint), id=str(uuid4()), body=asked)
        assert second.status == 409
        assert second.code == -4
        given = generated.call("return_seats", str(master.endpoint), id=lease_id)
        assert given.returned is True

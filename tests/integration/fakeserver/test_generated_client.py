"""Check out, renew and return a seat with a client generated from ``openapi.yaml``."""

from __future__ import annotations

import importlib
import os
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

# `make test-openapi` installs it in its own environment, because it requires an older httpx.
GENERATOR = os.environ.get("OPENAPI_GENERATOR", "")

pytestmark = [
    pytest.mark.real,
    pytest.mark.slow,
    pytest.mark.skipif(not GENERATOR, reason="run `make test-openapi`"),
]

OPENAPI_PATH = Path(__file__).resolve().parents[3] / "docs" / "reference" / "openapi.yaml"
PACKAGE = "generated_from_openapi"
FAILOVERS = 4
MASTER_ROLES = ("primary", "secondary")


@pytest.fixture(scope="module")
def generated_package(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """Generate a client from the OpenAPI document, and yield its import name."""
    output_dir = tmp_path_factory.mktemp("generated")
    command = [GENERATOR, "generate"]
    # The default hooks only format the code.
    (output_dir / "config.yaml").write_text("post_hooks: []")
    options = [
        "--config",
        str(output_dir / "config.yaml"),
        "--path",
        str(OPENAPI_PATH),
        "--output-path",
        str(output_dir / PACKAGE),
        "--meta",
        "none",
    ]
    result = subprocess.run(
        [*command, *options], capture_output=True, text=True, check=False, timeout=50
    )
    assert result.returncode == 0, result.stdout + result.stderr
    # The generator prints this for a response that it does not support.
    assert "omitted" not in result.stdout
    sys.path.insert(0, str(output_dir))
    yield PACKAGE
    sys.path.remove(str(output_dir))
    for name in [name for name in sys.modules if name.partition(".")[0] == PACKAGE]:
        del sys.modules[name]


class GeneratedOpenApiClient:
    """Looks up the generated package's operations and models by name."""

    def __init__(self, generated_package: str) -> None:
        self._package = generated_package

    def call(self, operation: str, endpoint: str, **arguments: Any) -> Any:
        """Send one request to a node (``port@host``) and return the parsed response."""
        port, _, host = endpoint.partition("@")
        send = self._module(f"api.master.{operation}").sync
        with self._module("client").Client(
            base_url=f"http://{host}:{port}", timeout=10.0
        ) as client:
            return send(client=client, **arguments)

    def build_model(self, module: str, fields: dict[str, object]) -> Any:
        """Build the model that the generated ``module`` defines from its JSON fields."""
        class_name = "".join(part.capitalize() for part in module.split("_"))
        return getattr(self._module(f"models.{module}"), class_name).from_dict(fields)

    def _module(self, name: str) -> ModuleType:
        return importlib.import_module(f"{self._package}.{name}")


def test_generated_client_keeps_seat_through_four_failovers(generated_package: str) -> None:
    """A client generated from the OpenAPI document can check out, renew and check in.

    A failure means that the document does not describe the server's responses.
    """
    client = GeneratedOpenApiClient(generated_package)
    lease_id = str(uuid4())
    checkout_body = client.build_model(
        "checkout",
        {"feature": "X", "version": "1", "count": 1, "holder": {"user": "ann", "host": "pc7"}},
    )
    renewal_body = client.build_model("ids", {"ids": [lease_id]})

    with FakeTriad(
        features={"X": 1}, ttl_s=30.0, primary_is_master=False, heartbeat_s=FAST_HEARTBEAT_S
    ) as triad:
        master = triad.wait_for_master(timeout=10)
        grant = client.call("take_seats", str(master.endpoint), id=lease_id, body=checkout_body)
        assert grant.id == lease_id
        assert grant.feature == "X"
        assert grant.count == 1

        # After each election, the new master renews the lease under a higher term.
        terms = [grant.term]
        for _ in range(FAILOVERS):
            master.kill()
            successor = triad.wait_for_master(timeout=10)
            renewal = client.call("renew_leases", str(successor.endpoint), body=renewal_body)
            assert renewal.results.additional_properties[lease_id].ttl_s == 30.0

            terms.append(renewal.term)
            master.restart()
            master = triad.wait_until_serving(timeout=10)
        assert terms == sorted(set(terms))  # Strictly increasing.
        assert terms[-1] >= FAILOVERS

        # The client also parses errors: from a standby, and for a full pool.
        standby_error = client.call("renew_leases", str(triad.tertiary.endpoint), body=renewal_body)
        assert standby_error.status == 421
        assert standby_error.type_ == "urn:palclient:problem:not-master"
        assert standby_error.master in MASTER_ROLES

        denial = client.call(
            "take_seats", str(master.endpoint), id=str(uuid4()), body=checkout_body
        )
        assert denial.status == 409
        assert denial.code == -4  # FLEXnet: all seats are in use

        checkin = client.call("return_seats", str(master.endpoint), id=lease_id)
        assert checkin.returned is True

"""Virtual hosts with podman. ``make test-container`` installs the tools and builds the bundle."""

import os
from contextlib import ExitStack

import pytest

from tests.system.container.podman_host import boot_host
from tests.system.hosts.machines import create_network, enter_namespace


@pytest.fixture(autouse=True)
def _require_tools():
    if "CONTAINER_TOOLS" not in os.environ:
        pytest.skip("needs podman and the bundle: make test-container")


@pytest.fixture
def boot(tmp_path):
    """Yield a function that boots lic1, lic2 or lic3. The test itself runs on a fourth host."""
    with (
        create_network("lic1", "lic2", "lic3", "client") as network,
        enter_namespace(network.machines["client"].namespace),
        ExitStack() as hosts,
    ):
        yield lambda name: hosts.enter_context(boot_host(network.machines[name], tmp_path / name))

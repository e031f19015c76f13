"""Virtual hosts with podman or Docker. ``make test-container`` provides the tools and bundles."""

import os
from contextlib import ExitStack

import pytest

from tests.system.container.container_host import boot_host
from tests.system.container.docker_host import DockerHost
from tests.system.container.podman_host import PodmanHost
from tests.system.hosts.machines import create_network, enter_namespace

HOST_CLASSES = {"podman": PodmanHost, "docker": DockerHost}


@pytest.fixture(autouse=True)
def _require_tools():
    if "CONTAINER_TOOLS" not in os.environ:
        pytest.skip("needs podman, Docker and the bundle: make test-container")


@pytest.fixture(params=HOST_CLASSES)
def engine(request):
    """The name of the container engine."""
    return request.param


@pytest.fixture
def boot(engine, tmp_path):
    """Yield a function that boots lic1, lic2 or lic3. The test itself runs on a fourth host."""
    with (
        create_network("lic1", "lic2", "lic3", "client") as network,
        enter_namespace(network.machines["client"].namespace),
        ExitStack() as hosts,
    ):
        yield lambda name: hosts.enter_context(
            boot_host(HOST_CLASSES[engine], network.machines[name], tmp_path / name)
        )

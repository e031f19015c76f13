"""These tests need etcd; ``make test-triad`` installs it."""

from pathlib import Path

import pytest

from tests.support.etcd.cluster import ETCD, EtcdCluster
from tests.support.etcd.relay_triad import RelayTriad
from tests.support.etcd.signed_triad import SignedLicenseTriad
from tests.support.etcd.triad import PalserverTriad
from tests.support.fixtures.dialogs import dialog_environ

__all__ = ["dialog_environ"]


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items):
    """Mark this directory's tests as slow, so that ``make test`` omits them, and require etcd."""
    for item in items:
        if item.path.is_relative_to(Path(__file__).parent):
            item.add_marker(pytest.mark.slow)
            item.add_marker(pytest.mark.real)
            item.add_marker(pytest.mark.timeout(420))
            item.add_marker(pytest.mark.skipif(not ETCD, reason="needs etcd: make test-triad"))


@pytest.fixture
def etcd(tmp_path):
    """A running single-member etcd cluster."""
    with EtcdCluster(tmp_path, size=1) as cluster:
        yield cluster


@pytest.fixture
def triad(tmp_path, etcd):
    """Three servers with five seats of F, not started yet."""
    with PalserverTriad(tmp_path, etcd) as triad:
        yield triad


@pytest.fixture
def signed_triad(tmp_path):
    """A triad with a signed license for five seats of F, not started yet."""
    with SignedLicenseTriad(tmp_path) as triad:
        yield triad


@pytest.fixture(scope="module")
def shared_relay_triad(tmp_path_factory):
    directory = tmp_path_factory.mktemp("relay")
    with EtcdCluster(directory, size=1) as etcd, RelayTriad(directory, etcd) as triad:
        yield triad


@pytest.fixture
def relay_triad(shared_relay_triad):
    """A running `RelayTriad` with its initial files. Seats of earlier tests may still be held."""
    shared_relay_triad.reset()
    return shared_relay_triad

"""These tests need the zip file from ``make bundle``. ``make test-bundle`` builds it."""

import os
import zipfile

import pytest

from palclient import __version__
from tests.support.processes.children import ROOT
from tools.bundle.__main__ import platform_name


@pytest.fixture(scope="session")
def archive():
    """Return the bundle's zip file. Skip outside the make targets, where it may be out of date."""
    if not os.environ.get("TEST_BUNDLE"):
        pytest.skip("needs the bundle: make test-bundle")
    return ROOT / "dist" / f"palserver-{__version__}-{platform_name()}.zip"


@pytest.fixture(scope="session")
def bundle(archive, tmp_path_factory):
    """Unpack the bundle and return its directory. On Windows, the path contains a space."""
    directory = tmp_path_factory.mktemp("opt") / ("Program Files" if os.name == "nt" else "")
    with zipfile.ZipFile(archive) as zip_file:
        for entry in zip_file.infolist():
            os.chmod(zip_file.extract(entry, directory), entry.external_attr >> 16)  # noqa: PTH101
    assert [entry.name for entry in directory.iterdir()] == ["palserver"]
    return directory / "palserver"

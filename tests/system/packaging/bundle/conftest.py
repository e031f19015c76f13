"""These tests need the zip of ``make bundle``; ``make test-bundle`` builds it."""

import os
import zipfile

import pytest

from palclient import __version__
from tests.support.processes.children import ROOT
from tools.bundle.__main__ import platform_name


@pytest.fixture(scope="session")
def archive():
    """The zip. Other runs of the tests must not take an old one for the present code."""
    if not os.environ.get("TEST_BUNDLE"):
        pytest.skip("needs the bundle: make test-bundle")
    return ROOT / "dist" / f"palserver-{__version__}-{platform_name()}.zip"


@pytest.fixture(scope="session")
def bundle(archive, tmp_path_factory):
    """The unpacked folder, with a blank in its path on Windows."""
    folder = tmp_path_factory.mktemp("opt") / ("Program Files" if os.name == "nt" else "")
    with zipfile.ZipFile(archive) as opened:
        for each in opened.infolist():
            os.chmod(opened.extract(each, folder), each.external_attr >> 16)  # noqa: PTH101
    assert [each.name for each in folder.iterdir()] == ["palserver"]
    return folder / "palserver"

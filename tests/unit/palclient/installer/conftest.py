"""Fixtures for the tests of the installer's entry point."""

import pytest

from tests.support.installation import Installation


@pytest.fixture
def site(tmp_path):
    """An application that is not installed yet, and its installer's directory."""
    return Installation(tmp_path)

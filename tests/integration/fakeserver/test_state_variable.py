"""The plugin's state directory does not outlive the test that it was made for."""

import subprocess
import sys

import pytest

from tests.support.processes.children import (
    WAIT_TIMEOUT_S,
    clean_environment,
    pytest_basetemp_option,
)

SUITE = """
import os
from palclient.pytest_plugin import STATE_VARIABLE

ORIGINAL = os.environ.get(STATE_VARIABLE)

def test_moves_the_state(monkeypatch, local_license):
    monkeypatch.setenv(STATE_VARIABLE, "elsewhere")

def test_next():
    assert os.environ.get(STATE_VARIABLE) == ORIGINAL
"""


@pytest.mark.real
def test_the_variable_is_restored_after_a_test_that_patches_it(tmp_path):
    (tmp_path / "test_suite.py").write_text(SUITE)
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-p", "fakeserver", pytest_basetemp_option(tmp_path)],
        cwd=tmp_path,
        env=clean_environment({"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}),
        capture_output=True,
        text=True,
        timeout=WAIT_TIMEOUT_S,
        check=False,
    )
    assert "2 passed" in done.stdout

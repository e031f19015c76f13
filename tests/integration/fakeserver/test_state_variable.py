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

def test_patches_variable(monkeypatch, local_license):
    monkeypatch.setenv(STATE_VARIABLE, "elsewhere")

def test_sees_original_value():
    assert os.environ.get(STATE_VARIABLE) == ORIGINAL
"""


@pytest.mark.real
def test_state_variable_is_restored_after_test_monkeypatches_it(tmp_path):
    """Both ``local_license`` and the first inner test set the state directory variable.

    The second inner test must see its original value.
    """
    (tmp_path / "test_suite.py").write_text(SUITE)
    result = subprocess.run(
        [sys.executable, "-m", "pytest", "-p", "fakeserver", pytest_basetemp_option(tmp_path)],
        cwd=tmp_path,
        env=clean_environment({"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}),
        capture_output=True,
        text=True,
        timeout=WAIT_TIMEOUT_S,
        check=False,
    )
    assert "2 passed" in result.stdout

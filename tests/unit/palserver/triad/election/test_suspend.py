"""The clock of a master's deadline counts the time that its machine sleeps."""

import shutil
import subprocess
import sys

import pytest

from tests.support.processes.children import ROOT

SLEPT_S = 100_000


@pytest.mark.real
@pytest.mark.skipif(not shutil.which("unshare"), reason="needs Linux")
def test_elapsed_time_counts_sleep():
    """In a time namespace, a machine seems to have slept. The simulation has the consequences."""
    as_after_sleep = ["unshare", "--user", "--map-root-user", "--time", f"--boottime={SLEPT_S}"]
    if subprocess.run([*as_after_sleep, "true"], capture_output=True, check=False).returncode:
        pytest.skip("time namespaces are not allowed here")
    program = "import time, palserver.clock as clock; print(clock.elapsed_s() - time.monotonic())"
    printed = subprocess.check_output([*as_after_sleep, sys.executable, "-c", program], cwd=ROOT)
    assert float(printed) > SLEPT_S - 100

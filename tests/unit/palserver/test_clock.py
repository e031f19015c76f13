"""The clock that the server uses for deadlines."""

import shutil
import subprocess
import sys

import pytest

from tests.support.processes.children import ROOT

SUSPENDED_S = 100_000


@pytest.mark.real
@pytest.mark.skipif(not shutil.which("unshare"), reason="needs Linux")
def test_elapsed_time_includes_system_suspend():
    """A master that resumes must see that its lease has expired.

    A Linux time namespace imitates the suspend by advancing only the boot clock.
    """
    unshare = ["unshare", "--user", "--map-root-user", "--time", f"--boottime={SUSPENDED_S}"]
    if subprocess.run([*unshare, "true"], capture_output=True, check=False).returncode:
        pytest.skip("time namespaces are not allowed here")
    program = "import time, palserver.clock as clock; print(clock.elapsed_s() - time.monotonic())"
    lead_over_monotonic_s = subprocess.check_output(
        [*unshare, sys.executable, "-c", program], cwd=ROOT
    )
    assert float(lead_over_monotonic_s) > SUSPENDED_S - 100

"""The signal state that palclient leaves for the tasks of a ``multiprocessing.Pool`` worker."""

import pytest

from tests.support.processes.children import PythonProcess
from tests.support.systems import needs_posix

pytestmark = [pytest.mark.real, needs_posix("fork and signals")]


def test_signal_wakeup_descriptor_is_restored_before_next_task():
    """palclient may use the descriptor only between tasks, or it would act on a task's signals."""
    program = """
import multiprocessing, signal
from palclient.runtime.pool_worker import release_seats_on_terminate
with multiprocessing.get_context("fork").Pool(1) as pool:
    pool.apply(release_seats_on_terminate)
    print(pool.apply(signal.set_wakeup_fd, [-1]))
"""
    with PythonProcess(program) as child:
        assert child.wait_for_exit() == 0, child.stderr
    # set_wakeup_fd returns the previous descriptor, or -1 if none was set.
    assert child.stdout_lines == ["-1"]

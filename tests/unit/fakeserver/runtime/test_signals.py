"""The signals that end a command that runs a triad."""

from __future__ import annotations

import pytest

from tests.support.processes.children import PythonProcess

pytestmark = pytest.mark.real

SIGNAL_WHILE_WAITING = """
import signal, sys
from fakeserver.runtime import signals
from palclient.cli import main

def interrupt(frame, event, argument):
    if event in ("c_return", "c_exception"):
        sys.setprofile(None)
        signal.raise_signal(signal.SIGTERM)

def wait_for(ended, wait=signals.wait_for_stop):
    sys.setprofile(interrupt)
    wait(ended)

signals.wait_for_stop = wait_for
sys.exit(main(["triad"]))
"""


def test_a_signal_in_the_middle_of_the_wait_ends_the_triad() -> None:
    """The handler must not need a lock that the interrupted code holds."""
    with PythonProcess(SIGNAL_WHILE_WAITING) as child:
        child.wait_for_line("Control")
        assert child.wait_for_exit() == 0

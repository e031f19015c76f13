"""Signals that stop the ``triad`` command."""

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

def wait_with_signal(stop_event, wait=signals.wait_for_stop):
    sys.setprofile(interrupt)
    wait(stop_event)

signals.wait_for_stop = wait_with_signal
sys.exit(main(["triad"]))
"""


@pytest.mark.long(each_python=True)
def test_sigterm_inside_wait_for_stop_does_not_deadlock() -> None:
    """The child runs ``palclient triad``, and sends itself SIGTERM from within ``wait_for_stop``.

    The signal handler must not need a lock that the interrupted code holds.
    """
    with PythonProcess(SIGNAL_WHILE_WAITING) as child:
        # The command prints its control URL once the triad has started.
        child.wait_for_line("Control")
        assert child.wait_for_exit() == 0

"""The signals that end a node, or a command that runs a triad."""

from __future__ import annotations

import signal
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from queue import Empty, SimpleQueue


@contextmanager
def on_termination(stop: Callable[[], object]) -> Iterator[None]:
    """Call ``stop`` on SIGTERM and SIGINT, and restore the previous handlers after the block.

    Does nothing outside the main thread: the surrounding program then handles its own signals.
    """
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    numbers = (signal.SIGTERM, signal.SIGINT)
    before = [signal.signal(number, lambda *_: stop()) for number in numbers]
    # The parent may have blocked them.
    if sys.platform != "win32":
        signal.pthread_sigmask(signal.SIG_UNBLOCK, numbers)
    try:
        yield
    finally:
        for number, handler in zip(numbers, before, strict=True):
            signal.signal(number, handler)


def wait_for_stop(ended: SimpleQueue[None]) -> None:
    """Wait for an entry. A signal handler that sets an ``Event`` instead can deadlock."""
    # On Windows a wait without a limit keeps the process from handling signals.
    while True:
        with suppress(Empty):
            return ended.get(timeout=0.5)

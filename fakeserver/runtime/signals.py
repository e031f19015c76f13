"""Termination signal handling for nodes, and for commands that run a triad."""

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

    Does nothing outside the main thread, where the host application handles signals.
    """
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    signums = (signal.SIGTERM, signal.SIGINT)
    previous_handlers = [signal.signal(signum, lambda *_: stop()) for signum in signums]
    # The parent may have blocked them.
    if sys.platform != "win32":
        signal.pthread_sigmask(signal.SIG_UNBLOCK, signums)
    try:
        yield
    finally:
        for signum, handler in zip(signums, previous_handlers, strict=True):
            signal.signal(signum, handler)


def wait_for_stop(stop_queue: SimpleQueue[None]) -> None:
    """Block until ``stop_queue`` has an item. An ``Event`` could deadlock in a signal handler."""
    # On Windows, waiting without a timeout would block signal handling.
    while True:
        with suppress(Empty):
            return stop_queue.get(timeout=0.5)

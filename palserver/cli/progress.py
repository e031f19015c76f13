"""Show on a terminal that a slow command is still working."""

from __future__ import annotations

import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress

DELAY_S = 2.0
UPDATE_INTERVAL_S = 1.0


@contextmanager
def show_progress(activity: str) -> Iterator[None]:
    """Show the elapsed time on standard error, and erase it afterward. The block must not print."""
    if not (sys.stderr and sys.stderr.isatty()):
        yield
        return
    finished = threading.Event()
    thread = threading.Thread(target=_update_line, args=(activity, finished), daemon=True)
    thread.start()
    try:
        yield
    finally:
        finished.set()
        thread.join(UPDATE_INTERVAL_S)


def _update_line(activity: str, finished: threading.Event) -> None:
    started_at = time.monotonic()
    line = ""
    with suppress(OSError):  # The terminal was closed.
        while not finished.wait(UPDATE_INTERVAL_S if line else DELAY_S):
            line = f"{activity}... {time.monotonic() - started_at:.0f} s"
            print(f"\r{line}", end="", file=sys.stderr, flush=True)
        if line:
            print(f"\r{' ' * len(line)}\r", end="", file=sys.stderr, flush=True)

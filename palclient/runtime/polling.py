"""Wait for what sends no notice: another process, the date, or a function of the publisher."""

from __future__ import annotations

import time
from collections.abc import Callable

from palclient.platforms.clock import monotonic
from palclient.platforms.locks import start_thread

_STEP_S = 0.02


def wait_until(has_happened: Callable[[], bool], limit_s: float) -> bool:
    """Block until ``has_happened`` returns True, or for ``limit_s``; return its last answer."""
    deadline = monotonic() + limit_s
    while not (answer := has_happened()) and monotonic() < deadline:
        time.sleep(_STEP_S)
    return answer


def repeat(step: Callable[[], bool], pause_s: float, name: str) -> None:
    """Call ``step`` on a daemon thread, with pauses, until it returns False. Does not block."""

    def work() -> None:
        while step():
            time.sleep(pause_s)

    start_thread(work, name)

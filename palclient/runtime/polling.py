"""Wait for what sends no notice: another process, the date, or a function of the publisher."""

from __future__ import annotations

import time
from collections.abc import Callable

from palclient.platforms.clock import monotonic
from palclient.platforms.locks import start_thread

_FIRST_STEP_S, _STEP_S = 0.0005, 0.02


def wait_until(has_happened: Callable[[], bool], limit_s: float) -> bool:
    """Block until ``has_happened`` returns True, or for ``limit_s``; return its last answer."""
    deadline, step_s = monotonic() + limit_s, _FIRST_STEP_S
    while not (answer := has_happened()) and monotonic() < deadline:
        time.sleep(step_s)
        step_s = min(_STEP_S, step_s * 1.5)
    return answer


def repeat(step: Callable[[], bool], pause_s: float, name: str) -> None:
    """Call ``step`` on a daemon thread, with pauses, until it returns False. Does not block."""

    def work() -> None:
        while step():
            time.sleep(pause_s)

    start_thread(work, name)

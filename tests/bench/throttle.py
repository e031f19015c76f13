"""``python -m tests.bench.throttle PID SHARE``: let a process run for that share of the time.

It ends with that process.
"""

import os
import signal
import sys
import time
from contextlib import suppress

PERIOD_S = 0.04


def throttle(pid, share):
    """Stop and continue the process in turn. A late wake-up is made up for by a longer stop."""
    with suppress(ProcessLookupError):
        while True:
            began = time.perf_counter()
            os.kill(pid, signal.SIGCONT)
            time.sleep(PERIOD_S * share)
            os.kill(pid, signal.SIGSTOP)
            time.sleep((time.perf_counter() - began) * (1 / share - 1))


if __name__ == "__main__":
    throttle(int(sys.argv[1]), float(sys.argv[2]))

"""``python -m benchmarks.throttle PID SHARE``: limit a process to a share of a core. Linux only.

It works like a container's CPU limit, but needs no privileges. It exits when the process does.
"""

import os
import signal
import sys
import time
from contextlib import suppress

PERIOD_S = 0.1
"""An idle process accumulates CPU credit for at most this long."""

MIN_SLEEP_S = 0.005


def process_cpu_s(pid):
    """Return the CPU time of another process. Raises OSError if it has exited."""
    return time.clock_gettime((~pid << 3) | 2)  # the id that clock_getcpuclockid(3) returns


def throttle(pid, share):
    """Suspend the process whenever it has used more than ``share`` of a core, until it exits."""
    # A token bucket of CPU seconds: the process may run only while its credit is positive.
    credit_s = 0.0
    with suppress(OSError):  # Raised once the process has exited.
        while True:
            started_at = time.monotonic()
            cpu_before_s = process_cpu_s(pid)
            os.kill(pid, signal.SIGCONT if credit_s > 0 else signal.SIGSTOP)
            time.sleep(max(credit_s, MIN_SLEEP_S) if credit_s > 0 else PERIOD_S / 2)

            # Earn credit for elapsed time, and spend it on CPU time. The cap limits bursts.
            used_s = process_cpu_s(pid) - cpu_before_s
            credit_s = min(
                credit_s + share * (time.monotonic() - started_at) - used_s, share * PERIOD_S
            )


if __name__ == "__main__":
    throttle(int(sys.argv[1]), float(sys.argv[2]))

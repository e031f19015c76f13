"""Notice when the machine keeps a process waiting for a core or the disk (Linux only).

Such a *stall* freezes a node or a client as a fault would. An episode is sized for one fault, so
with a stall on top a correct client may be late or lose its seat.
"""

import threading
import time
from contextlib import suppress
from pathlib import Path

MIN_STALL_S = 0.05
"""A few such stalls use up the margin that a two-second lease has after two lost renewals."""
SAMPLE_INTERVAL_S = 0.1


def read_thread_waits(pid):
    """Yield (thread ID, total seconds spent waiting for a CPU, is blocked on disk) per thread."""
    with suppress(OSError):  # the process or a thread has exited
        for thread in Path(f"/proc/{pid}/task").iterdir():
            state = (thread / "stat").read_bytes().rpartition(b")")[2].split()[0]
            queued_ns = int((thread / "schedstat").read_bytes().split()[1])
            yield thread.name, queued_ns / 1e9, state == b"D"


class StallMonitor:
    """Watches the processes of ``list_pids`` during a ``with`` block.

    A thread that sleeps, waits for a lock, computes or is stopped by a signal is not stalled.
    """

    def __init__(self, list_pids, read_waits=read_thread_waits):
        self.longest_s = 0.0
        self._list_pids = list_pids
        self._read_waits = read_waits
        self._queued_s = {}
        self._disk_wait_since = {}
        self._stopped = threading.Event()
        self._thread = threading.Thread(
            target=self._sample_until_stopped, name="stalls", daemon=True
        )

    def __enter__(self):
        self._thread.start()
        return self

    def __exit__(self, *_):
        self._stopped.set()
        self._thread.join()

    def _sample_until_stopped(self):
        self.sample(time.monotonic())
        while not self._stopped.wait(SAMPLE_INTERVAL_S):
            self.sample(time.monotonic())

    def sample(self, now):
        """Update ``longest_s``, the longest time that a thread waited for a CPU or the disk."""
        for pid in self._list_pids():
            for thread, queued_s, in_disk_wait in self._read_waits(pid):
                waited_s = queued_s - self._queued_s.get(thread, queued_s)
                self._queued_s[thread] = queued_s
                if in_disk_wait:
                    waited_s = max(waited_s, now - self._disk_wait_since.setdefault(thread, now))
                else:
                    self._disk_wait_since.pop(thread, None)
                self.longest_s = max(self.longest_s, waited_s)

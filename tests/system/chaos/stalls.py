"""Notice when the machine keeps a process waiting for a core or the disk (Linux only).

Such a *stall* freezes a node or a client as a fault would. An episode is sized for one fault, so
with a stall on top a correct client may be late or lose its seat.
"""

import threading
import time
from contextlib import suppress
from pathlib import Path

MIN_STALL_S = 0.05
"""A few such waits use up what a lease of two seconds has to spare after two lost renewals."""
SAMPLE_S = 0.1


def read_thread_waits(pid):
    """Yield each thread's id, its total wait for a core, and whether it waits for the disk now."""
    with suppress(OSError):  # the process or a thread has ended
        for thread in Path(f"/proc/{pid}/task").iterdir():
            state = (thread / "stat").read_bytes().rpartition(b")")[2].split()[0]
            queued_ns = int((thread / "schedstat").read_bytes().split()[1])
            yield thread.name, queued_ns / 1e9, state == b"D"


class StallMonitor:
    """Watches the processes of ``list_pids`` during a ``with`` block.

    A thread that sleeps, waits for a lock, computes or is stopped by a signal is not stalled.
    """

    def __init__(self, list_pids, read=read_thread_waits):
        self.longest_s = 0.0
        self._list_pids, self._read = list_pids, read
        self._queued_s, self._at_disk_since = {}, {}
        self._is_over = threading.Event()
        self._thread = threading.Thread(target=self._watch, name="stalls", daemon=True)

    def __enter__(self):
        self._thread.start()
        return self

    def __exit__(self, *_):
        self._is_over.set()
        self._thread.join()

    def _watch(self):
        self.sample(time.monotonic())
        while not self._is_over.wait(SAMPLE_S):
            self.sample(time.monotonic())

    def sample(self, now):
        """Compare each thread with its last sample."""
        for pid in self._list_pids():
            for thread, queued_s, is_at_disk in self._read(pid):
                waited_s = queued_s - self._queued_s.get(thread, queued_s)
                self._queued_s[thread] = queued_s
                if is_at_disk:
                    waited_s = max(waited_s, now - self._at_disk_since.setdefault(thread, now))
                else:
                    self._at_disk_since.pop(thread, None)
                self.longest_s = max(self.longest_s, waited_s)

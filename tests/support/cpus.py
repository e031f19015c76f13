"""Count the CPUs that this process may use, which can be far fewer than the host has."""

import math
import os
from contextlib import suppress
from pathlib import Path

MAX_WORKERS = 12
"""Each worker collects the whole suite and starts servers, so more only add load."""


def count_cpus(root=Path("/")):
    """Return the size of the affinity mask, or the container's CPU quota if that is lower."""
    allowed = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count()
    return min([allowed or 1, *_read_quotas(root)])


def count_workers(extra, root=Path("/")):
    """Return one worker per CPU plus ``extra`` for tests that mostly wait, up to the maximum."""
    return min(count_cpus(root) + extra, MAX_WORKERS)


def _read_quotas(root):
    """Yield the quota of this process's cgroup and of each ancestor, for cgroup v2 and v1."""
    groups = {Path()}
    with suppress(OSError):
        for line in (root / "proc/self/cgroup").read_text().splitlines():
            group = Path(line.split(":", 2)[2].lstrip("/"))
            groups |= {group, *group.parents}
    for group in groups:
        v2 = root / "sys/fs/cgroup" / group
        v1 = root / "sys/fs/cgroup/cpu" / group
        for files in ([v2 / "cpu.max"], [v1 / "cpu.cfs_quota_us", v1 / "cpu.cfs_period_us"]):
            with suppress(OSError, ValueError):  # no limit is "max" in v2, and -1 in v1
                quota, period = map(int, " ".join(map(Path.read_text, files)).split())
                if quota > 0:
                    yield math.ceil(quota / period)

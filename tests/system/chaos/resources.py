"""Measure the resources of a process, as the kernel counts them (Linux only)."""

from __future__ import annotations

import statistics
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import astuple, dataclass, field
from pathlib import Path

# A process leaks if its median usage in the second half of a run exceeds its peak in the first half
# by more than these arbitrary margins. Leaking once per request would add hundreds.
MAX_DESCRIPTOR_GROWTH = 24
MAX_THREAD_GROWTH = 4
MAX_MEMORY_GROWTH_KIB = 24 * 1024
# How long a client's idle worker threads may take to exit on a busy machine.
THREAD_EXIT_TIMEOUT_S = 30.0


@dataclass(frozen=True, slots=True)
class ResourceUsage:
    """Open descriptors, threads, and resident memory."""

    descriptors: int
    threads: int
    memory_kib: int


def read_resource_usage(pid: int) -> ResourceUsage | None:
    """Return a process's current usage, or None if it has exited or /proc is unavailable."""
    proc_dir = Path("/proc") / str(pid)
    try:
        status = dict(
            line.split(":", 1)
            for line in (proc_dir / "status").read_text(encoding="utf-8").splitlines()
        )
        descriptors = sum(1 for _ in (proc_dir / "fd").iterdir())
        return ResourceUsage(descriptors, int(status["Threads"]), int(status["VmRSS"].split()[0]))
    except (OSError, KeyError):
        return None


@dataclass(slots=True)
class ResourceMonitor:
    """Detects leaks from a series of usage samples, which are keyed by process name and pid."""

    samples: dict[tuple[str, int], list[ResourceUsage]] = field(default_factory=dict)
    _idle_thread_limits: dict[tuple[str, int], int] = field(default_factory=dict)

    def limit_idle_threads(self, name: str, pid: int, *, extra_threads: int) -> None:
        """Report a leak if the idle process later has over ``extra_threads`` more threads than now.

        Its sampled thread counts are then ignored. They include pooled worker threads, whose number
        only reflects how many requests recently ran in parallel.
        """
        usage = read_resource_usage(pid)
        if usage is not None:
            self._idle_thread_limits[name, pid] = usage.threads + extra_threads

    def sample(self, pids: Mapping[str, int | None]) -> None:
        """Record the resource usage of each running process. The clients must be idle."""
        for name, pid in pids.items():
            usage = None if pid is None else read_resource_usage(pid)
            if pid is not None and usage is not None:
                self.samples.setdefault((name, pid), []).append(usage)

    def find_leaks(self, timeout_s: float = THREAD_EXIT_TIMEOUT_S) -> Iterator[str]:
        """Yield a message for each process that leaks descriptors, threads or memory.

        Waits up to ``timeout_s`` for idle worker threads to exit.
        """
        deadline = time.monotonic() + timeout_s
        for (name, pid), limit in self._idle_thread_limits.items():
            while (usage := read_resource_usage(pid)) and usage.threads > limit:
                if time.monotonic() >= deadline:
                    yield f"{name} (process {pid}): {usage.threads} threads at rest, not {limit}"
                    break
                time.sleep(0.1)
        for (name, pid), samples in self.samples.items():
            before, after = _early_peak_and_late_median(samples)
            growth = _growth(before, after)
            if (
                growth.descriptors > MAX_DESCRIPTOR_GROWTH
                or (
                    growth.threads > MAX_THREAD_GROWTH
                    and (name, pid) not in self._idle_thread_limits
                )
                or growth.memory_kib > MAX_MEMORY_GROWTH_KIB
            ):
                yield f"{name} (process {pid}): at most {before}, then usually {after}"

    def max_growth(self) -> ResourceUsage:
        """Return the largest growth of each resource."""
        growths = [
            _growth(*_early_peak_and_late_median(samples)) for samples in self.samples.values()
        ]
        return _aggregate(max, [ResourceUsage(0, 0, 0), *growths])


def _early_peak_and_late_median(
    samples: Sequence[ResourceUsage],
) -> tuple[ResourceUsage, ResourceUsage]:
    """Return the maximum of the first half of the samples and the median of the second.

    Comparing these ignores the fluctuating number of open connections, which depends on the last
    fault, but still reveals steady growth.
    """
    first_half = samples[: (len(samples) + 1) // 2]
    second_half = samples[len(samples) // 2 :]
    return _aggregate(max, first_half), _aggregate(statistics.median, second_half)


def _growth(before: ResourceUsage, after: ResourceUsage) -> ResourceUsage:
    return ResourceUsage(
        after.descriptors - before.descriptors,
        after.threads - before.threads,
        after.memory_kib - before.memory_kib,
    )


def _aggregate(
    statistic: Callable[[Sequence[int]], float], samples: Sequence[ResourceUsage]
) -> ResourceUsage:
    """Apply a statistic, such as ``max``, to each resource separately."""
    return ResourceUsage(
        *(int(statistic(values)) for values in zip(*map(astuple, samples), strict=True))
    )

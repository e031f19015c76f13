"""Measure the resources of a process, as the kernel counts them (Linux only)."""

from __future__ import annotations

import statistics
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import astuple, dataclass, field
from pathlib import Path

MAX_DESCRIPTOR_GROWTH, THREADS_MORE, MEMORY_MORE_KIB = 24, 4, 24 * 1024
"""Growth that counts as a leak (our choice).

It is what a process typically uses in the second half of a run, beyond its maximum in the first. A
leak of one per request amounts to hundreds.
"""
# How long the idle workers of a client may take to end, on a busy machine.
DRAIN_S = 30.0


@dataclass(frozen=True, slots=True)
class ResourceUsage:
    """Open descriptors, threads, and resident memory."""

    descriptors: int
    threads: int
    memory_kib: int


def read_resource_usage(pid: int) -> ResourceUsage | None:
    """Return the current use; None if the process has ended or the system does not report it."""
    home = Path("/proc") / str(pid)
    try:
        status = dict(
            line.split(":", 1)
            for line in (home / "status").read_text(encoding="utf-8").splitlines()
        )
        descriptors = sum(1 for _ in (home / "fd").iterdir())
        return ResourceUsage(descriptors, int(status["Threads"]), int(status["VmRSS"].split()[0]))
    except (OSError, KeyError):
        return None


@dataclass(slots=True)
class ResourceMonitor:
    """The readings of each process in order, by name and pid."""

    samples: dict[tuple[str, int], list[ResourceUsage]] = field(default_factory=dict)
    _threads_at_rest: dict[tuple[str, int], int] = field(default_factory=dict)

    def limit_idle_threads(self, name: str, pid: int, *, extra_threads: int) -> None:
        """Require that a process at rest comes back to its present threads, and so many more.

        This replaces the comparison of its readings: they count idle workers, whose number tells
        only how many nodes were asked at once in the last seconds.
        """
        now = read_resource_usage(pid)
        if now is not None:
            self._threads_at_rest[name, pid] = now.threads + extra_threads

    def sample(self, pids: Mapping[str, int | None]) -> None:
        """Read all processes; the clients must be idle."""
        for name, pid in pids.items():
            now = None if pid is None else read_resource_usage(pid)
            if pid is not None and now is not None:
                self.samples.setdefault((name, pid), []).append(now)

    def find_leaks(self, timeout_s: float = DRAIN_S) -> Iterator[str]:
        """Return the processes that use more than they should. Waits for idle workers to end."""
        until = time.monotonic() + timeout_s
        for (name, pid), most in self._threads_at_rest.items():
            while (now := read_resource_usage(pid)) and now.threads > most:
                if time.monotonic() >= until:
                    yield f"{name} (process {pid}): {now.threads} threads at rest, not {most}"
                    break
                time.sleep(0.1)
        for (name, pid), taken in self.samples.items():
            before, after = _halves(taken)
            more = _more(before, after)
            if (
                more.descriptors > MAX_DESCRIPTOR_GROWTH
                or (more.threads > THREADS_MORE and (name, pid) not in self._threads_at_rest)
                or more.memory_kib > MEMORY_MORE_KIB
            ):
                yield f"{name} (process {pid}): at most {before}, then usually {after}"

    def max_growth(self) -> ResourceUsage:
        """Return the largest growth of each resource."""
        grown = [_more(*_halves(taken)) for taken in self.samples.values()]
        return _each(max, [ResourceUsage(0, 0, 0), *grown])


def _halves(taken: Sequence[ResourceUsage]) -> tuple[ResourceUsage, ResourceUsage]:
    """Return the maximum of the first half of the readings and the median of the second.

    The number of open connections depends on the last fault. A leak exceeds every limit sooner or
    later and stays above it.
    """
    return _each(max, taken[: (len(taken) + 1) // 2]), _each(
        statistics.median, taken[len(taken) // 2 :]
    )


def _more(before: ResourceUsage, after: ResourceUsage) -> ResourceUsage:
    return ResourceUsage(
        after.descriptors - before.descriptors,
        after.threads - before.threads,
        after.memory_kib - before.memory_kib,
    )


def _each(of: Callable[[Sequence[int]], float], taken: Sequence[ResourceUsage]) -> ResourceUsage:
    return ResourceUsage(*(int(of(values)) for values in zip(*map(astuple, taken), strict=True)))

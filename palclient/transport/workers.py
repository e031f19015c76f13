"""Bounded pools of daemon threads that send blocking requests and exit when idle."""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable, Hashable
from contextvars import copy_context
from functools import partial

from palclient.platforms.clock import monotonic
from palclient.platforms.locks import get_socket_owner, new_native_lock, start_worker
from palclient.transport import is_urgent
from palclient.transport.background_request import BackgroundHttpRequest, ExchangeResult
from palclient.transport.wakeup import ThreadWaker

# The maximum number of threads per server, for ordinary requests and for isolated ones.
THREADS_PER_NODE = 32
ISOLATED_THREADS_PER_NODE = 8
# A thread exits after being idle for this long.
IDLE_S = 3.0

Job = tuple[BackgroundHttpRequest, Callable[[], ExchangeResult]]


class RequestExecutor:
    """A queue of requests, and the threads that run them in order.

    The worker threads do the bookkeeping, so KeyboardInterrupt in ``submit`` cannot corrupt it.
    """

    def __init__(self, max_threads: int, idle_timeout_s: float) -> None:
        self._max_threads = max_threads
        self._lock = new_native_lock()
        self._jobs: deque[Job] = deque()
        # Threads are identified by their wakers. Idle ones are reused last in, first out, so that
        # surplus threads time out.
        self._threads: set[ThreadWaker] = set()
        self._idle: list[ThreadWaker] = []
        self._idle_timeout_s = idle_timeout_s

    def submit(self, job: Job) -> None:
        """Queue a request, and wake an idle thread or start a new one to run it.

        Raises RuntimeError if no thread can be started and none will become free.
        """
        with self._lock:
            # Drop cancelled jobs, so that they do not pile up while all threads are blocked.
            while self._jobs and self._jobs[0][0].is_cancelled:
                self._jobs.popleft()
            self._jobs.append(job)
            if self._idle:
                self._idle[-1].notify()  # Wake the most recently used thread.
                self._idle.pop()
            elif len(self._threads) < self._max_threads:
                self._add_thread()

    def close(self) -> None:
        """Make each thread exit as soon as it is idle."""
        with self._lock:
            self._idle_timeout_s = 0.0
            for wakeup in self._idle:
                wakeup.notify()

    def after_fork(self) -> None:
        """Drop the parent's requests in a forked child, so that its greenlets do not send them."""
        self._jobs.clear()

    def _add_thread(self) -> None:
        """Start a worker thread. A failure is ignored if an existing worker can run the new job."""
        wakeup = ThreadWaker()
        try:
            start_worker(partial(self._serve, wakeup), "palclient-call")
        except RuntimeError:
            if not self._threads:
                # No worker exists, so the queued jobs would never run.
                self._jobs.clear()
                raise
            if not threading.main_thread().is_alive():
                # The interpreter is exiting, and the busy workers may never finish. Withdraw the
                # new job instead of leaving it in the queue.
                self._jobs.pop()
                raise
        else:
            self._threads.add(wakeup)

    def _serve(self, wakeup: ThreadWaker) -> None:
        while self._run_jobs(self._wait_for_job(wakeup), wakeup):
            pass

    def _run_jobs(self, job: Job | None, wakeup: ThreadWaker) -> bool:
        """Run ``job`` and then any queued jobs. Return False if ``job`` is None."""
        had_job = job is not None
        while job is not None:
            exchange, fetch = job
            result = fetch()
            # Take the next job or become idle before waking the caller. Otherwise its next request
            # would start an unnecessary thread.
            job = self._take_job(wakeup)
            exchange.finish(result)
        return had_job

    # ``clock`` is bound as a default, because some frozen applications clear module globals while
    # idle threads are still running.
    def _wait_for_job(
        self, wakeup: ThreadWaker, clock: Callable[[], float] = monotonic
    ) -> Job | None:
        """Wait for the next job. On idle timeout, unregister this thread and return None."""
        idle_since = clock()
        while True:
            with self._lock:
                job = self._take_job(wakeup)
                if job is not None:
                    return job
                remaining_s = idle_since + self._idle_timeout_s - clock()
                if remaining_s <= 0:
                    self._idle.remove(wakeup)
                    self._threads.discard(wakeup)
                    return None
            wakeup.wait(remaining_s)

    def _take_job(self, wakeup: ThreadWaker) -> Job | None:
        """Pop the next job that is not cancelled, or mark this thread as idle and return None."""
        with self._lock:
            if wakeup in self._idle:
                self._idle.remove(wakeup)
            while self._jobs:
                job = self._jobs.popleft()
                exchange, _ = job
                if not exchange.is_cancelled:
                    return job
            self._idle.append(wakeup)
            return None


class WorkerPool:
    """The worker threads of one transport.

    Each server has its own threads, so an unresponsive one cannot block requests to the others.
    Renewals and isolated requests, such as long polls, also have separate threads.
    """

    def __init__(self) -> None:
        self._executors: dict[Hashable, RequestExecutor] = {}
        self._is_closed = False

    def submit(self, exchange: BackgroundHttpRequest, fetch: Callable[[], ExchangeResult]) -> None:
        """Run ``fetch`` on a worker, in the caller's context, and pass its result to ``exchange``.

        Raises RuntimeError if no thread is available.
        """
        is_isolated = exchange.pending.is_isolated
        socket_owner = get_socket_owner()  # The thread ID under gevent, otherwise 0.
        # Each server and kind of request gets its own executor, so they cannot block each other.
        server = (exchange.key, exchange.pending.ip_address)
        key = (server, is_isolated, is_urgent.get(), socket_owner)
        executor = self._executors.get(key)
        if executor is None:
            max_threads = ISOLATED_THREADS_PER_NODE if is_isolated else THREADS_PER_NODE
            # Greenlets are cheap, and an idle one would outlive its thread.
            idle_timeout_s = 0.0 if socket_owner else IDLE_S
            executor = self._executors.setdefault(key, RequestExecutor(max_threads, idle_timeout_s))
        executor.submit((exchange, partial(copy_context().run, fetch)))
        if self._is_closed:
            executor.close()

    def close(self) -> None:
        """Stop keeping idle threads."""
        self._is_closed = True
        self.stop_idle_threads()

    def stop_idle_threads(self) -> None:
        """Make each thread exit as soon as it is idle. Later requests start new threads."""
        executors, self._executors = self._executors, {}
        for executor in tuple(executors.values()):
            executor.close()

    def after_fork(self) -> None:
        """Discard the parent's executors in a forked child."""
        executors, self._executors = self._executors, {}
        for executor in executors.values():
            executor.after_fork()

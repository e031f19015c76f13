"""A thread serves several jobs, but never delays a job, a forked child or the exit."""

import os
import threading
from queue import SimpleQueue

import pytest

from palclient.runtime import reusable_thread
from palclient.runtime.reusable_thread import Job, submit_job
from tests.support.processes.children import WAIT_TIMEOUT_S, PythonProcess


@pytest.fixture(autouse=True)
def _no_idle_threads(monkeypatch):
    monkeypatch.setattr(reusable_thread, "_idle_threads", [])


def run_job():
    """Submit an empty job, and return the thread that ran it."""
    threads = SimpleQueue()
    submit_job(Job(lambda: None, lambda: threads.put(threading.current_thread())), "test")
    return threads.get(timeout=WAIT_TIMEOUT_S)


def test_thread_is_reused_unless_busy():
    first_thread = run_job()
    release = threading.Event()
    assert run_job() is first_thread
    submit_job(Job(lambda: release.wait(2 * WAIT_TIMEOUT_S), lambda: None), "test")
    try:
        assert run_job() is not first_thread
    finally:
        release.set()


def test_idle_thread_exits(monkeypatch):
    monkeypatch.setattr(reusable_thread, "IDLE_S", 0.01)
    thread = run_job()
    thread.join(WAIT_TIMEOUT_S)
    assert not thread.is_alive()
    assert run_job() is not thread


def test_no_job_is_lost_while_idle_thread_exits(monkeypatch):
    """With no idle time, each job races with a thread's exit. ``run_job`` raises if it is lost."""
    monkeypatch.setattr(reusable_thread, "IDLE_S", 0)
    assert all(run_job().daemon for _ in range(200))


@pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")
def test_forked_child_runs_job_and_exits_despite_idle_thread():
    """The parent's idle worker thread does not exist in a forked child, which must not use it.

    The program prints the child's exit status, which is 0 if its job ran.
    """
    program = """
import os, threading
from palclient.runtime import reusable_thread
reusable_thread.IDLE_S = 3600
def run_job():
    finished = threading.Event()
    reusable_thread.submit_job(reusable_thread.Job(lambda: None, finished.set), "test")
    return finished.wait(10)
run_job()
if os.fork():
    print("status", os.wait()[1])
else:
    raise SystemExit(not run_job())
"""
    with PythonProcess(program) as child:
        assert child.wait_for_line("status").split() == ["status", "0"]
        assert child.process.wait(WAIT_TIMEOUT_S) == 0

"""Seats in the worker processes of gunicorn and Celery, which are forked."""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from fakeserver import FakeTriad
from tests.support.processes.children import PythonProcess, wait_until
from tests.system.clusters.recipes import (
    THREE_SEAT_TRIAD,
    assert_released_as_documented,
    assert_seats_checked_in,
    assert_seats_expire,
    holder_pids,
    seats_in_use,
    start_module,
    write_recipe,
)

pytestmark = [pytest.mark.real, THREE_SEAT_TRIAD]

APPLICATION = """
import palclient

def application(environ, start_response):
    start_response("200 OK", [])
    return [b""]
"""


@contextmanager
def run_gunicorn(triad: FakeTriad, directory: Path, wait_s: float = 45) -> Iterator[PythonProcess]:
    """Start gunicorn with the documented configuration, and wait until both workers have seats."""
    configuration = write_recipe("gunicorn.conf.py", directory)
    configuration.write_text(configuration.read_text().replace("wait=45", f"wait={wait_s}"))
    (directory / "web.py").write_text(APPLICATION)
    options = ["--bind", "127.0.0.1:0", "--preload", "--config", str(configuration)]
    with start_module(triad, directory, "gunicorn", *options, "web:application") as child:
        wait_until(lambda: seats_in_use(triad) == 2, "both workers have seats")
        assert child.pid not in holder_pids(triad)
        yield child


def test_gunicorn_releases_seats_on_reload_and_shutdown(triad: FakeTriad, tmp_path: Path) -> None:
    """SIGHUP replaces the workers, and SIGTERM stops them."""
    with run_gunicorn(triad, tmp_path) as child:
        old_pids = holder_pids(triad)
        child.process.send_signal(signal.SIGHUP)
        wait_until(lambda: len(holder_pids(triad) - old_pids) == 2, "both workers are new")
        child.process.send_signal(signal.SIGTERM)
        assert child.wait_for_exit() == 0, child.stderr
    assert_seats_checked_in(triad)


def test_gunicorn_survives_until_seats_of_killed_workers_expire(
    triad: FakeTriad, tmp_path: Path
) -> None:
    """Only one seat is spare, so one replacement is denied until the old seats expire."""
    with run_gunicorn(triad, tmp_path, wait_s=0) as child:
        old_pids = holder_pids(triad)
        for worker in old_pids:
            os.kill(worker, signal.SIGKILL)
        wait_until(lambda: len(holder_pids(triad) - old_pids) == 2, "both workers are new")
        child.process.send_signal(signal.SIGTERM)
        assert child.wait_for_exit() == 0, child.stderr
        assert_seats_expire(triad)


CALLER_SCRIPT = """
from celery_app import price
print(sum(price.delay(name).get(timeout=40) for name in ["bonds", "swaps", "cash"]), flush=True)
"""
CELERY_CONFIG = """
directory = {directory!r}
broker_url = "filesystem://"
broker_transport_options = dict(
    data_folder_in=directory, data_folder_out=directory, control_folder=directory + "/control"
)
result_backend = "file://" + directory
"""


@contextmanager
def run_celery(triad: FakeTriad, directory: Path) -> Iterator[PythonProcess]:
    """Start a Celery worker with a file-based broker, and yield it after it has run three tasks."""
    message_dir = directory / "messages"
    message_dir.mkdir()
    (directory / "celeryconfig.py").write_text(CELERY_CONFIG.format(directory=str(message_dir)))
    (directory / "call.py").write_text(CALLER_SCRIPT)
    command = ["-A", "celery_app", "worker", "--concurrency", "1", "--loglevel", "WARNING"]
    environment = {"CELERY_CONFIG_MODULE": "celeryconfig"}
    with start_module(triad, directory, "celery", *command, **environment) as worker:
        with start_module(triad, directory, "call", **environment) as caller:
            # The caller prints the sum of the three tasks' results once all have finished.
            caller.wait_for_line("14")
        yield worker


@pytest.mark.slow
def test_celery_recipe_releases_seat_when_idle(triad: FakeTriad, tmp_path: Path) -> None:
    """A worker process checks its seat in after two seconds without a task."""
    write_recipe("celery_app.py", tmp_path)
    with run_celery(triad, tmp_path) as worker:
        assert_seats_checked_in(triad)
        worker.process.send_signal(signal.SIGTERM)
        assert worker.wait_for_exit() == 0, worker.stderr


@pytest.mark.slow
def test_seat_of_stopped_celery_worker_expires(triad: FakeTriad, tmp_path: Path) -> None:
    """Celery's processes exit through ``os._exit``, which skips the check-in at exit."""
    script = write_recipe("celery_app.py", tmp_path)
    # Change the recipe so that its task keeps the seat in a global variable.
    source = script.read_text().replace(
        "    with palclient.seat", "    global lease\n    with palclient.seat"
    )
    source = source.replace(
        "        return len", '        lease = palclient.seat("RISK_IND80")\n        return len'
    )
    script.write_text(source)
    with run_celery(triad, tmp_path) as worker:
        assert seats_in_use(triad) == 1
        worker.process.send_signal(signal.SIGTERM)
        assert worker.wait_for_exit() == 0, worker.stderr
        assert_released_as_documented(triad, "Celery", "a worker is stopped or replaced")

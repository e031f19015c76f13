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
from tests.system.clusters.recipes import TRIAD, check_ending, holders, in_use, recipe, start

pytestmark = [pytest.mark.real, TRIAD]

APPLICATION = """
import palclient

def application(environ, start_response):
    start_response("200 OK", [])
    return [b""]
"""


@contextmanager
def gunicorn(triad: FakeTriad, folder: Path) -> Iterator[PythonProcess]:
    """Run gunicorn with the configuration of the page, until its two workers have seats."""
    configuration = recipe("gunicorn.conf.py", folder)
    (folder / "web.py").write_text(APPLICATION)
    options = ["--bind", "127.0.0.1:0", "--preload", "--config", str(configuration)]
    with start(triad, folder, "gunicorn", *options, "web:application") as child:
        wait_until(lambda: in_use(triad) == 2, "both workers have seats")
        assert child.pid not in holders(triad)
        yield child


def test_stopped_and_reloaded_workers_of_gunicorn(triad: FakeTriad, tmp_path: Path) -> None:
    """SIGHUP replaces the workers, SIGTERM ends them."""
    with gunicorn(triad, tmp_path) as child:
        before = holders(triad)
        child.process.send_signal(signal.SIGHUP)
        wait_until(lambda: len(holders(triad) - before) == 2, "both workers are new")
        child.process.send_signal(signal.SIGTERM)
        assert child.wait_for_exit() == 0, child.stderr
    check_ending(triad, "gunicorn", "a worker is stopped or reloaded")


def test_a_killed_worker_of_gunicorn(triad: FakeTriad, tmp_path: Path) -> None:
    """gunicorn itself kills a worker that exceeds its timeout."""
    with gunicorn(triad, tmp_path) as child:
        for worker in holders(triad):
            os.kill(worker, signal.SIGKILL)
        child.process.kill()
        check_ending(triad, "gunicorn", "a worker is killed, or exceeds `timeout`")


CALL = """
from celery_app import price
print(sum(price.delay(each).get(timeout=40) for each in ["bonds", "swaps", "cash"]), flush=True)
"""
SETTINGS = """
folder = {folder!r}
broker_url = "filesystem://"
broker_transport_options = dict(
    data_folder_in=folder, data_folder_out=folder, control_folder=folder + "/control"
)
result_backend = "file://" + folder
"""


@contextmanager
def celery(triad: FakeTriad, folder: Path) -> Iterator[PythonProcess]:
    """Run a worker of Celery and three tasks; messages go through files, without a broker."""
    messages = folder / "messages"
    messages.mkdir()
    (folder / "celeryconfig.py").write_text(SETTINGS.format(folder=str(messages)))
    (folder / "call.py").write_text(CALL)
    command = ["-A", "celery_app", "worker", "--concurrency", "1", "--loglevel", "WARNING"]
    environment = {"CELERY_CONFIG_MODULE": "celeryconfig"}
    with start(triad, folder, "celery", *command, **environment) as worker:
        with start(triad, folder, "call", **environment) as caller:
            caller.wait_for_line("14")
        yield worker


@pytest.mark.slow
def test_the_celery_recipe_runs(triad: FakeTriad, tmp_path: Path) -> None:
    """The process returns its seat when it has had no task for 2 s."""
    recipe("celery_app.py", tmp_path)
    with celery(triad, tmp_path) as worker:
        check_ending(triad, "Celery", "a process has no task")
        worker.process.send_signal(signal.SIGTERM)
        assert worker.wait_for_exit() == 0, worker.stderr


@pytest.mark.slow
def test_a_stopped_worker_of_celery(triad: FakeTriad, tmp_path: Path) -> None:
    """Celery ends its processes by ``os._exit``: nothing returns a seat that they hold."""
    program = recipe("celery_app.py", tmp_path)
    kept = program.read_text().replace(
        "    with palclient.seat", "    global lease\n    with palclient.seat"
    )
    kept = kept.replace(
        "        return len", '        lease = palclient.seat("RISK_IND80")\n        return len'
    )
    program.write_text(kept)
    with celery(triad, tmp_path) as worker:
        assert in_use(triad) == 1
        worker.process.send_signal(signal.SIGTERM)
        assert worker.wait_for_exit() == 0, worker.stderr
        check_ending(triad, "Celery", "a worker is stopped, replaced or killed")

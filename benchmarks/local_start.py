"""A start on a local license or a trial, against a start with a signed checkout from a server.

The programs run in PLAIN_PYTHON (see plain.py), with cryptography from this environment.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from importlib.util import find_spec
from pathlib import Path

from benchmarks.pairs import Row, in_turn
from benchmarks.sites import one_server
from palclient import computer_id
from palclient.issuing import Feature, PublisherKey, issue_license
from tests.compat.releases import home
from tests.support.processes import clean_environment

# One program for all three starts, as a publisher ships it. Only the user's files differ.
PROGRAM = """
from palclient import checkout
keys = [{key!r}]
with checkout("X", publisher_keys=keys, license_file="my.lic", trial_file="trial.lic") as lease:
    assert (lease.is_local, lease.is_trial) == {expected}
"""
SOURCES = {"local license": (True, False), "trial": (True, True), "server": (False, False)}


def starts(rounds: int) -> list[Row]:
    """Measure import, checkout, return and exit."""
    with users() as folders:
        measure = {source: partial(_start_s, folder) for source, folder in folders.items()}
        for warm_up in measure.values():
            warm_up()  # writes the bytecode, and begins the trial
        return [
            in_turn(
                rounds,
                measure[source],
                measure["server"],
                what=f"start on a {source} : signed checkout from a server",
                goal="0.65",
            )
            for source in ("local license", "trial")
        ]


@contextmanager
def users() -> Iterator[dict[str, Path]]:
    """Run a server; yield for each source the home of a user who has it, with ``start.py``."""
    with one_server() as running, tempfile.TemporaryDirectory() as name:
        key = PublisherKey(running.site.publisher)
        folders = {source: Path(name, source) for source in SOURCES}
        trial = issue_license(key, vendor="acme", features=[Feature("X", trial_days=30)])
        for source, folder in folders.items():
            folder.mkdir()
            _lend_cryptography(folder)
            program = PROGRAM.format(key=key.public, expected=SOURCES[source])
            (folder / "start.py").write_text(program)
            (folder / "trial.lic").write_text(trial)
        bought = issue_license(key, vendor="acme", features=[Feature("X")], hostid=computer_id())
        (folders["local license"] / "my.lic").write_text(bought)
        settings = f"[License]\nSERVERNAME={running.servername}\n"
        (folders["server"] / "palclient.ini").write_text(settings)
        yield folders


def _lend_cryptography(folder: Path) -> None:
    """Put it beside the program. In this environment, httpx would load optional packages too."""
    for name in ("cryptography", "_cffi_backend"):
        spec = find_spec(name)
        assert spec is not None
        source = Path((spec.submodule_search_locations or [str(spec.origin)])[0])
        (folder / source.name).symlink_to(source)


def _start_s(folder: Path) -> float:
    python = os.environ.get("PLAIN_PYTHON") or sys.executable
    environment = clean_environment(home(folder))
    environment.pop("PYTHONDONTWRITEBYTECODE", None)
    began = time.perf_counter()
    subprocess.run([python, "start.py"], check=True, cwd=folder, env=environment)
    return time.perf_counter() - began

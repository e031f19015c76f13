"""Run the recipes in docs/howto/clusters.md, and check its table of when seats are released."""

from __future__ import annotations

import os
import re
import signal
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from fakeserver import FakeTriad
from tests.support.processes.children import FAST_HEARTBEAT_S, PythonProcess, wait_until
from tools.markdown import ROOT, blocks

GUIDE_PATH = ROOT / "docs" / "howto" / "clusters.md"
FEATURE = "RISK_IND80"
# An abandoned seat expires only after 600 s, unless its holder requested a shorter TTL.
THREE_SEAT_TRIAD = pytest.mark.triad(features={FEATURE: 3}, ttl_s=600, heartbeat_s=FAST_HEARTBEAT_S)


def write_recipe(name: str, directory: Path) -> Path:
    """Extract the named example script from the cluster guide, shortening its TTL to one second."""
    (source,) = (
        block.text for block in blocks(GUIDE_PATH) if block.text.startswith(f'"""{name}"""')
    )
    path = directory / name
    path.write_text(source.replace("ttl=30", "ttl=1"), encoding="utf-8")
    return path


def start_module(
    triad: FakeTriad,
    directory: Path,
    module: str,
    *arguments: str,
    command_prefix: Sequence[str] = (),
    **extra_env: str,
) -> PythonProcess:
    """Return a ``python -m module`` process that uses the triad and imports from ``directory``.

    An optional wrapper command, such as ``setsid``, goes before ``python``.
    """
    environment = {
        "PALCLIENT_SERVERNAME": triad.servername,
        "PYTHONPATH": os.pathsep.join([str(directory), str(ROOT)]),
        **extra_env,
    }
    return PythonProcess(
        module, *arguments, module=True, environment=environment, command_prefix=command_prefix
    )


def hold_until_removed(budget: Any, pid_file: str) -> None:
    """Take a seat from the budget, write this process's pid to a file, and wait for its removal."""
    with budget.seat():
        Path(pid_file).write_text(f"{os.getpid()}\n")
        while Path(pid_file).exists():
            time.sleep(0.02)


@contextmanager
def suspend_task(pid_file: Path) -> Iterator[None]:
    """Suspend the task that runs ``hold_until_removed``; afterwards resume it and let it finish."""
    wait_until(
        lambda: pid_file.exists() and pid_file.read_text().endswith("\n"), "the task has a seat"
    )
    pid = int(pid_file.read_text())
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        pid_file.unlink()
        os.kill(pid, signal.SIGCONT)


def seats_in_use(triad: FakeTriad) -> int:
    """Return the number of seats in use, as the master counts them."""
    return int(triad.usage()["features"][0]["in_use"])


def holder_pids(triad: FakeTriad) -> set[int]:
    """Return the ids of the processes that hold seats."""
    return {lease["holder"]["pid"] for lease in triad.usage()["features"][0]["holders"]}


def assert_seats_checked_in(triad: FakeTriad) -> None:
    """Wait until all seats are free, and check that none of them had to expire."""
    wait_until(lambda: seats_in_use(triad) == 0, "all seats are free")
    assert not triad.journal.named("expired")


def assert_seats_expire(triad: FakeTriad) -> None:
    """Wait until all seats are free, and check that a seat expired."""
    wait_until(lambda: seats_in_use(triad) == 0, "all seats are free")
    assert triad.journal.named("expired")


def assert_released_as_documented(triad: FakeTriad, framework: str, event: str) -> None:
    """Check that the seats expire or are checked in, as the cluster guide's table says."""
    if documented_releases()[framework, event].startswith("after the TTL"):
        assert_seats_expire(triad)
    else:
        assert_seats_checked_in(triad)


def documented_releases() -> dict[tuple[str, str], str]:
    """Parse the cluster guide's table into {(framework, event): when the seat is released}."""
    text = GUIDE_PATH.read_text(encoding="utf-8").partition("## When seats are released")[2]
    rows = re.findall(r"^\| (.+?) \| (.+?) \| (.+?) \|$", text, flags=re.MULTILINE)
    return {(framework, event): timing for framework, event, timing in rows[1:]}

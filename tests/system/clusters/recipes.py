"""Run the recipes of docs/howto/clusters.md, and compare its table with what the servers see."""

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

PAGE = ROOT / "docs" / "howto" / "clusters.md"
FEATURE = "RISK_IND80"
# A seat that nobody returns is free after 600 s, unless its holder has asked for a shorter ttl.
TRIAD = pytest.mark.triad(features={FEATURE: 3}, ttl_s=600, heartbeat_s=FAST_HEARTBEAT_S)


def recipe(name: str, folder: Path) -> Path:
    """Write the program of the page that begins with this file name; with the shortest ttl."""
    (found,) = (block.text for block in blocks(PAGE) if block.text.startswith(f'"""{name}"""'))
    path = folder / name
    path.write_text(found.replace("ttl=30", "ttl=1"), encoding="utf-8")
    return path


def start(
    triad: FakeTriad,
    folder: Path,
    module: str,
    *arguments: str,
    through: Sequence[str] = (),
    **more: str,
) -> PythonProcess:
    """Return a child that runs a module, which may be a file in ``folder``."""
    environment = {
        "PALCLIENT_SERVERNAME": triad.servername,
        "PYTHONPATH": os.pathsep.join([str(folder), str(ROOT)]),
        **more,
    }
    return PythonProcess(
        module, *arguments, module=True, environment=environment, command_prefix=through
    )


def hold(budget: Any, path: str) -> None:
    """Hold a seat of a budget from when this file has the process id until it is removed."""
    with budget.seat():
        Path(path).write_text(f"{os.getpid()}\n")
        while Path(path).exists():
            time.sleep(0.02)


@contextmanager
def paused(path: Path) -> Iterator[None]:
    """Pause the process that runs ``hold``, and let it end afterwards."""
    wait_until(lambda: path.exists() and path.read_text().endswith("\n"), "the task has a seat")
    process_id = int(path.read_text())
    os.kill(process_id, signal.SIGSTOP)
    try:
        yield
    finally:
        path.unlink()
        os.kill(process_id, signal.SIGCONT)


def in_use(triad: FakeTriad) -> int:
    """Return the number of seats in use, as the master counts them."""
    return int(triad.usage()["features"][0]["in_use"])


def holders(triad: FakeTriad) -> set[int]:
    """Return the ids of the processes that hold seats."""
    return {each["holder"]["pid"] for each in triad.usage()["features"][0]["holders"]}


def check_ending(triad: FakeTriad, engine: str, event: str) -> None:
    """Wait until no seat is taken, and compare with the table how that came about."""
    wait_until(lambda: in_use(triad) == 0, "all seats are free")
    is_expired = bool(triad.journal.named("expired"))
    assert is_expired == table()[engine, event].startswith("after the TTL")


def table() -> dict[tuple[str, str], str]:
    """Return the last column of the table, by the other two."""
    text = PAGE.read_text(encoding="utf-8").partition("## When seats are released")[2]
    rows = re.findall(r"^\| (.+?) \| (.+?) \| (.+?) \|$", text, flags=re.MULTILINE)
    return {(engine, event): words for engine, event, words in rows[1:]}

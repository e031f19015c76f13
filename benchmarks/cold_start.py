"""The costs of a new process."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from benchmarks.pairs import Row, in_turn, null_node, process_s

OURS = """
from palclient import checkout
with checkout("X", ini={ini!r}):
    pass
"""

OTHER = """
import httpx
url = "http://127.0.0.1:{port}/v1/checkouts/00000000-0000-4000-8000-000000000001"
holder = {{"user": "a", "host": "b", "pid": 1}}
body = {{"feature": "X", "version": "0", "count": 1, "holder": holder}}
body |= {{"queue": False, "nonce": "n"}}
httpx.put(url, json=body).json()
httpx.delete(url).json()
"""


def imports(rounds: int) -> list[Row]:
    """Measure the import alone, against a bare interpreter."""
    what = "from palclient import checkout : bare interpreter"
    return [
        in_turn(
            rounds,
            lambda: process_s("-c", "from palclient import checkout"),
            lambda: process_s("-c", "pass"),
            what=what,
            goal="1.1",
        )
    ]


def processes(rounds: int) -> list[Row]:
    """Measure import, INI file, checkout, return and exit.

    The comparison is a process that calls httpx.put and httpx.delete.
    """
    with programs() as (ours, other):
        what = "cold process, checkout and return : httpx.put and .delete"
        return [
            in_turn(
                rounds,
                lambda: process_s("-c", ours),
                lambda: process_s("-c", other),
                what=what,
                goal="0.7",
            )
        ]


@contextmanager
def programs() -> Iterator[tuple[str, str]]:
    """Run a canned server; yield programs that take a seat there with palclient and with httpx."""
    with null_node() as port, tempfile.TemporaryDirectory() as folder:
        ini = Path(folder) / "palclient.ini"
        ini.write_text(f"[License]\nSERVERNAME={port}@127.0.0.1\n", encoding="ascii")
        yield OURS.format(ini=str(ini)), OTHER.format(port=port)

"""Run third-party server programs: find, start on free ports, kill, freeze, and end them."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from importlib import import_module
from pathlib import Path
from typing import Any

from palclient.transport import monotonic
from tests.proof.chaos.members import Stuck
from tests.proof.compare.peer import Absent

HOST = "127.0.0.1"
STOP_LIMIT_S = 10.0
LOOK_S = 0.01  # between two polls for the leader


def found(program: str, variable: str) -> str:
    """Return the path of a program, from an environment variable or the PATH. Raises Absent."""
    named = os.environ.get(variable)
    path = shutil.which(named or program)
    if path is None:
        raise Absent(
            f"no program {named} ({variable})"
            if named
            else f"no {program} on the PATH, and {variable} is not set"
        )
    return path


def module(name: str) -> Any:
    """Import an optional Python package. Raises Absent."""
    try:
        return import_module(name)
    except ImportError:
        raise Absent(f"no Python package {name.partition('.')[0]}") from None


def program_version(*command: str) -> str:
    """Return the first line of a program's version output."""
    done = subprocess.run(
        command,
        check=False,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=STOP_LIMIT_S,
    )
    return done.stdout.partition("\n")[0].strip()


def wait_until(is_so: Callable[[], bool], limit_s: float, what: str) -> None:
    """Poll until the condition is true. Raises Stuck."""
    deadline = time.monotonic() + limit_s
    while not is_so():
        if time.monotonic() > deadline:
            raise Stuck(f"timeout after {limit_s:g} s: {what}")
        threading.Event().wait(0.05)


def seen_elected(leader: Callable[[], int | None], old: int) -> float | None:
    """Return the current time if a node other than the old one leads now.

    It is late by at most LOOK_S and the time of the answer.
    """
    now_leads = leader()
    return monotonic() if now_leads is not None and now_leads != old else None


@dataclass(slots=True, kw_only=True)
class Node:
    """The programs of one node, which are killed and frozen together."""

    commands: Sequence[Sequence[str]]
    folder: Path
    environment: Mapping[str, str] = field(default_factory=dict)
    processes: list[subprocess.Popen[bytes]] = field(default_factory=list)
    is_frozen: bool = False

    @property
    def answers(self) -> bool:
        """Return whether it is neither killed nor frozen."""
        return bool(self.processes) and not self.is_frozen

    def start(self) -> None:
        """Start all its programs."""
        self.folder.mkdir(parents=True, exist_ok=True)
        for number, command in enumerate(self.commands):
            self.launch(number, command)

    def launch(self, number: int, command: Sequence[str]) -> None:
        """Start one program, with its output in a file."""
        with open(self.folder / f"said-{number}.log", "ab") as said:
            environment = {**os.environ, **self.environment}
            self.processes.append(
                subprocess.Popen(
                    command,
                    cwd=self.folder,
                    env=environment,
                    stdin=subprocess.DEVNULL,
                    stdout=said,
                    stderr=said,
                )
            )

    def kill(self) -> None:
        """Kill the programs in any state (SIGKILL), and reap them."""
        for process in self.processes:
            process.kill()
        for process in self.processes:
            process.wait(STOP_LIMIT_S)
        self.processes.clear()
        self.is_frozen = False

    def freeze(self) -> None:
        """Freeze the programs (SIGSTOP)."""
        self._signal(signal.SIGSTOP)
        self.is_frozen = True

    def thaw(self) -> None:
        """Continue the programs (SIGCONT)."""
        self._signal(signal.SIGCONT)
        self.is_frozen = False

    def _signal(self, number: signal.Signals) -> None:
        for process in self.processes:
            process.send_signal(number)


class Machines:
    """Operations on the three nodes, shared by all systems that are started here."""

    def __init__(self) -> None:
        self.nodes: list[Node] = []

    def answering(self) -> list[int]:
        """Return the nodes that are neither killed nor frozen."""
        return [number for number, node in enumerate(self.nodes) if node.answers]

    def kill(self, node: int) -> None:
        """Kill the node (SIGKILL)."""
        self.nodes[node].kill()

    def restart(self, node: int) -> None:
        """Start the node again, with the contents of its disk."""
        self.nodes[node].start()

    def freeze(self, node: int) -> None:
        """Freeze the node (SIGSTOP)."""
        self.nodes[node].freeze()

    def thaw(self, node: int) -> None:
        """Continue the node (SIGCONT)."""
        self.nodes[node].thaw()

    def stop(self) -> None:
        """Kill and reap all nodes."""
        for node in self.nodes:
            node.kill()
        self.nodes.clear()

"""Start and control the client processes of a chaos run, and read their histories."""

from __future__ import annotations

import json
import os
import select
import signal
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from palclient.platforms.clock import monotonic

ROOT = Path(__file__).resolve().parents[3]
EXIT_TIMEOUT_S = 10.0


class StuckError(Exception):
    """An expected state was not reached in time."""


@dataclass(slots=True, eq=False)
class ClientProcess:
    """A handle on one process that runs ``worker.py``."""

    name: str
    kind: str
    history_path: Path
    process: subprocess.Popen[bytes]
    frozen: list[tuple[float, float]] = field(default_factory=list)  # intervals on the shared clock
    terminated_at: float | None = None  # when it was killed or sent ``exit``
    _frozen_at: float | None = None
    _history_offset: int = 0

    def send_command(self, command: str) -> None:
        """Write a command to the client's stdin. A crash is reported by ``wait_until_idle``."""
        assert self.process.stdin is not None
        with suppress(BrokenPipeError):
            self.process.stdin.write(command.encode() + b"\n")

    def wait_until_idle(self, deadline: float) -> None:
        """Block until the client reports that it has no leases or pending checkouts.

        Raises StuckError if it exits, or if ``time.monotonic()`` reaches the deadline.
        """
        assert self.process.stdout is not None
        timeout_s = max(0.0, deadline - time.monotonic())
        readable, _, _ = select.select([self.process.stdout], [], [], timeout_s)
        if not readable:
            raise StuckError(f"{self.name} is not idle in time")
        if os.read(self.process.stdout.fileno(), 100) != b"resting\n":
            raise StuckError(
                f"{self.name} exited unexpectedly:"
                f" {self.history_path.with_suffix('.err').read_text(encoding='utf-8')[-2000:]}"
            )

    def count_checkins(self) -> int:
        """Return how many check-ins the client has logged since the last ``read_new_entries()``."""
        with open(self.history_path, "rb") as history:
            history.seek(self._history_offset)
            return history.read().count(b'"returned"')

    def kill(self) -> None:
        """Send SIGKILL, so that the client cannot check in its leases."""
        self.terminated_at = monotonic()
        self.process.kill()
        self.process.wait(EXIT_TIMEOUT_S)

    def exit(self) -> None:
        """Make the client exit normally, without explicitly checking in its leases."""
        self.terminated_at = monotonic()
        self.send_command("exit")
        self.process.wait(EXIT_TIMEOUT_S)

    def freeze(self) -> None:
        """Freeze the process (SIGSTOP)."""
        self._frozen_at = monotonic()
        self.process.send_signal(signal.SIGSTOP)

    def resume(self) -> None:
        """Continue the process (SIGCONT) if it is frozen."""
        if self._frozen_at is not None:
            self.process.send_signal(signal.SIGCONT)
            self.frozen.append((self._frozen_at, monotonic()))
            self._frozen_at = None

    def close(self) -> None:
        """Kill the process if it is still running, and close its pipes."""
        if self.process.poll() is None:
            self.process.kill()
            self.process.wait(EXIT_TIMEOUT_S)
        for pipe in (self.process.stdin, self.process.stdout):
            if pipe is not None:
                pipe.close()

    def read_new_entries(self) -> Iterator[dict[str, Any]]:
        """Yield the history entries that the client has fully written since the last call."""
        with open(self.history_path, "rb") as history:
            history.seek(self._history_offset)
            for line in history:
                if not line.endswith(b"\n"):
                    break
                self._history_offset += len(line)
                yield json.loads(line)


def start_client_process(
    name: str,
    kind: str,
    directory: Path,
    module_args: Sequence[str],
    *extra_args: str,
    command_prefix: Sequence[str] = (),
) -> ClientProcess:
    """Start a client process, which stays idle until it receives the ``go`` command.

    Its history and stderr go to files in ``directory``. A ``command_prefix`` must exec the command
    that follows it. Use ``wait_until_idle`` to wait for start-up to finish.
    """
    history_path = directory / f"{name}.jsonl"
    history_path.touch()
    with open(history_path.with_suffix(".err"), "wb") as stderr:
        process = subprocess.Popen(
            [*command_prefix, sys.executable, "-m", *module_args, str(history_path), *extra_args],
            bufsize=0,
            cwd=ROOT,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=stderr,
        )
    return ClientProcess(name=name, kind=kind, history_path=history_path, process=process)

"""Client processes under the controller's command: start, order, kill, freeze, read history."""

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
EXIT_LIMIT_S = 10.0


class StuckError(Exception):
    """An expected state was not reached in time."""


@dataclass(slots=True, eq=False)
class ClientProcess:
    """One client process."""

    name: str
    kind: str
    path: Path
    process: subprocess.Popen[bytes]
    frozen: list[tuple[float, float]] = field(default_factory=list)  # intervals on the shared clock
    ended_at: float | None = None  # killed, or ordered to exit
    _frozen_at: float | None = None
    _read: int = 0

    def send_command(self, word: str) -> None:
        """Send an order.

        If the process has ended by itself, ``wait_until_idle`` reports it.
        """
        assert self.process.stdin is not None
        with suppress(BrokenPipeError):
            self.process.stdin.write(word.encode() + b"\n")

    def wait_until_idle(self, deadline: float) -> None:
        """Block until the client holds no seat and requests none.

        Raises StuckError at the deadline, of ``time.monotonic``.
        """
        assert self.process.stdout is not None
        if not select.select([self.process.stdout], [], [], max(0.0, deadline - time.monotonic()))[
            0
        ]:
            raise StuckError(f"{self.name} is not idle in time")
        if os.read(self.process.stdout.fileno(), 100) != b"resting\n":
            raise StuckError(
                f"{self.name} ended by itself:"
                f" {self.path.with_suffix('.err').read_text(encoding='utf-8')[-2000:]}"
            )

    def count_checkins(self) -> int:
        """Return how many seats it has returned since the last ``news()``."""
        with open(self.path, "rb") as history:
            history.seek(self._read)
            return history.read().count(b'"returned"')

    def kill(self) -> None:
        """Kill the process as SIGKILL does, with all its leases."""
        self.ended_at = monotonic()
        self.process.kill()
        self.process.wait(EXIT_LIMIT_S)

    def exit(self) -> None:
        """End the program without returning its leases."""
        self.ended_at = monotonic()
        self.send_command("exit")
        self.process.wait(EXIT_LIMIT_S)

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
        """End the process, whatever its state."""
        if self.process.poll() is None:
            self.process.kill()
            self.process.wait(EXIT_LIMIT_S)
        for pipe in (self.process.stdin, self.process.stdout):
            if pipe is not None:
                pipe.close()

    def read_new_entries(self) -> Iterator[dict[str, Any]]:
        """Return the complete lines written since the last call."""
        with open(self.path, "rb") as history:
            history.seek(self._read)
            for line in history:
                if not line.endswith(b"\n"):
                    break
                self._read += len(line)
                yield json.loads(line)


def start_client_process(
    name: str,
    kind: str,
    directory: Path,
    worker: Sequence[str],
    *more: str,
    command_prefix: Sequence[str] = (),
) -> ClientProcess:
    """Start a client process, which stays idle until it receives ``go``.

    Its command line is ``worker`` (a module and its arguments), the path of its history file, then
    ``more``. ``through`` is a command that runs another one in its own process. The
    client may still be loading when this returns: see ``wait_until_idle``.
    """
    path = directory / f"{name}.jsonl"
    path.touch()
    with open(path.with_suffix(".err"), "wb") as errors:
        process = subprocess.Popen(
            [*command_prefix, sys.executable, "-m", *worker, str(path), *more],
            bufsize=0,
            cwd=ROOT,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=errors,
        )
    return ClientProcess(name=name, kind=kind, path=path, process=process)

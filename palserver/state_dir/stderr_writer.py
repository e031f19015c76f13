"""Write to standard error without waiting for its reader.

A write blocks while a pipe is full, after Ctrl-S in a terminal, and while text is selected in a
Windows console. On the event loop that would end every lease.
"""

from __future__ import annotations

import os
import stat
import threading
from contextlib import suppress
from typing import TextIO

MAX_BUFFERED_CHARS = 1024 * 1024
"""Kept for a reader that is behind. Further lines are only counted."""

WRITE_TIMEOUT_S = 0.02
CLOSE_TIMEOUT_S = 1.0


class StderrWriter:
    """Writes the log to ``stream``, through a thread if that stream can block.

    ``stream`` is None in a Windows service, which has no standard error.
    """

    def __init__(self, stream: TextIO | None) -> None:
        self._stream = stream
        self._changed = threading.Condition()
        self._waiting: list[str] = []
        self._buffered_chars = 0  # waiting, or being written
        self._left_out = 0
        self._is_closed = False
        self._thread: threading.Thread | None = None
        if stream is not None and _can_block(stream):
            self._thread = threading.Thread(target=self._copy, args=(stream,), daemon=True)
            self._thread.start()

    def write(self, text: str) -> None:
        """Write whole lines. Waits ``WRITE_TIMEOUT_S`` at most, and not for a reader that is behind."""
        if self._thread is None:
            _write(self._stream, text)
            return
        with self._changed:
            is_behind = self._buffered_chars > 0
            if self._left_out or self._buffered_chars >= MAX_BUFFERED_CHARS:
                self._left_out += text.count("\n")
            else:
                self._waiting.append(text)
                self._buffered_chars += len(text)
            self._changed.notify_all()
            if not is_behind:
                # So an event is usually out before its answer, and a kill loses none.
                self._changed.wait_for(lambda: not self._buffered_chars, WRITE_TIMEOUT_S)

    def close(self) -> None:
        """Give the reader ``CLOSE_TIMEOUT_S`` for the rest."""
        with self._changed:
            self._is_closed = True
            self._changed.notify_all()
        if self._thread is not None:
            self._thread.join(CLOSE_TIMEOUT_S)

    def _copy(self, stream: TextIO) -> None:
        # A buffer of its own: Python aborts at its exit if a thread holds that of ``sys.stderr``.
        with (
            suppress(OSError),
            open(
                stream.fileno(),
                "w",
                buffering=1,
                encoding=stream.encoding,
                errors="backslashreplace",
                closefd=False,
            ) as own,
        ):
            while text := self._take():
                _write(own, text)

    def _take(self) -> str:
        """Wait for the next text; it is empty at the end."""
        with self._changed:
            self._buffered_chars = sum(map(len, self._waiting))
            self._changed.notify_all()
            self._changed.wait_for(lambda: self._waiting or self._left_out or self._is_closed)
            text = "".join(self._waiting)
            if self._left_out:
                text += f"WARNING: {self._left_out} lines are left out here; debug.log has them.\n"
            self._waiting = []
            self._buffered_chars = len(text)
            self._left_out = 0
            return text


def _can_block(stream: TextIO) -> bool:
    with suppress(OSError, ValueError):
        mode = os.fstat(stream.fileno()).st_mode
        return stream.isatty() or stat.S_ISFIFO(mode) or stat.S_ISSOCK(mode)
    return False


def _write(stream: TextIO | None, text: str) -> None:
    if stream is not None:
        with suppress(OSError):
            stream.write(text)

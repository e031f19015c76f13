"""Write to stderr without blocking the server.

A write blocks while a pipe is full, after Ctrl-S in a terminal, and while text is selected in a
Windows console. Blocking the event loop would cause every lease to expire.
"""

from __future__ import annotations

import os
import stat
import threading
from contextlib import suppress
from typing import TextIO

MAX_BUFFERED_CHARS = 1024 * 1024
"""The buffer limit for a slow reader. Further lines are dropped and counted."""

WRITE_TIMEOUT_S = 0.02
CLOSE_TIMEOUT_S = 1.0


class StderrWriter:
    """Writes the log to ``stream``, through a thread if that stream can block.

    ``stream`` is None in a Windows service, which has no standard error.
    """

    def __init__(self, stream: TextIO | None, *, files_can_block: bool = False) -> None:
        """Start a writer thread if ``stream`` can block, so that it cannot stall the caller.

        With ``files_can_block``, that includes a regular file, whose disk may stall.
        """
        self._stream = stream
        self._condition = threading.Condition()
        self._queue: list[str] = []
        self._buffered_chars = 0  # Queued or being written.
        self._dropped_lines = 0  # Discarded because the buffer was full.
        self._is_closed = False
        self._thread: threading.Thread | None = None
        self._is_file = files_can_block and stream is not None and _is_regular_file(stream)
        if stream is not None and (self._is_file or _can_block(stream)):
            self._thread = threading.Thread(target=self._run_writer, args=(stream,), daemon=True)
            self._thread.start()

    def write(self, text: str) -> None:
        """Queue complete lines for the writer thread, dropping them if the buffer is full.

        Waits at most `WRITE_TIMEOUT_S`, and not at all if there is already a backlog.
        """
        if self._thread is None:
            _write(self._stream, text)
            return
        with self._condition:
            has_backlog = self._buffered_chars > 0
            if self._dropped_lines or self._buffered_chars >= MAX_BUFFERED_CHARS:
                self._dropped_lines += text.count("\n")
            else:
                self._queue.append(text)
                self._buffered_chars += len(text)
            self._condition.notify_all()
            if not has_backlog:
                # Wait briefly, so that a request is usually logged before its response is sent,
                # and the line is not lost if the process is killed.
                self._condition.wait_for(lambda: not self._buffered_chars, WRITE_TIMEOUT_S)

    def close(self) -> None:
        """Stop the writer thread, waiting up to `CLOSE_TIMEOUT_S` for it to drain the queue.

        A file gets as long as its disk needs, like the server's other files.
        """
        with self._condition:
            self._is_closed = True
            self._condition.notify_all()
        if self._thread is not None:
            self._thread.join(None if self._is_file else CLOSE_TIMEOUT_S)

    def _run_writer(self, stream: TextIO) -> None:
        """Write queued text to ``stream`` until closed. Runs in the background thread."""
        # Use a separate file object: Python aborts at exit if a thread holds sys.stderr's lock.
        with (
            suppress(OSError),
            open(
                stream.fileno(),
                "w",
                buffering=1,
                encoding=stream.encoding,
                errors="backslashreplace",
                closefd=False,
            ) as output,
        ):
            while text := self._next_batch():
                _write(output, text)

    def _next_batch(self) -> str:
        """Mark the previous batch as written, then wait for more text and dequeue all of it.

        Returns an empty string once the writer is closed and drained.
        """
        with self._condition:
            self._buffered_chars = sum(map(len, self._queue))
            self._condition.notify_all()
            self._condition.wait_for(lambda: self._queue or self._dropped_lines or self._is_closed)
            text = "".join(self._queue)
            if self._dropped_lines:
                text += f"WARNING: {self._dropped_lines} lines were omitted here; see debug.log.\n"
            self._queue = []
            self._buffered_chars = len(text)
            self._dropped_lines = 0
            return text


def _can_block(stream: TextIO) -> bool:
    with suppress(OSError, ValueError):
        mode = os.fstat(stream.fileno()).st_mode
        return stream.isatty() or stat.S_ISFIFO(mode) or stat.S_ISSOCK(mode)
    return False


def _is_regular_file(stream: TextIO) -> bool:
    with suppress(OSError, ValueError):
        return stat.S_ISREG(os.fstat(stream.fileno()).st_mode)
    return False


def _write(stream: TextIO | None, text: str) -> None:
    if stream is not None:
        with suppress(OSError):
            stream.write(text)

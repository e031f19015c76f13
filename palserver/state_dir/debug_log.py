"""The server log, written to stderr and the state directory in FLEXnet's format (rule T14)."""

from __future__ import annotations

import logging
import os
import re
import sys
import threading
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from io import TextIOWrapper
from logging.handlers import RotatingFileHandler
from pathlib import Path

from palclient.errors import PalError
from palclient.messages.secrecy import hide_secrets
from palclient.platforms.files import open_private
from palclient.text.excerpt import escape_unprintable
from palserver.state_dir.error_suppressor import ErrorSuppressor
from palserver.state_dir.file_writer import FileWriter, ThreadedFileWriter
from palserver.state_dir.stderr_writer import StderrWriter

MAX_FILE_BYTES = 10 * 1024 * 1024
BACKUP_COUNT = 9
MAX_LINE_LENGTH = 2_000
TIME_LENGTH = len("HH:MM:SS")

TIMESTAMP_LINE = re.compile(r"\d\d:\d\d:\d\d \(\S*\) TIMESTAMP (\d\d?)/(\d\d?)/(\d{4})\r?\n")
"""Matches a whole line, so that a user's name cannot imitate it."""


class DebugLog(RotatingFileHandler):
    """Writes ``debug.log`` and rotates it. A failed write never stops the server.

    Attributes:
        file_writer: Performs the file operations. The server's other logs share it.
        rotation_lock: Hold this to keep the files from being renamed when the log gets too large.
    """

    def __init__(self, state_dir: Path, vendor: str, *, use_thread: bool = False) -> None:
        """Open the log. With ``use_thread``, a stalled disk does not block its callers."""
        super().__init__(state_dir / "debug.log", maxBytes=MAX_FILE_BYTES, backupCount=BACKUP_COUNT)
        self._vendor = vendor
        self.file_writer = ThreadedFileWriter() if use_thread else FileWriter()
        self._stderr = StderrWriter(sys.stderr, files_can_block=use_thread)
        self.rotation_lock = threading.Lock()
        self._dropped_lines = 0
        self._last_timestamp_hour: tuple[int, ...] = ()
        self._timestamp_line = ""
        # The file's state after the last write. Only the file writer uses these.
        self._written_timestamp_line = ""
        self._written_bytes = 0
        self._has_write_failed = False
        self._suppress_errors = ErrorSuppressor("the log")

    @contextmanager
    def installed(self) -> Iterator[DebugLog]:
        """Attach this handler to the root logger for the duration of the context, then close it."""
        logging.getLogger("palserver").setLevel(logging.INFO)
        # uvicorn warns about every invalid request, so a port scan would fill the log.
        logging.getLogger("uvicorn.error").setLevel(logging.ERROR)
        logging.root.addHandler(self)
        try:
            yield self
        except PalError as error:
            # The CLI prints fatal errors, but a service has no visible output, so log them too.
            self._submit(
                self._add_timestamps([f"ERROR: {line}" for line in str(error).splitlines()])
            )
            raise
        finally:
            self._report_dropped_lines()
            self.file_writer.close()
            logging.root.removeHandler(self)
            self._stderr.close()
            with suppress(OSError):
                self.close()

    def emit(self, record: logging.LogRecord) -> None:
        """Write a log record, redacting secrets and escaping unprintable characters."""
        level = f"{record.levelname}: " if record.levelno > logging.INFO else ""
        with self._suppress_errors:
            lines = hide_secrets(self.format(record)).split("\n")
            self.write([level + escape_unprintable(line, limit=MAX_LINE_LENGTH) for line in lines])

    def write(self, lines: Iterable[str], *, file_only: bool = False) -> None:
        """Write already escaped lines as one block. An hourly TIMESTAMP line gives the date.

        With ``file_only``, standard error only gets that line, which its later ones need.
        """
        with self._suppress_errors:
            text = self._add_timestamps(lines)
            with self._suppress_errors:  # Write to stderr even if the file fails.
                self._submit(text)
            if not file_only:
                self._stderr.write(text)
            elif timestamp := TIMESTAMP_LINE.match(text):
                self._stderr.write(timestamp[0])

    def rotate_now(self) -> None:
        """Start a new log file, whatever the current one's size. A failure is ignored."""
        self.file_writer.submit(self._try_rotation)

    def reopen(self) -> None:
        """Start a new log file if the current one was moved or deleted, as by logrotate."""
        if not self.file_writer.is_behind:  # The server calls this every second.
            self._report_dropped_lines()
            self.file_writer.submit(self._reopen_if_moved)

    def _submit(self, text: str) -> None:
        """Have ``text`` appended to the file, or count its lines if the backlog is full."""
        if self.file_writer.is_full:
            self._dropped_lines += text.count("\n")
        elif text:
            self.file_writer.submit(partial(self._append, text, self._timestamp_line))

    def _report_dropped_lines(self) -> None:
        count, self._dropped_lines = self._dropped_lines, 0
        if count:
            line = f"WARNING: {count} lines were omitted because the disk was too slow."
            text = self._add_timestamps([line])
            self.file_writer.submit(partial(self._append, text, self._timestamp_line))

    def _reopen_if_moved(self) -> None:
        with suppress(OSError):
            on_disk = Path(self.baseFilename).stat()
            if self.stream and os.path.samestat(os.fstat(self.stream.fileno()), on_disk):
                return
        with suppress(OSError):
            old_stream = self.stream
            self.stream = self._open()
            self._last_timestamp_hour = ()  # Begin the new file with a TIMESTAMP line.
            if old_stream:
                old_stream.close()

    def _add_timestamps(self, lines: Iterable[str]) -> str:
        now = time.localtime(time.time())
        prefix = f"{now.tm_hour:02}:{now.tm_min:02}:{now.tm_sec:02} ({self._vendor}) "
        text = "".join([f"{prefix}{line}\n" for line in lines])
        if now[:4] == self._last_timestamp_hour:
            return text
        self._last_timestamp_hour = now[:4]
        self._timestamp_line = f"{prefix}TIMESTAMP {now.tm_mon}/{now.tm_mday}/{now.tm_year}\n"
        return self._timestamp_line + text

    def _append(self, text: str, timestamp_line: str) -> None:
        with suppress(OSError):
            self._write_dated(text, timestamp_line)
            is_full = self._written_bytes >= self.maxBytes
            if is_full and self.rotation_lock.acquire(blocking=False):
                try:
                    # Windows cannot rename a file that a viewer has open, and each attempt deletes
                    # the oldest log. So a failure is only retried after MAX_FILE_BYTES more.
                    self.maxBytes += MAX_FILE_BYTES
                    self._rotate()
                finally:
                    self.rotation_lock.release()

    def _write_dated(self, text: str, timestamp_line: str) -> None:
        """Write ``text``, and repeat its TIMESTAMP line if the file has lost or never got it.

        Otherwise, keep-names would delete the text with the lines of an earlier day.
        """
        # There is no stream after a rotation that failed.
        stream = self.stream = self.stream or self._open()
        was_emptied = os.fstat(stream.fileno()).st_size < self._written_bytes
        if was_emptied or timestamp_line != self._written_timestamp_line:
            if not text.startswith(timestamp_line):
                # Use the text's time, since a parser could take an earlier one for the next day.
                text = text[:TIME_LENGTH] + timestamp_line[TIME_LENGTH:] + text
            if self._has_write_failed:  # It may have left half a line.
                text = "\n" + text
        try:
            stream.write(text)
        except OSError:
            self._has_write_failed = True
            self._written_timestamp_line = ""
            raise
        self._has_write_failed = False
        self._written_timestamp_line = timestamp_line
        self._written_bytes = os.fstat(stream.fileno()).st_size

    def _try_rotation(self) -> None:
        with suppress(OSError):
            self._rotate()

    def _rotate(self) -> None:
        if self.stream:
            # On a full disk, this fails to flush. doRollover() would then keep the closed stream.
            with suppress(OSError):
                self.stream.close()
        self.doRollover()
        self.maxBytes = MAX_FILE_BYTES
        self._last_timestamp_hour = ()

    def _open(self) -> TextIOWrapper:
        # A power cut can leave half a line, which would hide the next TIMESTAMP from keep-names.
        if os.path.isfile(self.baseFilename):  # noqa: PTH113 - Path.is_file() may raise
            with suppress(OSError), open(self.baseFilename, "r+b") as file:
                file.seek(-1, os.SEEK_END)
                if file.read(1) != b"\n":
                    file.write(b"\n")
        return open(self.baseFilename, "a", buffering=1, encoding="utf-8", opener=open_private)

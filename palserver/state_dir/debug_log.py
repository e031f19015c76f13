"""The log of a server, in FLEXnet's layout (T14): on standard error, and in the state folder."""

from __future__ import annotations

import logging
import os
import sys
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from io import TextIOWrapper
from logging.handlers import RotatingFileHandler
from pathlib import Path

from palclient.errors import PalError
from palclient.platforms.files import open_private
from palclient.secrecy import hide_secrets
from palclient.text.excerpt import escape_unprintable
from palserver.state_dir.error_suppressor import ErrorSuppressor
from palserver.state_dir.stderr_writer import StderrWriter

MAX_FILE_BYTES = 10 * 1024 * 1024
BACKUP_COUNT = 9
MAX_LINE_LENGTH = 2_000


class DebugLog(RotatingFileHandler):
    """Writes ``debug.log`` and rotates it. A failed write never stops the server."""

    def __init__(self, folder: Path, vendor: str) -> None:
        super().__init__(folder / "debug.log", maxBytes=MAX_FILE_BYTES, backupCount=BACKUP_COUNT)
        self._vendor = vendor
        self._stderr = StderrWriter(sys.stderr)
        self._hour: tuple[int, ...] = ()
        self._guard = ErrorSuppressor("the log")

    @contextmanager
    def installed(self) -> Iterator[DebugLog]:
        """Receive the messages of palserver, and the errors of its libraries."""
        logging.getLogger("palserver").setLevel(logging.INFO)
        # It warns of each invalid request, so a port scan would fill the log.
        logging.getLogger("uvicorn.error").setLevel(logging.ERROR)
        logging.root.addHandler(self)
        try:
            yield self
        except PalError as error:
            # The command line prints it, which nobody sees of a service.
            self._append(self._dated([f"ERROR: {line}" for line in str(error).splitlines()]))
            raise
        finally:
            logging.root.removeHandler(self)
            self._stderr.close()
            with suppress(OSError):
                self.close()

    def emit(self, record: logging.LogRecord) -> None:
        """Write a message."""
        level = f"{record.levelname}: " if record.levelno > logging.INFO else ""
        with self._guard:
            lines = hide_secrets(self.format(record)).split("\n")
            self.write([level + escape_unprintable(line, limit=MAX_LINE_LENGTH) for line in lines])

    def write(self, lines: Iterable[str]) -> None:
        """Write printable lines in one piece. The date is in a TIMESTAMP line of each hour."""
        with self._guard:
            text = self._dated(lines)
            with self._guard:  # standard error still gets the text if the file fails
                self._append(text)
            self._stderr.write(text)

    def reopen(self) -> None:
        """Begin a new file if the open one was moved or deleted, as by logrotate."""
        with suppress(OSError):
            if self.stream and os.path.samestat(
                os.fstat(self.stream.fileno()), Path(self.baseFilename).stat()
            ):
                return
        with suppress(OSError):
            old, self.stream, self._hour = self.stream, self._open(), ()
            if old:
                old.close()

    def _dated(self, lines: Iterable[str]) -> str:
        at = time.localtime(time.time())
        if at[:4] != self._hour:
            self._hour = at[:4]
            lines = (f"TIMESTAMP {at.tm_mon}/{at.tm_mday}/{at.tm_year}", *lines)
        head = f"{at.tm_hour:02}:{at.tm_min:02}:{at.tm_sec:02} ({self._vendor}) "
        return "".join([f"{head}{line}\n" for line in lines])

    def _append(self, text: str) -> None:
        with suppress(OSError):
            # There is no stream after a rotation that failed.
            stream = self.stream = self.stream or self._open()
            stream.write(text)
            if os.fstat(stream.fileno()).st_size >= self.maxBytes:
                self._rotate()

    def _rotate(self) -> None:
        # Windows cannot rename a file that a viewer has open, and each try drops the oldest log. So
        # if this one fails, the next comes only after another LIMIT_BYTES.
        self.maxBytes += MAX_FILE_BYTES
        self.doRollover()
        self.maxBytes = MAX_FILE_BYTES
        self._hour = ()

    def _open(self) -> TextIOWrapper:
        return open(self.baseFilename, "a", buffering=1, encoding="utf-8", opener=open_private)

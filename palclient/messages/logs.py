"""Write to the ``palclient`` logger, with secrets redacted and without delaying renewals.

If ``PALCLIENT_LOG`` is ``debug``, ``info``, ``warning`` or ``error``, records at or above that
level are written to standard error, unless the application already does so.
"""

from __future__ import annotations

import atexit
import logging
import os
import sys
from _thread import get_ident
from collections.abc import Callable, Hashable, Iterator
from contextlib import contextmanager, suppress
from functools import cache, partial
from logging import Formatter, Logger, LogRecord, NullHandler, StreamHandler
from typing import Any

from palclient.messages.secrecy import hide_secrets

VARIABLE = "PALCLIENT_LOG"
# The numbers of the levels in ``logging``.
LEVELS = {"debug": 10, "info": 20, "warning": 30, "error": 40, "critical": 50}

# Keyed by the ID of a thread that must not block in a log handler. ``forward(function, record)``
# calls the function on another thread.
forwarders: dict[int, Callable[[Any, Any], None]] = {}
# The warnings that `warn_visibly` has printed, keyed by process ID and cause.
_printed_warnings: dict[tuple[int, Hashable], object] = {}


@cache
def get_logger() -> Logger:
    """Return the ``palclient`` logger. Only the first call takes the global lock of ``logging``.

    It is not created on import, because ``dictConfig`` disables the loggers that already exist.
    """
    logger = logging.getLogger("palclient")
    logger.addHandler(NullHandler())
    return logger


def _has_handler() -> bool:
    """Return whether our records reach any handler that is not a NullHandler."""
    logger: Logger | None = get_logger()
    while logger is not None:
        # Avoid any(): a KeyboardInterrupt in its generator may be reported instead of raised.
        for handler in logger.handlers:
            if not isinstance(handler, NullHandler):
                return True
        logger = logger.parent if logger.propagate else None
    return False


def configure_from_environment() -> None:
    """Log to standard error at the level in ``PALCLIENT_LOG``, without duplicating a handler."""
    level = LEVELS.get(os.environ.get(VARIABLE, "").lower())
    if level is None:
        return
    logger = get_logger()
    stderr_handler = StreamHandler()
    root_handlers = logging.root.handlers if logger.propagate else []
    root_logs_to_stderr = any(
        getattr(handler, "stream", None) is stderr_handler.stream and handler.level <= level
        for handler in root_handlers
    )
    has_own_handler = any(not isinstance(handler, NullHandler) for handler in logger.handlers)
    if not root_logs_to_stderr and not has_own_handler:
        stderr_handler.setFormatter(
            Formatter(
                "%(asctime)s.%(msecs)03d %(name)s %(levelname)s [%(threadName)s] %(message)s",
                "%H:%M:%S",
            )
        )
        logger.addHandler(stderr_handler)
    logger.setLevel(level)


def is_level_enabled(level: str) -> bool:
    """Return whether a handler would get a record of this level."""
    return _has_handler() and _is_enabled(LEVELS[level])


def _is_enabled(level: int) -> bool:
    """Reimplement ``Logger.isEnabledFor``, which takes the global lock after each ``setLevel``."""
    logger = get_logger()
    threshold = max(logger.manager.disable + 1, logger.getEffectiveLevel())
    return not logger.disabled and threshold <= level


def write(level: str, message: str, *values: object, error: BaseException | None = None) -> bool:
    """Log a message with secrets redacted, and return whether any log handler is configured.

    ``level`` is a key of ``LEVELS``. ``error`` is logged with its traceback. The record is built by
    hand to avoid the global lock of ``logging``.
    """
    if not _has_handler():
        return False
    if _is_enabled(LEVELS[level]):
        logger = get_logger()
        exc_info = None if error is None else (type(error), error, error.__traceback__)
        try:
            path, line, function, _ = logger.findCaller(stacklevel=2)
            record = logger.makeRecord(
                logger.name, LEVELS[level], path, line, message, values, exc_info, function
            )
            _redact_record(record)
        except Exception as logging_error:  # noqa: BLE001 - see ``_dispatch``
            sys.excepthook(type(logging_error), logging_error, logging_error.__traceback__)
            return True
        # A thread that must not block hands the record to another thread.
        forward = forwarders.get(record.thread or 0)
        if forward is None:
            _dispatch(logger, record)
        else:
            forward(partial(_dispatch, logger), record)
    return True


def _redact_record(record: LogRecord) -> None:
    """Replace any secrets in a record's message with asterisks."""
    with suppress(TypeError, ValueError):  # The handler will report a bad format string.
        text = record.getMessage()
        redacted = hide_secrets(text)
        if redacted != text:
            record.msg = redacted
            record.args = ()


def _dispatch(logger: Logger, record: LogRecord) -> None:
    try:
        logger.handle(record)
    except Exception as logging_error:  # noqa: BLE001
        # A handler or filter of the application failed. That must not affect a lease, and it
        # cannot be logged.
        sys.excepthook(type(logging_error), logging_error, logging_error.__traceback__)


@contextmanager
def postpone_background_records() -> Iterator[None]:
    """Buffer log records from palclient's background threads until the block exits.

    This keeps a log handler from blocking their requests. It includes httpx and httpcore records.
    """
    registry = logging.root.manager.loggerDict
    # Avoid getLogger, which takes a lock. Skip placeholder entries, which are not loggers.
    candidates = map(registry.get, ("palclient", "httpx", "httpcore.connection", "httpcore.http11"))
    loggers = {logger.name: logger for logger in candidates if isinstance(logger, Logger)}
    postponed: list[LogRecord] = []

    def postpone(record: LogRecord) -> bool:
        is_background = str(record.threadName).startswith("palclient-")
        if is_background and record.name in loggers:
            postponed.append(record)
            return False
        return True

    for logger in loggers.values():
        logger.addFilter(postpone)
    try:
        yield
    finally:
        for logger in loggers.values():
            logger.removeFilter(postpone)
        for record in postponed:
            _dispatch(loggers[record.name], record)


def warn_visibly(cause: Hashable, message: str, *values: object) -> None:
    """Log a warning, or print it to standard error if the application has configured no logging.

    Every call is logged, but each ``cause`` is printed only once per process. This is not a Python
    warning, because that would fail test suites that run with ``-W error``.
    """
    was_logged = write("warning", message, *values)
    if was_logged or _is_silenced():
        return
    # Detect the first call with an atomic setdefault, because finalizers cannot take a lock.
    token = object()
    is_first_time = _printed_warnings.setdefault((os.getpid(), cause), token) is token
    if not is_first_time:
        return
    line = f"palclient: {hide_secrets(message % values if values else message)}\n"
    # A thread that must not block hands the write to another thread.
    forward = forwarders.get(get_ident())
    if forward is None:
        _write_stderr(line)
    else:
        forward(_write_stderr, line)


def _is_silenced() -> bool:
    """Return whether an application without a real log handler has turned our warnings off."""
    is_enabled = get_logger().propagate and _is_enabled(LEVELS["warning"])
    # Any root handler here is a NullHandler, which the application added to suppress output.
    return bool(logging.root.handlers) or not is_enabled


def print_input_warning(line: str) -> None:
    """Print a command's warning, without failing the command if stderr is closed or unwritable."""
    if sys.stderr is None:
        return
    with ignore_stderr_errors():
        sys.stderr.write(f"{hide_secrets(line)}\n")
        sys.stderr.flush()


@contextmanager
def ignore_stderr_errors() -> Iterator[None]:
    """Keep a failed write from affecting a command. Do not use it in an application's process."""
    try:
        yield
    except OSError:
        # The line stays buffered, and a failed flush at exit would change the exit code to 120.
        atexit.register(setattr, sys, "stderr", None)


def _write_stderr(line: str) -> None:
    # sys.stderr is None in a windowed application. It may also be closed, broken or replaced.
    with suppress(Exception):
        sys.stderr.write(line)
        sys.stderr.flush()

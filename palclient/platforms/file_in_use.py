"""Retry operations on a file that another process, such as a virus scanner, has locked (R4)."""

from __future__ import annotations

import errno
from collections.abc import Callable
from functools import lru_cache, partial
from time import sleep
from typing import TYPE_CHECKING, BinaryIO, TypeVar

from palclient.platforms.files import open_to_read

if TYPE_CHECKING:  # `license lint` runs with the standard library alone
    from tenacity import Retrying

# The delay before each retry: 2.5 s in total.
RETRY_DELAYS_S = (0.05, 0.1, 0.2, 0.4, 0.75, 1.0)

Result = TypeVar("Result")
_LOCKED_ERRNOS = frozenset({errno.EBUSY, errno.ETXTBSY})
# Access denied, sharing violation, lock violation, and the three steps of ReplaceFileW.
_LOCKED_WINERRORS = frozenset({5, 32, 33, 1175, 1176, 1177})


def is_locked(error: BaseException) -> bool:
    """Return whether the error means that the file is locked, so that a retry may succeed."""
    return isinstance(error, OSError) and (
        error.errno in _LOCKED_ERRNOS or getattr(error, "winerror", None) in _LOCKED_WINERRORS
    )


# Cached, because each Retrying object is a reference cycle. Its state is thread-local.
@lru_cache(maxsize=2)
def retry_while_locked(wait: Callable[[float], None] = sleep) -> Retrying:
    """Return a retry policy for locked files, which re-raises the last error when it gives up."""
    from tenacity import Retrying, retry_if_exception, stop_after_attempt, wait_chain, wait_fixed

    return Retrying(
        retry=retry_if_exception(is_locked),
        wait=wait_chain(*map(wait_fixed, RETRY_DELAYS_S)),
        stop=stop_after_attempt(len(RETRY_DELAYS_S) + 1),
        sleep=wait,
        reraise=True,
    )


def open_with_retries(path: str) -> BinaryIO:
    """Open a file for reading, waiting up to 2.5 s while another process has exclusive access."""
    try:
        return open_to_read(path)
    except OSError as error:
        if not is_sharing_violation(error):
            raise
    return retry_while_locked()(open_to_read, path)


def rename_with_retries(rename: Callable[[str, str], object], old: str, new: str) -> None:
    """Call ``rename(old, new)``, retrying for up to 2.5 s while either file is locked."""
    call_with_retries(partial(rename, old, new))


def call_with_retries(call: Callable[[], Result], wait: Callable[[float], None] = sleep) -> Result:
    """Run a file operation, retrying for up to 2.5 s while another process has the file locked."""
    # Make the first attempt without tenacity, because importing it slows down startup.
    try:
        return call()
    except OSError as error:
        if not is_locked(error):
            raise
        first_errors = [error]

    def retry() -> Result:
        if first_errors:
            raise first_errors.pop()  # Replay the first failure, so that tenacity waits first.
        return call()

    return retry_while_locked(wait)(retry)


def is_sharing_violation(error: BaseException) -> bool:
    """Return whether the error is a Windows sharing or lock violation."""
    return getattr(error, "winerror", None) in {32, 33}

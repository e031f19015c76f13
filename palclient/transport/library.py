"""The only import of httpx and httpcore, whose successors have the same interface.

Importing takes time and descriptors. So all that a call needs is imported here, on the caller's
thread and before its first deadline.
"""

from __future__ import annotations

import encodings.idna  # noqa: F401 - ``socket`` loads it for the first connection
import logging
from typing import Any

import httpcore
import httpx

from palclient.transport.remote_exchange import current_exchange

__all__ = ["httpcore", "httpx"]

# httpcore does not log our calls: a handler may block, and even the test of the level takes a lock
# that the application may hold. Neither must delay a renewal. The runners log each call themselves.
_logger: Any = logging.getLogger(f"{httpcore.__name__}.http11")
_is_enabled = _logger.isEnabledFor
_logger.isEnabledFor = lambda level: current_exchange.get(None) is None and _is_enabled(level)

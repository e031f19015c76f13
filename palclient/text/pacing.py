"""Mark the places where a long computation may let a license server respond to its clients.

They have no effect unless the code runs under `palserver.background`, so the same functions also
serve applications, takeovers and the command line at full speed.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextvars import ContextVar
from typing import TypeVar

Item = TypeVar("Item")

CHECKPOINT: ContextVar[Callable[[], None] | None] = ContextVar("checkpoint", default=None)
"""Blocks while it is the event loop's turn. Only set in a background job's thread."""


def paced(items: Iterable[Item]) -> Iterable[Item]:
    """Iterate with a checkpoint before each item. Do not hold a lock that the event loop needs."""
    checkpoint = CHECKPOINT.get()
    return _iter_with_checkpoints(items, checkpoint) if checkpoint else items


def _iter_with_checkpoints(items: Iterable[Item], checkpoint: Callable[[], None]) -> Iterator[Item]:
    for item in items:
        checkpoint()
        yield item

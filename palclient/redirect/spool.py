"""Keep an item for each file of a large run in a temporary file, not in memory."""

from __future__ import annotations

import atexit
import heapq
import os
import pickle
import weakref
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from itertools import islice
from typing import IO, Any, Generic, Protocol, TypeVar

Item = TypeVar("Item")
Item_co = TypeVar("Item_co", covariant=True)

BATCH = 2048  # items that are sorted and written at once; the changes of this many files take 2 MB
_BLOCK = 32  # items that are read at once; a sorted spool holds this many of each batch


class Items(Protocol[Item_co]):
    """What can be counted and read several times: a tuple, a `Spool`, a `View`."""

    def __len__(self) -> int:
        """Return the number of items."""

    def __iter__(self) -> Iterator[Item_co]:
        """Read the items from the first one."""


class View(Generic[Item]):
    """The ``length`` items that each call of ``read`` yields."""

    def __init__(self, length: int, read: Callable[[], Iterator[Item]]) -> None:
        self._length = length
        self._read = read

    def __len__(self) -> int:
        return self._length

    def __iter__(self) -> Iterator[Item]:
        return self._read()


class Spool(Generic[Item]):
    """Items in the order in which they were added, or sorted stably by ``key``. For one thread.

    Each full batch goes to a temporary file, which the system removes, also after a kill. A batch
    that cannot be written stays in memory.
    """

    def __init__(
        self, items: Iterable[Item] = (), *, key: Callable[[Item], Any] | None = None
    ) -> None:
        self._key = key
        self._file: IO[bytes] | None = None
        # The offset and size of each block of a batch, or the blocks themselves.
        self._batches: list[list[tuple[int, int]] | list[bytes]] = []
        self._rest: list[Item] = []
        self.extend(items)

    def __len__(self) -> int:
        return len(self._batches) * BATCH + len(self._rest)

    def __iter__(self) -> Iterator[Item]:
        if self._key is None:
            return self.since(0)
        parts = [*map(self._read, self._batches), self._sorted(self._rest)]
        return iter(heapq.merge(*parts, key=self._key))

    def since(self, start: int) -> Iterator[Item]:
        """Yield the items from position ``start`` on, if there is no ``key``."""
        first, skipped = divmod(start, BATCH)
        for batch in self._batches[first:]:
            yield from islice(self._read(batch[skipped // _BLOCK :]), skipped % _BLOCK, None)
            skipped = 0
        yield from self._rest[skipped:]

    def append(self, item: Item) -> None:
        """Add an item that can be pickled."""
        if len(self._rest) == BATCH:
            blocks = [pickle.dumps(each) for each in batched(self._sorted(self._rest), _BLOCK)]
            # In one statement: Ctrl-C must neither lose items nor double them.
            self._batches, self._rest = [*self._batches, self._write(blocks) or blocks], []
        self._rest.append(item)

    def extend(self, items: Iterable[Item]) -> None:
        """Add each item."""
        for item in items:
            self.append(item)

    def _sorted(self, items: list[Item]) -> list[Item]:
        return items if self._key is None else sorted(items, key=self._key)

    def _write(self, blocks: list[bytes]) -> list[tuple[int, int]]:
        """Return the offset and size of each block; nothing if they cannot be written."""
        places = []
        with suppress(OSError):
            if self._file is None:
                self._file = _open_temporary_file(self)
            start = end = self._file.seek(0, os.SEEK_END)
            for block in blocks:
                places.append((end, len(block)))
                end += len(block)
            if self._file.write(b"".join(blocks)) == end - start:
                return places
            self._file.truncate(start)
        return []

    def _read(self, batch: Iterable[tuple[int, int] | bytes]) -> Iterator[Item]:
        for block in batch:
            yield from pickle.loads(self._load(block))  # noqa: S301  # `append` wrote them

    def _load(self, block: tuple[int, int] | bytes) -> bytes:
        if isinstance(block, bytes):
            return block
        assert self._file is not None
        self._file.seek(block[0])
        return self._file.read(block[1])


def _open_temporary_file(owner: object) -> Any:
    """Return a file that is closed when ``owner`` is gone."""
    from tempfile import TemporaryFile

    file: Any = TemporaryFile(buffering=0)  # noqa: SIM115
    # Not weakref.finalize(): closing takes milliseconds, and Ctrl-C is lost if it comes while a
    # finalizer in Python runs. On Windows the file has such a wrapper.
    file.closer = weakref.ref(owner, getattr(file, "file", file).__exit__)
    # This also keeps the reference alive for longer than the owner.
    atexit.register(file.close)
    return file


def batched(items: Iterable[Item], size: int) -> Iterator[list[Item]]:
    """Yield lists of ``size`` items, and one of the rest, as Python 3.12's itertools does."""
    rest = iter(items)
    while batch := list(islice(rest, size)):
        yield batch

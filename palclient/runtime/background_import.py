"""Import modules on background threads, without endangering a fork or a waiting caller.

Both need to know which modules a thread is importing. Only importlib's private table of module
locks shows that. Without the table, a slow import counts as a hung one.
"""

from __future__ import annotations

import _thread
import importlib
import os
import sys
from collections.abc import Callable
from contextlib import suppress
from math import inf
from typing import Any

from palclient.platforms.clock import monotonic

_module_locks: dict[str, Any] = getattr(vars(importlib).get("_bootstrap"), "_module_locks", {})


class BackgroundImporter:
    """Imports modules on the calling background thread, and tracks its progress."""

    def __init__(self) -> None:
        self._attempted: set[Callable[[], None]] = set()
        self._thread_ids: set[int] = set()
        self._unfinished: list[str] = []
        self._progress_at = -inf

    def run_once(self, import_modules: Callable[[], None]) -> None:
        """Run a function's import statements. Failures are left to the code that needs them."""
        if import_modules in self._attempted:
            return
        thread_id = _thread.get_ident()
        self._thread_ids.add(thread_id)
        with suppress(Exception):  # A damaged module can raise anything.
            import_modules()
        self._progress_at = monotonic()
        self._thread_ids.discard(thread_id)
        self._attempted.add(import_modules)

    def poll_progress(self) -> float:
        """Return when an import, even a nested one, was last seen to start or finish."""
        unfinished = self._list_unfinished()
        if unfinished and unfinished != self._unfinished:
            self._unfinished = unfinished
            self._progress_at = monotonic()
        return self._progress_at

    def after_fork(self) -> None:
        """Undo the imports that a fork interrupted, or the child would wait for them forever."""
        for name in self._list_unfinished():
            _module_locks.pop(name, None)
            for loaded_name in tuple(sys.modules):
                if f"{loaded_name}.".startswith(f"{name}."):
                    del sys.modules[loaded_name]
        self._thread_ids.clear()

    def _list_unfinished(self) -> list[str]:
        return [
            name
            for name, lock_ref in _module_locks.copy().items()
            if getattr(lock_ref(), "owner", None) in self._thread_ids
        ]


importer = BackgroundImporter()

if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=importer.after_fork)

"""Find out whether the process that started this one as a worker still lives.

The workers of a process pool wait for work forever when their parent is killed. Their leases would
be renewed all that time.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable


def new_parent_check() -> Callable[[], bool]:
    """Return a function that returns whether the parent of this worker still lives.

    Workers are the children of ``multiprocessing`` and of loky (joblib). For any other process the
    function always returns True: its parent has no part in its work.
    """
    processes = sys.modules.get("multiprocessing.process")
    parent = None if processes is None else processes.parent_process()
    if parent is None:
        return lambda: True
    first_id = os.getppid()

    def is_alive() -> bool:
        # The system assigns orphans to another parent. Behind a fork server only the sentinel
        # tells; it is None in workers of loky.
        return (
            os.getppid() == first_id
            and (parent.sentinel is None or parent.is_alive())
            and (first_id == parent.pid or not _has_ended(parent.pid))
        )

    return is_alive


def _has_ended(process_id: int | None) -> bool:
    """Return whether there is no such process; False where the system does not say.

    It detects a parent that ended before the first checkout. Then the first parent seen is already
    the other one, and workers that were forked later keep the sentinel open.
    """
    # On Windows signal 0 is Ctrl-C, and the sentinel always tells.
    if sys.platform != "win32" and process_id is not None:
        try:
            os.kill(process_id, 0)
        except OSError as error:
            # Otherwise it belongs to another user.
            return isinstance(error, ProcessLookupError)
    return False

"""Fail any test in which a background job gets a live view or an iterator.

The event loop could resize the collection meanwhile. That only raises on a busy server, and never
on a simulated loop, which runs its jobs inline.
"""

from collections.abc import Iterator, MappingView
from functools import partial, wraps

from palserver import background

PRIVATE_DATA_READERS = {"_decode_backup", "_search_features"}
"""Jobs and generators whose collections the event loop never modifies."""

violations = []
"""Checked after each test, because a task or an error handler may swallow the exception."""


def install():
    """Wrap `run_in_background`. Call this before importing the modules that use it."""
    run_unguarded = background.run_in_background

    @wraps(run_unguarded)
    async def run_guarded(function, *arguments):
        job = partial(function, *arguments)  # This also unpacks a partial.
        for value in (*job.args, *job.keywords.values()):
            names = {getattr(reader, "__name__", "") for reader in (job.func, value)}
            if isinstance(value, MappingView | Iterator) and not names & PRIVATE_DATA_READERS:
                violations.append(f"{job.func} got a live {type(value).__name__}. Pass a copy.")
                raise TypeError(violations[-1])
        return await run_unguarded(function, *arguments)

    background.run_in_background = run_guarded


def pop_violations():
    """Return and clear the violations since the last call."""
    messages = violations.copy()
    violations.clear()
    return messages

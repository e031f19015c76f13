"""Let the pytest fixtures replace the user's state directory if a test clears the environment."""

from collections.abc import Callable
from pathlib import Path

root_finder: Callable[[], Path | None] | None = None  # Set by the fixtures.


def find_fixture_state_root() -> Path | None:
    """Return the parent of the state directories, or None if the environment determines it."""
    find_root = root_finder  # Another thread may reset it.
    return find_root() if find_root else None

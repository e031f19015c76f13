"""Helpers that write a test server's files and inspect its output."""

from typing import NamedTuple


class CommandResult(NamedTuple):
    """A command's exit code, and its stdout followed by its stderr."""

    exit_code: int
    output: str

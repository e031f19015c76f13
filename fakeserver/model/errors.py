"""The fake triad's exception class and node exit codes."""

from __future__ import annotations

from palclient.errors import PalError

EXIT_FAILED = 1
EXIT_REJECTED = 2


class FakeTriadError(PalError):
    """An operation on the fake triad failed."""

"""The error of the fake triad, and the exit codes of a node."""

from __future__ import annotations

from palclient.errors import PalError

EXIT_FAILED = 1
EXIT_REJECTED = 2


class FakeTriadError(PalError):
    """An operation on the fake triad failed."""

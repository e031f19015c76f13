"""The registry of Windows. Other systems have none."""

from __future__ import annotations

import sys
from typing import Protocol


class Registry(Protocol):
    r"""Keys are written as regedit shows them on 64-bit Windows, below HKLM, HKCU or HKU.

    So ``HKLM\SOFTWARE\WOW6432Node`` is the view of 32-bit programs, whichever Python this is.
    All functions may raise OSError.
    """

    def read(self, key: str) -> dict[str, object]:
        """Return the values by their names, none for a missing key. Texts are not expanded."""

    def replace(self, key: str, name: str, text: str) -> None:
        """Give an existing value another text, and keep its type."""

    def get_user(self) -> str:
        """Return the SID of the user whose keys are HKCU."""

    def list_users(self) -> list[str]:
        """Return the SIDs of the people whose keys are below HKU: those who are logged on."""

    def announce_environment(self) -> None:
        """Tell Explorer to give the stored variables to the programs that it starts from now on."""


def get_registry() -> Registry | None:
    """Return the registry of this computer, if it has one."""
    if sys.platform == "win32":
        from palclient.platforms.windows import registry

        return registry
    return None

"""The functions of `palclient.platforms.registry.Registry`."""

from __future__ import annotations

import os
import re
import sys
import winreg
from collections.abc import Callable, Iterator
from ctypes.wintypes import HWND, LPARAM, LPCWSTR, LPVOID, UINT, WPARAM
from itertools import count
from typing import TypeVar

assert sys.platform == "win32"

from palclient.platforms.windows.access_lists import read_user_sid
from palclient.platforms.windows.api import declare

Item = TypeVar("Item")

_ROOTS = {
    "HKLM": winreg.HKEY_LOCAL_MACHINE,
    "HKCU": winreg.HKEY_CURRENT_USER,
    "HKU": winreg.HKEY_USERS,
}
_VIEW_32 = "\\WOW6432Node"
_NO_MORE_ITEMS = 259
# Local and domain accounts, and those of Entra ID.
_PERSON = re.compile(r"S-1-(?:5-21|12-1)(?:-[0-9]+)+")
_ALL_WINDOWS, _SETTING_CHANGE, _UNLESS_HUNG, _WINDOW_LIMIT_MS = 0xFFFF, 0x1A, 2, 1000


def read(key: str) -> dict[str, object]:
    """Return the values of a key."""
    try:
        with _open(key, winreg.KEY_QUERY_VALUE) as handle:
            return {name: data for name, data, _ in _list(lambda n: winreg.EnumValue(handle, n))}
    except FileNotFoundError:
        return {}


def replace(key: str, name: str, text: str) -> None:
    """Set the text of an existing value."""
    with _open(key, winreg.KEY_QUERY_VALUE | winreg.KEY_SET_VALUE) as handle:
        winreg.SetValueEx(handle, name, 0, winreg.QueryValueEx(handle, name)[1], text)


def get_user() -> str:
    """Return the SID of this user."""
    return read_user_sid()


def list_users() -> list[str]:
    """Return the SIDs of the people who are logged on."""
    return list(filter(_PERSON.fullmatch, _list(lambda n: winreg.EnumKey(winreg.HKEY_USERS, n))))


def announce_environment() -> None:
    """Send WM_SETTINGCHANGE to the windows of this session."""
    send = declare(
        "user32.SendMessageTimeoutW", LPARAM, HWND, UINT, WPARAM, LPCWSTR, UINT, UINT, LPVOID
    )
    send(_ALL_WINDOWS, _SETTING_CHANGE, 0, "Environment", _UNLESS_HUNG, _WINDOW_LIMIT_MS, None)


def _open(key: str, access: int) -> winreg.HKEYType:
    root, _, path = key.partition("\\")
    if _VIEW_32 not in path:
        return winreg.OpenKey(_ROOTS[root], path, 0, access | winreg.KEY_WOW64_64KEY)
    # 32-bit Windows ignores the flag, and would show its only view a second time.
    if sys.maxsize < 2**32 and "PROCESSOR_ARCHITEW6432" not in os.environ:
        raise FileNotFoundError(key)
    path = path.replace(_VIEW_32, "")
    return winreg.OpenKey(_ROOTS[root], path, 0, access | winreg.KEY_WOW64_32KEY)


def _list(get: Callable[[int], Item]) -> Iterator[Item]:
    try:
        yield from map(get, count())
    except OSError as error:
        if error.winerror != _NO_MORE_ITEMS:
            raise

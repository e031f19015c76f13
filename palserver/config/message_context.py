"""Adapt warnings and errors to how the server is configured.

Messages refer to a setting by its command-line flag, such as ``--listen``. If the server has a
settings file, they are reworded to use the INI key, such as ``listen``.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager

from palclient.errors import PalError
from palclient.platforms.ownership import get_current_account
from palserver.config.settings import Settings

# Text in backticks is a command and is left alone. A value is a placeholder, a number, an address
# or a role.
_FLAG = re.compile(
    r"`[^`]*`|(?<![^\s(])--(?P<key>[a-z][a-z-]*)"
    r"(?: (?P<value>[A-Z]{3,}(?:,[A-Z]+)*\b|\d+(?:\.\d+)*|::|\[::\]:\d+"
    r"|primary|secondary|tertiary))?"
)


def replace_flags_with_ini_keys(text: str, settings: Settings) -> str:
    """Reword a message to refer to the settings file, if there is one, instead of to flags.

    For example, "Add --listen 0.0.0.0" becomes "Add listen = 0.0.0.0 in palserver.ini". Only the
    last flag is followed by the file name.
    """
    if not settings.config:
        return text
    flags = [
        match for match in _FLAG.finditer(text) if settings.is_controlled_by_ini(match["key"] or "")
    ]
    file_suffix = f" in {settings.config.name}"
    for flag in reversed(flags):
        setting = " = ".join(filter(None, flag.groups()))
        text = f"{text[: flag.start()]}{setting}{file_suffix}{text[flag.end() :]}"
        file_suffix = ""
    return text


@contextmanager
def reword_errors(settings: Settings) -> Iterator[None]:
    """Re-raise a PalError with its text adapted to the server's setup.

    Flags are replaced with INI keys where the settings file applies. Permission errors also name
    the current account, because a service may be unable to read a file that the administrator can.
    """
    try:
        yield
    except PalError as error:
        message = replace_flags_with_ini_keys(error.message, settings)
        if _caused_by_permission_error(error):
            account_hint = f" The current account is {get_current_account()}."
            if account_hint not in message:
                message += account_hint
        error.args = (message,)
        error.advice = replace_flags_with_ini_keys(error.advice, settings)
        raise


def _caused_by_permission_error(error: BaseException | None) -> bool:
    return error is not None and (
        isinstance(error, PermissionError) or _caused_by_permission_error(error.__cause__)
    )

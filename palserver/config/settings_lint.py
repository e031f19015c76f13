"""Warn about settings that are valid but probably mistaken.

For example, ``state-dir = ~/state`` creates a directory named ``~``. Such a value is neither
rejected nor corrected, because the server may already have stored its seats there.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from palclient.text.excerpt import format_excerpt
from palclient.text.lexical import parse_ipv6
from palserver.config.settings import INI_KEYS, Settings, strip_directories
from palserver.model.alerts import Alert

_SEPARATE_LINES_ADVICE = "Make sure that each setting is on its own line."

_match_hostname = re.compile(r"(?![\w.-]{255})[\w-]{1,63}(?:\.[\w-]{1,63})*\.?", re.ASCII).fullmatch
_find_unexpanded_variable = re.compile(
    r"^~[\w.-]*|\$(?:env:|\{)?[A-Za-z_]\w*\}?|%[A-Za-z_][\w()]*%"
).search
_find_ini_assignment = re.compile(rf"(?:{'|'.join(INI_KEYS).replace('-', '[-_]')})\s*=").search


def is_bare_host(text: str) -> bool:
    """Return whether ``text`` is a host name or IP address with no scheme, port or path."""
    return bool(_match_hostname(text) or parse_ipv6(text.strip("[]")))


def lint_settings(settings: Settings) -> Iterator[Alert]:
    """Yield warnings about misplaced keys, and typos in alias, etcd-prefix and state-dir."""
    for error in settings.origin.misplaced_keys if settings.origin else ():
        text = strip_directories(f"{error.message} {error.advice}", settings)
        yield Alert(kind="flags", text=text)
    for alias in settings.alias:
        if not is_bare_host(alias):
            # Clients can see the warning, so redact any credentials in a URL.
            redacted = format_excerpt(re.sub(r"[^/]*@", "***@", alias))
            advice = "Specify only the name, without a scheme, port or trailing punctuation."
            if "=" in alias:
                advice = _SEPARATE_LINES_ADVICE
            problem = f'The alias "{redacted}" is not a valid host name and has no effect.'
            yield Alert(kind="flags", text=f"{problem} {advice}")
    if _find_ini_assignment(settings.etcd_prefix or ""):
        problem = "The value of --etcd-prefix contains another setting."
        yield Alert(kind="flags", text=f"{problem} {_SEPARATE_LINES_ADVICE}")
    yield from lint_state_dir(settings)


def lint_state_dir(settings: Settings) -> Iterator[Alert]:
    """Warn if the state directory is probably not the one that the administrator intended.

    Either ``--state-dir`` overrides the settings file, or the path contains an unexpanded ``~`` or
    ``$HOME``, or another setting such as ``ttl=30``.
    """
    if settings.config and settings.origin and "state-dir" in settings.origin.overridden_keys:
        text = (
            f"state-dir in {settings.config.name} has no effect because --state-dir overrides it."
            " Seats and history are stored in the directory given on the command line. For a"
            " service, rerun `palserver service --install` without that flag."
        )
        yield Alert(kind="flags", text=text)
    for part in _user_supplied_path_parts(settings):
        if match := _find_unexpanded_variable(part):
            problem = f"contains {format_excerpt(match[0])}, which is not expanded"
            advice = "Specify the full path."
        elif _find_ini_assignment(part):
            problem = "contains another setting"
            advice = _SEPARATE_LINES_ADVICE
        else:
            continue
        caveat = "To keep any existing seat data, stop the server and move the directory."
        yield Alert(kind="flags", text=f"The value of --state-dir {problem}. {advice} {caveat}")
        return


def _user_supplied_path_parts(settings: Settings) -> tuple[str, ...]:
    """Return the components of the state directory's path that the administrator typed.

    For ``/etc/pal/palserver.ini`` and ``/etc/pal/~/state``, these are ``~`` and ``state``. If the
    path is outside the settings file's directory, all components are returned.
    """
    with suppress(ValueError):
        return settings.state_dir.relative_to((settings.config or Path()).parent).parts
    return settings.state_dir.parts[1:]

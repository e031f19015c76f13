"""Warn of settings that are valid, but do not do what the administrator must have meant.

An example is ``state-dir = ~/state``, which makes a folder with the name ``~``. Such a value is
neither refused nor corrected, since a server that has run with it has stored its seats in that very
folder.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from palclient.text.excerpt import format_excerpt
from palclient.text.lexical import parse_ipv6
from palserver.config.settings import INI_KEYS, Settings
from palserver.model.alerts import Alert

_GLUED = "If two settings share a line, give each its own."

_match_name = re.compile(r"(?![\w.-]{255})[\w-]{1,63}(?:\.[\w-]{1,63})*\.?", re.ASCII).fullmatch
_find_unexpanded = re.compile(r"^~[\w.-]*|\$(?:env:|\{)?[A-Za-z_]\w*\}?|%[A-Za-z_][\w()]*%").search
_find_key = re.compile(rf"(?:{'|'.join(INI_KEYS).replace('-', '[-_]')})\s*=").search


def is_bare_host(text: str) -> bool:
    """Return whether a text is a bare host name or IP address, without a scheme, port or path."""
    return bool(_match_name(text) or parse_ipv6(text.strip("[]")))


def lint_settings(settings: Settings) -> Iterator[Alert]:
    """Yield a warning for each ``alias``, ``etcd-prefix`` or ``state-dir`` that looks wrong."""
    for word in settings.alias:
        if not is_bare_host(word):
            # Clients see the warning, and a URL may have a password.
            shown = format_excerpt(re.sub(r"[^/]*@", "***@", word))
            advice = "Write only the name, without a scheme, a port or a sign after it."
            what = f'The alias "{shown}" is no host name, and has no effect.'
            yield Alert(kind="flags", text=f"{what} {_GLUED if '=' in word else advice}")
    if _find_key(settings.etcd_prefix or ""):
        yield Alert(kind="flags", text=f"Another setting is part of --etcd-prefix. {_GLUED}")
    yield from lint_state_dir(settings)


def lint_state_dir(settings: Settings) -> Iterator[Alert]:
    """Warn if the state folder is probably not the one that the administrator has meant.

    One case is a ``--state-dir`` flag that overrides ``state-dir`` in the settings file. The other
    is a path that contains an unexpanded ``~`` or ``$HOME``, or another setting such as ``ttl=30``.
    """
    if settings.config and settings.origin and "state-dir" in settings.origin.overridden_keys:
        text = (
            f"state-dir in {settings.config.name} has no effect, since the flag --state-dir"
            " outranks it: the seats and the history are those of the flag's folder. A service has"
            " that flag from its installation; repeat `palserver service --install` without it."
        )
        yield Alert(kind="flags", text=text)
    for name in _written_parts(settings):
        if found := _find_unexpanded(name):
            what = f"is not expanded, so a folder has {format_excerpt(found[0])} in its name"
            advice = "Write the whole path."
        elif _find_key(name):
            what = "has another setting in the name of its folder"
            advice = _GLUED
        else:
            continue
        move = "If that folder has seats, stop the server and move it."
        yield Alert(kind="flags", text=f"The value of --state-dir {what}. {advice} {move}")
        return


def _written_parts(settings: Settings) -> tuple[str, ...]:
    """Return the parts of the state folder's path that the administrator has typed.

    For example, with the settings file ``/etc/pal/palserver.ini`` and the state folder
    ``/etc/pal/~/state``, they are ``~`` and ``state``. For a state folder that is not below the
    settings file's folder, they are all parts of its path.
    """
    with suppress(ValueError):
        return settings.state_dir.relative_to((settings.config or Path()).parent).parts
    return settings.state_dir.parts[1:]

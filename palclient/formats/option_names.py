"""Whom the TYPE and NAME of a line of an options file mean."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from fnmatch import fnmatchcase

from palclient.formats.lexical import list_spellings

GROUP_TYPES = ("GROUP", "HOST_GROUP")
# What of a client each type names.
_MEMBERS = {
    "USER": ("user",),
    "HOST": ("host", "address"),
    "DISPLAY": ("display",),
    "INTERNET": ("address",),
    "PROJECT": ("project",),
    "GROUP": ("user",),
    "HOST_GROUP": ("host", "address"),
}


class _Names:
    """Names in which ``*`` matches any text. A group may have all users of a site."""

    def __init__(self, names: Iterable[str]) -> None:
        self._exact = {list_spellings(name)[0] for name in names}
        self._patterns = [
            name.replace("[", "[[]").replace("?", "[?]") for name in self._exact if "*" in name
        ]

    def __contains__(self, name: str) -> bool:
        return any(
            spelling in self._exact or any(fnmatchcase(spelling, each) for each in self._patterns)
            for spelling in list_spellings(name)
        )


class NameMatcher:
    """Matches clients with the lines of one file. ``groups`` has the members by type and name."""

    def __init__(
        self, groups: Mapping[tuple[str, str], Sequence[str]], *, ignores_group_case: bool
    ) -> None:
        self._groups = groups
        self._ignores_group_case = ignores_group_case
        self._read: dict[tuple[str, str], _Names] = {}

    def matches(self, kind: str | None, name: str | None, client: Mapping[str, str]) -> bool:
        """Return whether a client is meant. It may have user, host, display, address, project."""
        if kind is None or name is None:
            return False
        fold = str.lower if self._ignores_group_case and kind in GROUP_TYPES else str
        if (names := self._read.get((kind, name))) is None:
            # Letters are in IPv6 addresses only.
            one = name.lower() if kind == "INTERNET" else name
            listed = self._groups.get((kind, name), ()) if kind in GROUP_TYPES else (one,)
            names = self._read[kind, name] = _Names(map(fold, listed))
        own = filter(None, map(client.get, _MEMBERS.get(kind, ())))
        return any(fold(each) in names for each in own)

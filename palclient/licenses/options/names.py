"""Find the rules of an options file whose TYPE and NAME, such as ``HOST lab*``, match a client.

The names are indexed, so that a longer file does not slow down checkouts.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from fnmatch import fnmatchcase
from unicodedata import normalize

from palclient.licenses.options.addresses import (
    ADDRESS_TYPES,
    expand_ipv6_pattern,
    list_address_forms,
)
from palclient.text.lexical import list_host_spellings
from palclient.text.pacing import paced

GROUP_TYPES = ("GROUP", "HOST_GROUP")

RuleTarget = tuple[str, str]
"""The TYPE and NAME that a rule applies to, such as ``("USER", "ann")``."""

is_like_address = re.compile(r"[0-9]{1,3}\.|.*:").match
# Matches a local display: an empty one, an X11 display such as ``:0`` or
# ``localhost:10.0`` (through ssh), or the path of a socket or terminal.
_match_local_display = re.compile(r"\Z|(?:localhost|unix|127\.0\.0\.1)?(?=:)|(?=/)").match


def qualify_display(display: str, host: str) -> str:
    """Prefix a local display with its host name.

    >>> [qualify_display(name, "pc1") for name in ("", ":0", "localhost:10.0", "lab:0")]
    ['pc1', 'pc1:0', 'pc1:10.0', 'lab:0']
    """
    match = _match_local_display(display)
    return host + display[match.end() :] if match else display


class _ClientNameRuleIndex:
    """Maps names and ``*`` patterns to the rule targets that they belong to.

    For example, the target ``("GROUP", "staff")`` is stored under the name of each member.
    """

    def __init__(self) -> None:
        self._exact: defaultdict[str, list[RuleTarget]] = defaultdict(list)
        # Patterns are indexed by their literal prefix or suffix, whichever is longer. For example,
        # ``lab*`` is stored under 3 and "lab", and ``*.com`` under -4 and ".com".
        self._patterns: dict[int, dict[str, list[tuple[str, RuleTarget]]]] = {}

    def add(self, name: str, target: RuleTarget) -> None:
        """Index ``target`` under an exact name, or under a wildcard pattern's prefix or suffix."""
        if "*" not in name:
            self._exact[name].append(target)
            return
        prefix, *_, suffix = name.split("*")
        if len(prefix) >= len(suffix):
            affix = prefix
            length = len(prefix)
        else:
            affix = suffix
            length = -len(suffix)  # A negative length marks a suffix.
        pattern = name.replace("[", "[[]").replace("?", "[?]")  # Only * is special.
        self._patterns.setdefault(length, {}).setdefault(affix, []).append((pattern, target))

    def find(self, name: str) -> Iterator[RuleTarget]:
        """Yield the targets whose name or pattern matches ``name``."""
        yield from self._exact.get(name, ())
        for length, patterns_by_affix in self._patterns.items():
            affix = name[length:] if length < 0 else name[:length]
            for pattern, target in patterns_by_affix.get(affix, ()):
                if fnmatchcase(name, pattern):
                    yield target


class ClientNameMatcher:
    """Finds which of the ``targets``, such as ``("GROUP", "staff")``, match a client.

    ``groups`` has the members of each GROUP and HOST_GROUP. Unless ``has_exact_hosts`` is set,
    ``pc1`` also matches ``pc1.example.com``, and vice versa.
    """

    def __init__(
        self,
        targets: Iterable[RuleTarget],
        groups: Mapping[RuleTarget, Sequence[str]],
        *,
        ignores_group_case: bool,
        has_exact_hosts: bool,
    ) -> None:
        """Index each rule target by its own name or, for a group, by the names of its members.

        ``has_exact_hosts`` stops ``pc1`` from matching ``pc1.example.com``.
        """
        self._ignores_group_case = ignores_group_case
        self._has_exact_hosts = has_exact_hosts
        # One index per rule type. The second holds qualified host names without their domain.
        self._indexes: defaultdict[str, _ClientNameRuleIndex] = defaultdict(_ClientNameRuleIndex)
        self._short_name_indexes: defaultdict[str, _ClientNameRuleIndex] = defaultdict(
            _ClientNameRuleIndex
        )
        for target in dict.fromkeys(targets):
            kind, name = target
            members = groups.get(target, ()) if kind in GROUP_TYPES else (name,)
            for member in paced(members):
                # Clients are looked up under all spellings of their name, so one is enough here.
                canonical_name = list_host_spellings(self._normalize(kind, member))[0]
                patterns = [canonical_name]
                if kind in ADDRESS_TYPES:
                    patterns = expand_ipv6_pattern(canonical_name)
                for pattern in patterns:
                    self._indexes[kind].add(pattern, target)
                short_name = self._get_short_name(kind, canonical_name)
                if short_name and "*" not in short_name:
                    self._short_name_indexes[kind].add(short_name, target)

    def find(self, client: Mapping[str, str]) -> set[RuleTarget]:
        """Return the ``(type, name)`` rule targets that match a client.

        ``client`` may have the keys user, host, display, address and project.
        """
        matches: set[RuleTarget] = set()
        for kind, index in self._indexes.items():
            for value in filter(None, _get_client_values(kind, client)):
                name = self._normalize(kind, value)
                for spelling in list_address_forms(name):
                    matches.update(index.find(spelling))
                # Ignore the domain if either the rule or the client omits it.
                if short_name := self._get_short_name(kind, name):
                    matches.update(index.find(short_name))
                elif kind in self._short_name_indexes:
                    matches.update(self._short_name_indexes[kind].find(name))
        return matches

    def _normalize(self, kind: str, name: str) -> str:
        # IPv6 addresses are case-insensitive.
        ignores_case = kind == "INTERNET" or (self._ignores_group_case and kind in GROUP_TYPES)
        # macOS stores accents as separate characters.
        return normalize("NFC", name.lower() if ignores_case else name)

    def _get_short_name(self, kind: str, name: str) -> str:
        """Return ``pc1`` for the host name ``pc1.example.com``.

        Returns ``""`` if ``name`` has no domain or is not a host name, or if host names must match
        exactly.
        """
        if self._has_exact_hosts or kind not in {"HOST", "HOST_GROUP", "DISPLAY"}:
            return ""
        return name.partition(".")[0] if "." in name and not is_like_address(name) else ""


def _get_client_values(kind: str, client: Mapping[str, str]) -> tuple[str | None, ...]:
    """Return the client attributes that a rule of type ``kind`` is matched against."""
    match kind:
        case "USER" | "GROUP":
            return (client.get("user"),)
        case "HOST" | "HOST_GROUP":
            return client.get("host"), client.get("address")
        case "INTERNET":
            return (client.get("address"),)
        case "DISPLAY":
            display = client.get("display", "")
            qualified_display = qualify_display(display, client.get("host", ""))
            display_host = re.split("[:/]", qualified_display)[0]
            return display, qualified_display, display_host
    return (client.get("project"),)

"""Look up which rules of an options file apply to a feature and a client (G7).

A checkout must pass EXCLUDE, then INCLUDE where its feature has such a list, then MAX, then
RESERVE. The first two are decided here. The others depend on the held seats, so `allocation`
decides them.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from functools import lru_cache
from math import inf
from operator import attrgetter
from typing import NamedTuple

from palclient.licenses.options.names import RuleTarget, is_like_address
from palclient.licenses.options.reader import OptionRule, OptionsFile, make_matcher
from palclient.licenses.versions import version_key
from palserver.licensing.rules.reservations import ReserveLines
from palserver.model.addresses import plain_address
from palserver.model.license_lines import LicensedLine
from palserver.model.problems import Outcome, problem
from palserver.model.requests import ADDRESS_MEMBER, Checkout
from palserver.model.timing import HOUR_S

Holder = Mapping[str, object]
"""A client as the rules see it: its user, host, display and address."""

_MEMBERS = ("user", "host", "display", ADDRESS_MEMBER)
_line = attrgetter("line")

COUNTING = ("MAX", "RESERVE", "LINGER")
"""The keywords of the rules for which the server must count who holds which seats."""

DEFAULT_ADDRESS = "127.0.0.1"
"""The address of a client for which the server has noted none."""


class Limit(NamedTuple):
    """One limit from a MAX line: the holders that it names may together have ``seats`` seats.

    ``line`` is the line's number in the options file. A line for ALL_USERS or ALL_GROUPS makes a
    separate limit for each user or group.
    """

    line: int
    type: str
    name: str
    seats: int


class HolderKind(NamedTuple):
    """The MAX limits and the RESERVE lines that apply to a holder, in the order of the file."""

    limits: tuple[Limit, ...]
    reserves: ReserveLines


def rules_of(options: OptionsFile, lines: Mapping[str, Sequence[LicensedLine]]) -> OptionRules:
    """Return the rules of an options file for the pools with these license lines."""
    return OptionRules(
        options,
        {name: _versions_for_rules(pool) for name, pool in lines.items()},
        # The rules of a suite apply to the seats that its components take of it.
        {name: {line.package for line in pool if not line.suite} for name, pool in lines.items()},
        {name: {line.suite for line in pool if line.suite} for name, pool in lines.items()},
    )


def _versions_for_rules(pool: Sequence[LicensedLine]) -> set[str]:
    """Return the versions of a pool's license lines that a rule with ``VERSION=`` may name.

    A rule such as ``MAX 2 DRAW:VERSION=2.0 USER ann`` applies to the whole pool if its version is
    in the result, and is ignored otherwise. The versions of rivals are left out. So a rule for a
    rival's version cannot restrict the users of the winning order.
    """
    return {line.version for line in pool if not line.rival} or {line.version for line in pool}


class OptionRules:
    """Looks up the rules of an options file that apply to a feature and a holder.

    Args:
        options: The options file.
        versions: For each feature, the versions of its license lines. A rule for one version, such
            as ``DRAW:VERSION=8.0``, applies to all seats of the feature if the version is listed
            here, and is otherwise ignored.
        packages: For each feature, the packages that contain it and are not suites. A rule for such
            a package applies to the feature too.
        suites: For each feature, the suites that contain it. A RESERVE line for a suite also
            reserves seats of the feature, since the suite's seat alone would be useless.
    """

    def __init__(
        self,
        options: OptionsFile,
        versions: Mapping[str, Collection[str]],
        packages: Mapping[str, Collection[str]] | None = None,
        suites: Mapping[str, Collection[str]] | None = None,
    ) -> None:
        self._versions = {name: set(map(version_key, each)) for name, each in versions.items()}
        self._packages = packages or {}
        self._suites = suites or {}
        self._by_keyword: dict[tuple[str | None, str], list[OptionRule]] = {}
        self._by_target: dict[tuple[str | None, str, RuleTarget], list[OptionRule]] = {}
        self._for_each: dict[str | None, list[OptionRule]] = {}
        for rule in filter(self._covers_version, options.enforced_rules):
            self._by_keyword.setdefault((rule.feature, rule.keyword), []).append(rule)
            if rule.limits_each:
                self._for_each.setdefault(rule.feature, []).append(rule)
            elif rule.type and rule.name:
                key = rule.feature, rule.keyword, (rule.type, rule.name)
                self._by_target.setdefault(key, []).append(rule)
        groups = [(group.kind, group.name) for group in options.groups if self._for_each]
        self._matcher = make_matcher(options, [*(key[2] for key in self._by_target), *groups])
        # Whether any rule depends on who holds what.
        self.needs_counts = any(rule.keyword in COUNTING for rule in options.rules)
        self._targets = lru_cache(maxsize=10_000)(self._find_targets)
        self._kind = lru_cache(maxsize=10_000)(self._find_kind)
        self._rules_for = lru_cache(maxsize=10_000)(self._find_rules)
        self.reserved_of_any_version = lru_cache(maxsize=10_000)(self._sum_reserved)

    def refusal(self, feature: str, holder: Holder) -> Outcome | None:
        """Return a refusal if EXCLUDE or INCLUDE bars this holder from a feature, or else None."""
        return self._barred(feature, holder, ("EXCLUDE", "EXCLUDEALL"), ("INCLUDE", "INCLUDEALL"))

    def _barred(
        self, feature: str, holder: Holder, exclude: tuple[str, ...], include: tuple[str, ...]
    ) -> Outcome | None:
        """Return a refusal if the rules with these keywords bar a holder; otherwise None.

        A holder is barred if a rule with a keyword in ``exclude`` names it. It is also barred if
        the feature has rules with a keyword in ``include``, and none of them names it.
        """
        excluded = self._rules_for(feature, *exclude)
        included = self._rules_for(feature, *include)
        if not (excluded or included):
            return None
        targets = self._targets(*map(holder.get, _MEMBERS))
        if rule := min(self._matching(feature, exclude, targets), key=_line, default=None):
            detail = f"Line {rule.line} of the options file excludes {rule.type} {rule.name}."
            return problem("excluded", detail, feature=feature)
        if included and not any(self._matching(feature, include, targets)):
            lines = ", ".join(str(rule.line) for rule in included[:10])
            detail = f"The options file includes only others (line {lines})."
            return problem("not-included", detail, feature=feature)
        return None

    def borrow_refusal(self, feature: str, holder: Holder) -> Outcome | None:
        """Refuse a holder whom EXCLUDE_BORROW or INCLUDE_BORROW bars from borrowing."""
        return self._barred(feature, holder, ("EXCLUDE_BORROW",), ("INCLUDE_BORROW",))

    def max_borrow_s(self, feature: str) -> float:
        """Return the longest loan that MAX_BORROW_HOURS allows, in seconds; infinite without it.

        If the options file has several such lines for the feature, the last line counts.
        """
        rules = self._rules_for(feature, "MAX_BORROW_HOURS")
        return (rules[-1].count or 0) * HOUR_S if rules else inf

    def max_overdraft(self, feature: str) -> int | None:
        """How many seats of OVERDRAFT may be used (MAX_OVERDRAFT); None for all."""
        rules = self._rules_for(feature, "MAX_OVERDRAFT")
        return min([rule.count or 0 for rule in rules], default=None)

    def borrow_lowwater(self, feature: str) -> OptionRule | None:
        """Return the feature's BORROW_LOWWATER rule with the highest count; None if it has none."""
        rules = self._rules_for(feature, "BORROW_LOWWATER")
        return max(rules, key=lambda rule: rule.count or 0, default=None)

    def reservations(self, feature: str) -> Sequence[OptionRule]:
        """The RESERVE lines of a feature."""
        return self._rules_for(feature, "RESERVE")

    def _sum_reserved(self, feature: str) -> int:
        """Add up the seats of the RESERVE lines for a feature.

        Two kinds of line are left out: lines with ``VERSION=``, and lines that name a suite of
        which the feature is a component.
        """
        suites = self._suites.get(feature, ())
        rules = [each for each in self.reservations(feature) if each.feature not in suites]
        return sum(rule.count or 0 for rule in rules if rule.qualifier is None)

    def is_counting(self, feature: str) -> bool:
        """Whether the feature has a MAX or RESERVE rule, so that its holders must be counted."""
        return bool(self._rules_for(feature, "MAX", "RESERVE"))

    def needs_counts_of(self, feature: str) -> bool:
        """Whether the feature has a MAX, RESERVE or LINGER rule."""
        return bool(self._rules_for(feature, *COUNTING))

    def kind(self, feature: str, holder: Holder) -> HolderKind:
        """Return the MAX limits and the RESERVE lines of a feature that apply to this holder.

        A MAX line that names a user exempts that user from later MAX lines for ALL_USERS. The same
        holds for a group and ALL_GROUPS. For example, with ``MAX 5 DRAW USER ann`` above ``MAX 2
        DRAW USER ALL_USERS``, ann may have 5 seats. With the two lines swapped, both limits apply,
        and she may have 2.
        """
        return self._kind(feature, *map(holder.get, _MEMBERS))

    def _find_targets(self, *values: object) -> Collection[RuleTarget]:
        """Return the pairs of type and name in the options file that match a client.

        Examples are ``("USER", "ann")`` and ``("GROUP", "staff")``. ``values`` are the client's
        user, host, display and address.
        """
        return tuple(self._matcher.find(_describe(dict(zip(_MEMBERS, values, strict=True)))))

    def _find_kind(self, feature: str, *values: object) -> HolderKind:
        targets = self._targets(*values)
        for_each = [
            r for name in self._scopes(feature, "MAX") for r in self._for_each.get(name, ())
        ]
        limits = []
        # A MAX for a user or a group takes the place of a later one for all of them.
        limited: set[RuleTarget] = set()
        for rule in sorted([*self._matching(feature, ["MAX"], targets), *for_each], key=_line):
            kind = rule.type or ""
            names = [rule.name or ""]
            if not rule.limits_each:
                limited.add((kind, str(values[0]) if kind == "USER" else names[0]))
            else:
                groups = sorted(name for other, name in targets if other == "GROUP")
                own = groups if kind == "GROUP" else [str(values[0])]
                names = [name for name in own if (kind, name) not in limited]
            limits += [Limit(rule.line, kind, name, rule.count or 0) for name in names]
        reserves = sorted(map(_line, self._matching(feature, ["RESERVE"], targets)))
        return HolderKind(tuple(limits), tuple(reserves))

    def linger_s(self, feature: str) -> float:
        """How long a returned seat stays taken (LINGER), in seconds."""
        rules = self._rules_for(feature, "LINGER")
        return float(rules[0].linger_s or 0) if rules else 0.0

    def idle_s(self, feature: str) -> float:
        """After how many idle seconds a client returns its seat; 0 for never.

        The last TIMEOUT of the feature counts, or else the last TIMEOUTALL.
        """
        rules = self._rules_for(feature, "TIMEOUT") or self._rules_for(feature, "TIMEOUTALL")
        return float(rules[-1].count or 0) if rules else 0.0

    def _scopes(self, feature: str, keyword: str) -> set[str | None]:
        """Return the names under which a rule with this ``keyword`` can apply to ``feature``.

        A rule applies if it names the feature itself, or a package that contains the feature. If
        that package is a suite, only its RESERVE rules apply. The set also contains None, for rules
        such as EXCLUDEALL that name no feature.
        """
        suites = self._suites.get(feature, ()) if keyword == "RESERVE" else ()
        return {feature, None, *self._packages.get(feature, ()), *suites}

    def _find_rules(self, feature: str, *keywords: str) -> Sequence[OptionRule]:
        keys = [(name, keyword) for keyword in keywords for name in self._scopes(feature, keyword)]
        return sorted([rule for key in keys for rule in self._by_keyword.get(key, ())], key=_line)

    def _matching(
        self, feature: str, keywords: Sequence[str], targets: Collection[RuleTarget]
    ) -> Iterator[OptionRule]:
        """Yield the feature's rules with one of these keywords that name one of ``targets``.

        A target is a type and a name, such as ``("USER", "ann")``.
        """
        for keyword in keywords:
            for name in self._scopes(feature, keyword):
                for target in targets:
                    yield from self._by_target.get((name, keyword, target), ())

    def _covers_version(self, rule: OptionRule) -> bool:
        if rule.qualifier is None:
            return True
        key, value = rule.qualifier
        return key == "VERSION" and version_key(value) in self._versions.get(rule.feature or "", ())


def _describe(holder: Holder) -> dict[str, str]:
    """Return a holder's user, host, display and address as strings, to compare with rules."""
    user, host, display, address = (str(holder.get(name) or "") for name in _MEMBERS)
    address = plain_address(address) or DEFAULT_ADDRESS
    # The client chooses its host name, so one that looks like an address proves nothing.
    if holder.get(ADDRESS_MEMBER) and is_like_address(host):
        host = ""
    return {"user": user, "host": host, "display": display, "address": address}


def describe_seen(request: Checkout) -> str:
    """Return a sentence for a denial: the user, host, address and version that the server saw."""
    user, host, display = (str(request.holder.get(name) or "") for name in _MEMBERS[:3])
    shown = f", display {display!r}" if display else ""
    address = plain_address(request.address) or DEFAULT_ADDRESS
    return (
        f"The server saw user {user!r}, host {host!r}{shown}, address {address},"
        f" version {request.version}."
    )

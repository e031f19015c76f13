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
from palserver.model.addresses import normalize_ip_address
from palserver.model.license_lines import PoolLine
from palserver.model.problems import ApiResponse, problem_response
from palserver.model.requests import ADDRESS_KEY, Checkout
from palserver.model.timing import HOUR_S

Holder = Mapping[str, object]
"""A client as the rules see it: its user, host, display and address."""

_CLIENT_FIELDS = ("user", "host", "display", ADDRESS_KEY)
_line_number = attrgetter("line")

COUNTED_KEYWORDS = ("MAX", "RESERVE", "LINGER")
"""The keywords of the rules for which the server must count who holds which seats."""

DEFAULT_ADDRESS = "127.0.0.1"
"""The address of a client for which the server has noted none."""


class MaxSeatLimit(NamedTuple):
    """One limit from a MAX line: the holders that it names may together have ``seats`` seats.

    ``line`` is the line's number in the options file. A line for ALL_USERS or ALL_GROUPS makes a
    separate limit for each user or group.
    """

    line: int
    type: str
    name: str
    seats: int


class HolderQuotas(NamedTuple):
    """The MAX limits and the RESERVE lines that apply to a holder, in the order of the file."""

    limits: tuple[MaxSeatLimit, ...]
    reserve_lines: ReserveLines


def build_option_rules(
    options: OptionsFile, lines: Mapping[str, Sequence[PoolLine]]
) -> OptionRules:
    """Return the rules of an options file for the pools with these license lines."""
    return OptionRules(
        options,
        {name: _versions_for_rules(pool) for name, pool in lines.items()},
        # The rules of a suite apply to the seats that its components take of it.
        {name: {line.package for line in pool if not line.suite} for name, pool in lines.items()},
        {name: {line.suite for line in pool if line.suite} for name, pool in lines.items()},
    )


def _versions_for_rules(pool: Sequence[PoolLine]) -> set[str]:
    """Return the versions of a pool's license lines that a rule with ``VERSION=`` may name.

    A rule such as ``MAX 2 DRAW:VERSION=2.0 USER ann`` applies to the whole pool if its version is
    in the result, and is ignored otherwise. The versions of rivals are left out. So a rule for a
    rival's version cannot restrict the users of the winning order.
    """
    return {line.version for line in pool if not line.overlap_rank} or {
        line.version for line in pool
    }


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
        self._default_max_rules: dict[str | None, list[OptionRule]] = {}
        for rule in filter(self._covers_version, options.enforced_rules):
            self._by_keyword.setdefault((rule.feature, rule.keyword), []).append(rule)
            if rule.limits_each:
                self._default_max_rules.setdefault(rule.feature, []).append(rule)
            elif rule.type and rule.name:
                key = rule.feature, rule.keyword, (rule.type, rule.name)
                self._by_target.setdefault(key, []).append(rule)
        groups = [(group.kind, group.name) for group in options.groups if self._default_max_rules]
        self._matcher = make_matcher(options, [*(key[2] for key in self._by_target), *groups])
        # Whether any rule depends on who holds what.
        self.needs_counts = any(rule.keyword in COUNTED_KEYWORDS for rule in options.rules)
        self._cached_targets = lru_cache(maxsize=10_000)(self._find_targets)
        self._cached_quotas = lru_cache(maxsize=10_000)(self._find_quotas)
        self._rules_for = lru_cache(maxsize=10_000)(self._find_rules)
        self.count_reserved_for_any_version = lru_cache(maxsize=10_000)(self._sum_reserved)

    def check_access(self, feature: str, holder: Holder) -> ApiResponse | None:
        """Return a refusal if EXCLUDE or INCLUDE bars this holder from a feature, or else None."""
        return self._check_access_lists(
            feature, holder, ("EXCLUDE", "EXCLUDEALL"), ("INCLUDE", "INCLUDEALL")
        )

    def _check_access_lists(
        self, feature: str, holder: Holder, exclude: tuple[str, ...], include: tuple[str, ...]
    ) -> ApiResponse | None:
        """Return a refusal if the rules with these keywords bar a holder; otherwise None.

        A holder is barred if a rule with a keyword in ``exclude`` names it. It is also barred if
        the feature has rules with a keyword in ``include``, and none of them names it.
        """
        excluded = self._rules_for(feature, *exclude)
        included = self._rules_for(feature, *include)
        if not (excluded or included):
            return None
        targets = self._cached_targets(*map(holder.get, _CLIENT_FIELDS))
        if rule := min(
            self._matching_rules(feature, exclude, targets), key=_line_number, default=None
        ):
            detail = f"Line {rule.line} of the options file excludes {rule.type} {rule.name}."
            return problem_response("excluded", detail, feature=feature)
        if included and not any(self._matching_rules(feature, include, targets)):
            lines = ", ".join(str(rule.line) for rule in included[:10])
            detail = f"The options file includes only others (line {lines})."
            return problem_response("not-included", detail, feature=feature)
        return None

    def check_borrow_access(self, feature: str, holder: Holder) -> ApiResponse | None:
        """Refuse a holder whom EXCLUDE_BORROW or INCLUDE_BORROW bars from borrowing."""
        return self._check_access_lists(feature, holder, ("EXCLUDE_BORROW",), ("INCLUDE_BORROW",))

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

    def reserve_rules(self, feature: str) -> Sequence[OptionRule]:
        """The RESERVE lines of a feature."""
        return self._rules_for(feature, "RESERVE")

    def _sum_reserved(self, feature: str) -> int:
        """Add up the seats of the RESERVE lines for a feature.

        Two kinds of line are left out: lines with ``VERSION=``, and lines that name a suite of
        which the feature is a component.
        """
        suites = self._suites.get(feature, ())
        rules = [each for each in self.reserve_rules(feature) if each.feature not in suites]
        return sum(rule.count or 0 for rule in rules if rule.qualifier is None)

    def has_max_or_reserve(self, feature: str) -> bool:
        """Whether the feature has a MAX or RESERVE rule, so that its holders must be counted."""
        return bool(self._rules_for(feature, "MAX", "RESERVE"))

    def needs_counts_for(self, feature: str) -> bool:
        """Whether the feature has a MAX, RESERVE or LINGER rule."""
        return bool(self._rules_for(feature, *COUNTED_KEYWORDS))

    def get_quotas(self, feature: str, holder: Holder) -> HolderQuotas:
        """Return the MAX limits and the RESERVE lines of a feature that apply to this holder.

        A MAX line that names a user exempts that user from later MAX lines for ALL_USERS. The same
        holds for a group and ALL_GROUPS. For example, with ``MAX 5 DRAW USER ann`` above ``MAX 2
        DRAW USER ALL_USERS``, ann may have 5 seats. With the two lines swapped, both limits apply,
        and she may have 2.
        """
        return self._cached_quotas(feature, *map(holder.get, _CLIENT_FIELDS))

    def _find_targets(self, *values: object) -> Collection[RuleTarget]:
        """Return the pairs of type and name in the options file that match a client.

        Examples are ``("USER", "ann")`` and ``("GROUP", "staff")``. ``values`` are the client's
        user, host, display and address.
        """
        return tuple(
            self._matcher.find(_normalize_client(dict(zip(_CLIENT_FIELDS, values, strict=True))))
        )

    def _find_quotas(self, feature: str, *values: object) -> HolderQuotas:
        targets = self._cached_targets(*values)
        for_each = [
            r
            for name in self._scopes(feature, "MAX")
            for r in self._default_max_rules.get(name, ())
        ]
        limits = []
        # A MAX for a user or a group takes the place of a later one for all of them.
        limited: set[RuleTarget] = set()
        for rule in sorted(
            [*self._matching_rules(feature, ["MAX"], targets), *for_each], key=_line_number
        ):
            kind = rule.type or ""
            names = [rule.name or ""]
            if not rule.limits_each:
                limited.add((kind, str(values[0]) if kind == "USER" else names[0]))
            else:
                groups = sorted(name for other, name in targets if other == "GROUP")
                own = groups if kind == "GROUP" else [str(values[0])]
                names = [name for name in own if (kind, name) not in limited]
            limits += [MaxSeatLimit(rule.line, kind, name, rule.count or 0) for name in names]
        reserves = sorted(map(_line_number, self._matching_rules(feature, ["RESERVE"], targets)))
        return HolderQuotas(tuple(limits), tuple(reserves))

    def linger_s(self, feature: str) -> float:
        """How long a returned seat stays taken (LINGER), in seconds."""
        rules = self._rules_for(feature, "LINGER")
        return float(rules[0].linger_s or 0) if rules else 0.0

    def idle_timeout_s(self, feature: str) -> float:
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
        return sorted(
            [rule for key in keys for rule in self._by_keyword.get(key, ())], key=_line_number
        )

    def _matching_rules(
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


def _normalize_client(holder: Holder) -> dict[str, str]:
    """Return a holder's user, host, display and address as strings, to compare with rules."""
    user, host, display, address = (str(holder.get(name) or "") for name in _CLIENT_FIELDS)
    address = normalize_ip_address(address) or DEFAULT_ADDRESS
    # The client chooses its host name, so one that looks like an address proves nothing.
    if holder.get(ADDRESS_KEY) and is_like_address(host):
        host = ""
    return {"user": user, "host": host, "display": display, "address": address}


def describe_requester(request: Checkout) -> str:
    """Return a sentence for a denial: the user, host, address and version that the server saw."""
    user, host, display = (str(request.holder.get(name) or "") for name in _CLIENT_FIELDS[:3])
    shown = f", display {display!r}" if display else ""
    address = normalize_ip_address(request.address) or DEFAULT_ADDRESS
    return (
        f"The server saw user {user!r}, host {host!r}{shown}, address {address},"
        f" version {request.version}."
    )

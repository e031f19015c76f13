"""Decide who may use or borrow a feature, and on which of its license lines.

The rules for a feature, for its packages and for all features form one denylist and one allowlist.
A rule with a qualifier, as in ``INCLUDE CAD:VERSION=2.0``, is only on the lists of the lines that
it selects. The denylist takes precedence, and an empty allowlist allows everyone.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from heapq import merge
from itertools import islice
from typing import NamedTuple

from palclient.licenses.options.name_forms import RuleTarget
from palclient.licenses.options.reader import OptionRule
from palclient.licenses.options.selection import PER_LINE_KEYWORDS
from palclient.text.pacing import paced
from palserver.licensing.rules.rule_scopes import Pools, Qualifier, find_selected_lines
from palserver.model.license_lines import LineKey, PoolLicenseLine
from palserver.model.problems import ApiResponse, problem_response

MAX_CITED_LINES = 10


class _Scope(NamedTuple):
    """What a rule is written for. ``feature`` is None for INCLUDEALL and EXCLUDEALL."""

    feature: str | None
    qualifier: Qualifier | None = None


_Scopes = frozenset[_Scope]


class AccessLists:
    """The INCLUDE and EXCLUDE rules, or their equivalents for borrowing.

    Each rule is stored once, under its scope. Merging the lists for each feature would copy every
    INCLUDEALL rule thousands of times. A client is given as the rule targets that match it.
    """

    def __init__(self, rules: Iterable[OptionRule], pools: Pools) -> None:
        """Index ``rules``, which `resolve_rules` has resolved against the ``pools``."""
        self._pools = pools
        self._exclusions = defaultdict[_Scope, dict[RuleTarget, OptionRule]](dict)
        self._inclusions = defaultdict[_Scope, set[RuleTarget]](set)
        self._inclusion_lines = defaultdict[_Scope, list[int]](list)
        # For each feature or package, the lines that each qualifier selects.
        self._selections = defaultdict[str, dict[_Scope, set[LineKey]]](dict)
        for rule in paced(rules):
            self._add(rule)
        self._scopes = {feature: self._map_scopes(feature) for feature in paced(pools)}
        self._distinct_scopes = {
            feature: list(dict.fromkeys(scopes.values()))
            for feature, scopes in self._scopes.items()
        }

    def _add(self, rule: OptionRule) -> None:
        qualifier = rule.qualifier if rule.keyword in PER_LINE_KEYWORDS else None
        scope = _Scope(rule.feature, qualifier)
        if rule.feature and qualifier and scope not in self._selections[rule.feature]:
            pool = self._pools[rule.feature]
            self._selections[rule.feature][scope] = find_selected_lines(qualifier, pool)
        target = rule.type or "", rule.name or ""
        if rule.keyword.startswith("EXCLUDE"):
            self._exclusions[scope].setdefault(target, rule)
        else:
            self._inclusions[scope].add(target)
            self._inclusion_lines[scope].append(rule.line)

    def _map_scopes(self, feature: str) -> dict[LineKey, _Scopes]:
        """Return the scopes whose rules apply to each of a feature's lines."""
        pool = self._pools[feature]
        # A suite has seats of its own, to which its rules apply. A plain package passes them on.
        packages = {line.package for line in pool if line.package and not line.suite}
        common = self._drop_unused(map(_Scope, (None, feature, *packages)))
        own_selections = self._selections.get(feature, {})
        scopes = {}
        for line in pool:
            selecting = [scope for scope, keys in own_selections.items() if line.key in keys]
            if line.origin and not line.suite:
                key = line.origin.line, line.origin.version
                selections = self._selections.get(line.package, {})
                selecting += [scope for scope, keys in selections.items() if key in keys]
            scopes[line.key] = common.union(selecting)
        return scopes

    def _drop_unused(self, scopes: Iterable[_Scope]) -> _Scopes:
        return frozenset(s for s in scopes if s in self._exclusions or s in self._inclusions)

    def _list_scopes(self, feature: str) -> Sequence[_Scopes]:
        """Return each combination of scopes that occurs on the feature's lines."""
        return self._distinct_scopes.get(feature) or [
            self._drop_unused([_Scope(None), _Scope(feature)])
        ]

    def has_rules(self, feature: str) -> bool:
        """Whether any rule applies to the feature."""
        return any(self._list_scopes(feature))

    def differs_by_line(self, feature: str) -> bool:
        """Whether the feature's lines have different lists."""
        return len(self._distinct_scopes.get(feature, ())) > 1

    def has_own_allowlist(self, feature: str, line: PoolLicenseLine) -> bool:
        """Whether an INCLUDE rule with a qualifier selects this line."""
        scopes = self._scopes[feature][line.key]
        return any(scope.qualifier and scope in self._inclusions for scope in scopes)

    def check(self, feature: str, targets: Collection[RuleTarget]) -> ApiResponse | None:
        """Return an error if the client may use none of the feature's lines."""
        errors = []
        for scopes in self._list_scopes(feature):
            error = self._check_scopes(feature, scopes, targets)
            if error is None:
                return None
            errors.append(error)
        # A client only counts as excluded if it is excluded from every line.
        return min(errors, key=is_exclusion)

    def check_line(
        self, feature: str, key: LineKey, targets: Collection[RuleTarget]
    ) -> ApiResponse | None:
        """Return an error if the client may not use one of the feature's lines."""
        return self._check_scopes(feature, self._scopes[feature][key], targets)

    def _check_scopes(
        self, feature: str, scopes: _Scopes, targets: Collection[RuleTarget]
    ) -> ApiResponse | None:
        denylists: list[Mapping[RuleTarget, OptionRule]] = [
            self._exclusions[scope] for scope in scopes if scope in self._exclusions
        ]
        matches = [rules[target] for rules in denylists for target in targets if target in rules]
        if matches:
            rule = min(matches, key=lambda rule: rule.line)
            detail = f"Line {rule.line} of the options file excludes {rule.type} {rule.name}."
            return problem_response("excluded", detail, feature=feature)
        allowlists = [scope for scope in scopes if scope in self._inclusions]
        if allowlists and all(self._inclusions[scope].isdisjoint(targets) for scope in allowlists):
            numbers = merge(*(self._inclusion_lines[scope] for scope in allowlists))
            lines = ", ".join(map(str, islice(numbers, MAX_CITED_LINES)))
            detail = f"This client is not on the include list in the options file (line {lines})."
            return problem_response("not-included", detail, feature=feature)
        return None


def is_exclusion(error: ApiResponse) -> bool:
    """Whether a denial comes from an EXCLUDE rule, rather than from an allowlist."""
    return str(error.body["type"]).endswith(":excluded")

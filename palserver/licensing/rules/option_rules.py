"""Look up the options file rules that apply to a feature and a client (G7).

A checkout must pass EXCLUDE, INCLUDE (if the feature has such rules), MAX and RESERVE, in that
order. The first two are checked here. The others depend on current usage, so `allocation` checks
them.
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
from palclient.text.pacing import paced
from palserver.licensing.rules.reservations import ReserveLines
from palserver.model.addresses import normalize_ip_address
from palserver.model.license_lines import PoolLicenseLine
from palserver.model.problems import ApiResponse, problem_response
from palserver.model.requests import ADDRESS_KEY, Checkout
from palserver.model.timing import HOUR_S

Holder = Mapping[str, object]
"""The client fields that rules match against: user, host, display and address."""

_CLIENT_FIELDS = ("user", "host", "display", ADDRESS_KEY)
_line_number = attrgetter("line")

COUNTED_KEYWORDS = ("MAX", "RESERVE", "LINGER")
"""The rules that require the server to count seats per holder."""

DEFAULT_ADDRESS = "127.0.0.1"
"""The address to assume for a client whose address was not recorded."""


class MaxSeatLimit(NamedTuple):
    """A quota from a MAX rule: the matching holders may use ``seats`` seats in total.

    ``line`` is the rule's line number. A rule for ALL_USERS or ALL_GROUPS creates a separate quota
    for each user or group.
    """

    line: int
    type: str
    name: str
    seats: int


class HolderQuotas(NamedTuple):
    """The MAX limits and RESERVE rules that apply to a holder, in file order."""

    limits: tuple[MaxSeatLimit, ...]
    reserve_lines: ReserveLines


def build_option_rules(
    options: OptionsFile, lines: Mapping[str, Sequence[PoolLicenseLine]]
) -> OptionsFileRuleIndex:
    """Index an options file's rules, resolving versions and packages against the license lines."""
    versions = {}
    packages = {}
    suites = {}
    for feature, pool in lines.items():
        versions[feature] = _versions_for_rules(pool)
        # A suite is a package with seats of its own. Its rules apply to those seats, whereas a
        # plain package's rules apply to each feature in it.
        packages[feature] = {line.package for line in pool if not line.suite}
        suites[feature] = {line.suite for line in pool if line.suite}
    return OptionsFileRuleIndex(options, versions, packages, suites)


def _versions_for_rules(pool: Sequence[PoolLicenseLine]) -> set[str]:
    """Return the versions for which a rule with ``VERSION=`` takes effect on this pool.

    Such a rule applies to the whole pool. Non-preferred overlapping orders are omitted, so that a
    rule for one of their versions cannot restrict the users of the preferred order.
    """
    preferred_versions = {line.version for line in pool if not line.overlap_rank}
    return preferred_versions or {line.version for line in pool}


class OptionsFileRuleIndex:
    """Looks up the options file rules that apply to a feature and a holder.

    Args:
        options: The options file.
        versions: The licensed versions of each feature. A rule such as ``DRAW:VERSION=8.0`` applies
            to all of the feature's seats if its version is listed, and is ignored otherwise.
        packages: The non-suite packages that contain each feature. Their rules apply to it too.
        suites: The suites that contain each feature. A RESERVE rule for a suite also reserves seats
            of the feature, because a suite seat alone would be useless.
    """

    def __init__(
        self,
        options: OptionsFile,
        versions: Mapping[str, Collection[str]],
        packages: Mapping[str, Collection[str]] | None = None,
        suites: Mapping[str, Collection[str]] | None = None,
    ) -> None:
        """Index the rules and set up caches, so that a checkout never scans the options file."""
        self._versions = {name: set(map(version_key, values)) for name, values in versions.items()}
        self._packages = packages or {}  # Product bundles.
        self._suites = suites or {}  # Bundles that also have a seat count of their own.
        # Rules by (feature, keyword), and by (feature, keyword, whom the rule applies to).
        self._by_keyword: dict[tuple[str | None, str], list[OptionRule]] = {}
        self._by_target: dict[tuple[str | None, str, RuleTarget], list[OptionRule]] = {}
        # Seat quotas that apply to every user or every group, by feature.
        self._default_max_rules: dict[str | None, list[OptionRule]] = {}
        for rule in filter(self._applies_to_licensed_version, paced(options.enforced_rules)):
            self._index_rule(rule)
        self._matcher = make_matcher(options, self._list_rule_targets(options))
        # Whether any rule depends on current usage.
        self.needs_counts = any(rule.keyword in COUNTED_KEYWORDS for rule in options.rules)
        self._cached_targets = lru_cache(maxsize=10_000)(self._find_targets)
        self._cached_quotas = lru_cache(maxsize=10_000)(self._find_quotas)
        self._rules_for = lru_cache(maxsize=10_000)(self._find_rules)
        self.count_reserved_for_any_version = lru_cache(maxsize=10_000)(self._sum_reserved)

    def _list_rule_targets(self, options: OptionsFile) -> list[RuleTarget]:
        """List everyone that the rules apply to, such as ``("USER", "ann")``."""
        targets = [target for _, _, target in self._by_target]
        if self._default_max_rules:  # Default quotas depend on each client's groups.
            targets += [(group.kind, group.name) for group in options.groups]
        return targets

    def _index_rule(self, rule: OptionRule) -> None:
        """Index a rule by feature and keyword, and by the user, host or group that it targets."""
        self._by_keyword.setdefault((rule.feature, rule.keyword), []).append(rule)
        if rule.limits_each:  # A default quota for ALL_USERS or ALL_GROUPS.
            self._default_max_rules.setdefault(rule.feature, []).append(rule)
        elif rule.type and rule.name:
            key = rule.feature, rule.keyword, (rule.type, rule.name)
            self._by_target.setdefault(key, []).append(rule)

    def check_access(self, feature: str, holder: Holder) -> ApiResponse | None:
        """Return an error if EXCLUDE or INCLUDE rules deny this holder access to a feature."""
        return self._check_access_lists(
            feature, holder, ("EXCLUDE", "EXCLUDEALL"), ("INCLUDE", "INCLUDEALL")
        )

    def _check_access_lists(
        self, feature: str, holder: Holder, exclude: tuple[str, ...], include: tuple[str, ...]
    ) -> ApiResponse | None:
        """Check a holder against a feature's denylist and allowlist; return an error if denied.

        ``exclude`` and ``include`` are the rule keywords that make up the two lists. The denylist
        takes precedence, and an empty allowlist allows everyone.
        """
        deny_rules = self._rules_for(feature, *exclude)
        allow_rules = self._rules_for(feature, *include)
        if not (deny_rules or allow_rules):
            return None
        targets = self._cached_targets(*map(holder.get, _CLIENT_FIELDS))
        exclusions = self._matching_rules(feature, exclude, targets)
        if rule := min(exclusions, key=_line_number, default=None):
            detail = f"Line {rule.line} of the options file excludes {rule.type} {rule.name}."
            return problem_response("excluded", detail, feature=feature)
        if allow_rules and not any(self._matching_rules(feature, include, targets)):
            lines = ", ".join(str(rule.line) for rule in allow_rules[:10])
            detail = f"This client is not on the include list in the options file (line {lines})."
            return problem_response("not-included", detail, feature=feature)
        return None

    def check_borrow_access(self, feature: str, holder: Holder) -> ApiResponse | None:
        """Return an error if EXCLUDE_BORROW or INCLUDE_BORROW bars this holder from borrowing."""
        return self._check_access_lists(feature, holder, ("EXCLUDE_BORROW",), ("INCLUDE_BORROW",))

    def max_borrow_s(self, feature: str) -> float:
        """Return the feature's last MAX_BORROW_HOURS value in seconds, or infinity if unset."""
        rules = self._rules_for(feature, "MAX_BORROW_HOURS")
        return (rules[-1].count or 0) * HOUR_S if rules else inf

    def max_overdraft(self, feature: str) -> int | None:
        """Return the limit on overdraft seats (MAX_OVERDRAFT), or None if there is none."""
        rules = self._rules_for(feature, "MAX_OVERDRAFT")
        return min([rule.count or 0 for rule in rules], default=None)

    def borrow_lowwater(self, feature: str) -> OptionRule | None:
        """Return the feature's BORROW_LOWWATER rule with the highest count; None if it has none."""
        rules = self._rules_for(feature, "BORROW_LOWWATER")
        return max(rules, key=lambda rule: rule.count or 0, default=None)

    def reserve_rules(self, feature: str) -> Sequence[OptionRule]:
        """Return the RESERVE rules that apply to a feature."""
        return self._rules_for(feature, "RESERVE")

    def _sum_reserved(self, feature: str) -> int:
        """Count a feature's reserved seats, excluding rules for a specific version or a suite."""
        suites = self._suites.get(feature, ())
        rules = [rule for rule in self.reserve_rules(feature) if rule.feature not in suites]
        return sum(rule.count or 0 for rule in rules if rule.qualifier is None)

    def has_max_or_reserve(self, feature: str) -> bool:
        """Whether the feature has a MAX or RESERVE rule, so that its holders must be counted."""
        return bool(self._rules_for(feature, "MAX", "RESERVE"))

    def needs_counts_for(self, feature: str) -> bool:
        """Whether the feature has a MAX, RESERVE or LINGER rule."""
        return bool(self._rules_for(feature, *COUNTED_KEYWORDS))

    def get_quotas(self, feature: str, holder: Holder) -> HolderQuotas:
        """Return the MAX limits and RESERVE rules that apply to this holder for a feature."""
        return self._cached_quotas(feature, *map(holder.get, _CLIENT_FIELDS))

    def _find_targets(self, *client_fields: object) -> Collection[RuleTarget]:
        """Return the rule targets, such as ``("GROUP", "staff")``, that match a client."""
        client = dict(zip(_CLIENT_FIELDS, client_fields, strict=True))
        return tuple(self._matcher.find(_normalize_client(client)))

    def _find_quotas(self, feature: str, *client_fields: object) -> HolderQuotas:
        """Compute `get_quotas` from a client's user, host, display and address, uncached."""
        targets = self._cached_targets(*client_fields)
        limits = self._find_max_limits(feature, str(client_fields[0]), targets)
        reserve_rules = self._matching_rules(feature, ["RESERVE"], targets)
        return HolderQuotas(tuple(limits), tuple(sorted(map(_line_number, reserve_rules))))

    def _find_max_limits(
        self, feature: str, user: str, targets: Collection[RuleTarget]
    ) -> list[MaxSeatLimit]:
        """Return the seat quotas (MAX rules) for a client that matches ``targets``, in file order.

        A rule for a specific user or group overrides later defaults for ALL_USERS or ALL_GROUPS.
        For example, ``MAX 5 DRAW USER ann`` followed by ``MAX 2 DRAW USER ALL_USERS`` allows Ann 5
        seats. In the opposite order, both rules apply and she gets 2.
        """
        rules = list(self._matching_rules(feature, ["MAX"], targets))
        for scope in self._scopes(feature, "MAX"):
            rules += self._default_max_rules.get(scope, ())
        limits = []
        overridden: set[RuleTarget] = set()
        for rule in sorted(rules, key=_line_number):
            rule_type = rule.type or ""
            if rule.limits_each:  # A default, which applies to each user or group separately.
                groups = sorted(name for target_type, name in targets if target_type == "GROUP")
                candidates = groups if rule_type == "GROUP" else [user]
                names = [name for name in candidates if (rule_type, name) not in overridden]
            else:
                rule_name = rule.name or ""
                overridden.add((rule_type, user if rule_type == "USER" else rule_name))
                names = [rule_name]
            limits += [MaxSeatLimit(rule.line, rule_type, name, rule.count or 0) for name in names]
        return limits

    def linger_s(self, feature: str) -> float:
        """Return how many seconds a seat stays reserved for its holder after check-in (LINGER)."""
        rules = self._rules_for(feature, "LINGER")
        return float(rules[0].linger_s or 0) if rules else 0.0

    def idle_timeout_s(self, feature: str, suite: str = "") -> float:
        """Return how many seconds a client may be idle before it checks in, or 0 for no limit.

        The feature's last TIMEOUT rule applies, falling back to that of the ``suite`` whose seat
        the checkout holds, and then to the last TIMEOUTALL.
        """
        rules = (
            self._rules_for(feature, "TIMEOUT")
            or self._rules_for(suite, "TIMEOUT")
            or self._rules_for(feature, "TIMEOUTALL")
        )
        return float(rules[-1].count or 0) if rules else 0.0

    def _scopes(self, feature: str, keyword: str) -> set[str | None]:
        """Return the feature and package names whose ``keyword`` rules apply to ``feature``.

        Suites only pass on their RESERVE rules. None represents global rules such as EXCLUDEALL.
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
        """Yield the feature's rules with these keywords for targets like ``("USER", "ann")``."""
        for keyword in keywords:
            for scope in self._scopes(feature, keyword):
                for target in targets:
                    yield from self._by_target.get((scope, keyword, target), ())

    def _applies_to_licensed_version(self, rule: OptionRule) -> bool:
        if rule.qualifier is None:
            return True
        key, value = rule.qualifier
        return key == "VERSION" and version_key(value) in self._versions.get(rule.feature or "", ())


def _normalize_client(holder: Holder) -> dict[str, str]:
    """Return a holder's user, host, display and address as strings for rule matching."""
    user, host, display, address = (str(holder.get(name) or "") for name in _CLIENT_FIELDS)
    address = normalize_ip_address(address) or DEFAULT_ADDRESS
    # Clients report their own host name, so it must not be able to spoof an address.
    if holder.get(ADDRESS_KEY) and is_like_address(host):
        host = ""
    return {"user": user, "host": host, "display": display, "address": address}


def describe_requester(request: Checkout) -> str:
    """Describe a request's client and version, to help diagnose a denial."""
    user, host, display = (str(request.holder.get(name) or "") for name in _CLIENT_FIELDS[:3])
    display_text = f", display {display!r}" if display else ""
    address = normalize_ip_address(request.address) or DEFAULT_ADDRESS
    return (
        f"The server saw user {user!r}, host {host!r}{display_text}, address {address},"
        f" version {request.version}."
    )

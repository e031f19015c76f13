"""Apply the rules of an options file (G7).

The order is EXCLUDE, then INCLUDE where a feature has such a list, then MAX, then RESERVE.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from functools import lru_cache
from math import inf
from typing import TYPE_CHECKING

from palserver.model.problems import ProblemReply, problem
from palserver.model.timing import HOUR_S

if TYPE_CHECKING:
    from palclient.formats.options_file import OptionRule, OptionsFile

Holder = Mapping[str, object]

COUNTING = ("MAX", "RESERVE", "LINGER", "BORROW_LOWWATER")

HolderKind = frozenset[int]
"""The lines of the MAX and RESERVE rules that apply to a holder. Many holders share a kind."""

ADDRESS = "127.0.0.1"
"""Where clients of a fake server connect from."""


class OptionRules:
    """The rules of an options file, for one feature and one holder at a time.

    ``versions`` has the versions of each feature's license lines. A rule for one version
    (``RISK_IND80:VERSION=8.0``) applies to the feature if one of its lines has that version. Rules
    with another qualifier are not simulated.
    """

    def __init__(self, options: OptionsFile, versions: Mapping[str, Collection[str]]) -> None:
        self._options = options
        self._versions = versions
        self._linger_s = {
            rule.feature: float(rule.linger_s or 0)
            for rule in reversed(options.rules)
            if rule.keyword == "LINGER"
        }
        # Whether any rule depends on who holds what.
        self.needs_counts = any(rule.keyword in COUNTING for rule in options.rules)
        self._kind = lru_cache(maxsize=10_000)(self._find_kind)
        self._rules_for = lru_cache(maxsize=10_000)(self._find_rules)

    def refusal(self, feature: str, holder: Holder) -> ProblemReply | None:
        """Refuse a holder whom EXCLUDE or INCLUDE bars, whatever is free; None for others."""
        return self._barred(feature, holder, ("EXCLUDE", "EXCLUDEALL"), ("INCLUDE", "INCLUDEALL"))

    def _barred(
        self, feature: str, holder: Holder, exclude: tuple[str, ...], include: tuple[str, ...]
    ) -> ProblemReply | None:
        for rule in self._rules_for(feature, *exclude):
            if self._is_meant(rule, holder):
                detail = f"Line {rule.line} of the options file excludes {rule.type} {rule.name}."
                return problem("excluded", detail, feature=feature)
        included = self._rules_for(feature, *include)
        if included and not any(self._is_meant(rule, holder) for rule in included):
            lines = ", ".join(str(rule.line) for rule in included[:10])
            detail = f"The options file includes only others (line {lines})."
            return problem("not-included", detail, feature=feature)
        return None

    def borrow_refusal(self, feature: str, holder: Holder) -> ProblemReply | None:
        """Refuse a holder whom EXCLUDE_BORROW or INCLUDE_BORROW bars from borrowing."""
        return self._barred(feature, holder, ("EXCLUDE_BORROW",), ("INCLUDE_BORROW",))

    def max_borrow_s(self, feature: str) -> float:
        """How long seats may be borrowed (MAX_BORROW_HOURS), in seconds."""
        hours = [rule.count or 0 for rule in self._rules_for(feature, "MAX_BORROW_HOURS")]
        return min(hours, default=inf) * HOUR_S

    def borrow_lowwater(self, feature: str) -> int:
        """How many seats cannot be borrowed (BORROW_LOWWATER)."""
        return max(
            (rule.count or 0 for rule in self._rules_for(feature, "BORROW_LOWWATER")), default=0
        )

    def is_counting(self, feature: str) -> bool:
        """Whether MAX or RESERVE applies, so that it matters who holds what."""
        return bool(self._rules_for(feature, "MAX", "RESERVE"))

    def needs_counts_of(self, feature: str) -> bool:
        """Whether any rule for this feature depends on who holds what."""
        return bool(self._rules_for(feature, *COUNTING))

    def kind(self, feature: str, holder: Holder) -> HolderKind:
        """Return which rules count the seats of this holder."""
        return self._kind(feature, holder.get("user"), holder.get("host"), holder.get("display"))

    def _find_kind(self, feature: str, user: object, host: object, display: object) -> HolderKind:
        holder = {"user": user or "", "host": host or "", "display": display or ""}
        rules = self._rules_for(feature, "MAX", "RESERVE")
        return frozenset([rule.line for rule in rules if self._is_meant(rule, holder)])

    def over_max(
        self, feature: str, holder: Holder, count: int, held: Mapping[HolderKind, int]
    ) -> ProblemReply | None:
        """Refuse ``count`` more seats if MAX does not allow them beside those ``held``."""
        own = self.kind(feature, holder)
        for rule in self._rules_for(feature, "MAX"):
            if rule.line not in own:
                continue
            has = sum(seats for kind, seats in held.items() if rule.line in kind)
            if has + count > (rule.count or 0):
                detail = (
                    f"Line {rule.line} of the options file allows {rule.type} {rule.name}"
                    f" {rule.count} seats of {feature!r}; {has} are held."
                )
                return problem("over-max", detail, feature=feature, in_use=has, total=rule.count)
        return None

    def reserved(
        self, feature: str, held: Mapping[HolderKind, int], *, besides: Holder | None = None
    ) -> int:
        """Count the free seats that RESERVE keeps, without those kept for ``besides``."""
        own = HolderKind() if besides is None else self.kind(feature, besides)
        reservations = self.reservations(feature, held)
        return sum(count for rule, count in reservations if rule.line not in own)

    def reservations(
        self, feature: str, held: Mapping[HolderKind, int]
    ) -> list[tuple[OptionRule, int]]:
        """Return how many free seats each RESERVE keeps.

        A held seat uses up the first reservation for its holder that has room. Holders with the
        fewest reservations choose first, so the result does not depend on who came first.
        """
        rules = self._rules_for(feature, "RESERVE")
        left = {rule.line: rule.count or 0 for rule in rules}
        claims = [(sorted(kind & left.keys()), seats) for kind, seats in held.items()]
        for lines, seats in sorted(claims, key=lambda claim: (len(claim[0]), claim[0])):
            rest = seats
            for line in lines:
                used = min(rest, left[line])
                left[line], rest = left[line] - used, rest - used
        return [(rule, left[rule.line]) for rule in rules]

    def linger_s(self, feature: str) -> float:
        """How long a returned seat stays taken (LINGER), in seconds."""
        return self._linger_s.get(feature, 0.0)

    def _find_rules(self, feature: str, *keywords: str) -> Sequence[OptionRule]:
        return [
            rule
            for rule in self._options.rules
            if rule.keyword in keywords
            and rule.feature in {feature, None}
            and self._covers_version(rule)
        ]

    def _covers_version(self, rule: OptionRule) -> bool:
        if rule.qualifier is None:
            return True
        key, value = rule.qualifier
        return key == "VERSION" and value in self._versions.get(rule.feature or "", ())

    def _is_meant(self, rule: OptionRule, holder: Holder) -> bool:
        user, host, display = (str(holder.get(name, "")) for name in ("user", "host", "display"))
        return self._options.is_meant(rule, user=user, host=host, display=display, address=ADDRESS)

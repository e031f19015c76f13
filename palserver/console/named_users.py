"""Compare a feature's list of named users with its holders. No I/O."""

from __future__ import annotations

from collections.abc import Iterator

from palclient.text.pacing import paced
from palserver.licensing.rules.option_rules import OptionsFileRuleIndex
from palserver.model.license_lines import count_named_users


class NamedUserList:
    """The names of a feature that has valid named seats, for administrators only.

    Names are not authenticated, so a visitor who saw an idle one could use its seat.
    """

    def __init__(self, rules: OptionsFileRuleIndex, feature: str, wall_s: float) -> None:
        self._rules = rules
        self._feature = feature
        self._pool = rules.list_named_seats(feature, wall_s)
        self._active_positions: set[int] = set()

    def add_checkout(self, user: str, version: str) -> str:
        """Record a held or queued checkout. Return why its user is not licensed, or else ""."""
        position = self._rules.get_quotas(self._feature, {"user": user}).position
        self._active_positions.add(position)
        if 0 < position <= count_named_users(self._pool, version):
            return ""
        return "left out" if position else "no longer listed"

    def iter_idle_names(self) -> Iterator[tuple[str, str]]:
        """Yield each name that has no checkout, in the list's order, with its status."""
        limit = count_named_users(self._pool)
        for name, position in paced(self._rules.named_users[self._feature].items()):
            if position not in self._active_positions:
                yield name, "left out" if position > limit else "not in use"

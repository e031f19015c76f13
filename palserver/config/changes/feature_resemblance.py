"""Decide whether a rule for an unlicensed feature was meant for a licensed one. No I/O."""

from __future__ import annotations

from collections.abc import Iterable
from difflib import SequenceMatcher

from palclient.text.diagnostics import SpellingIndex, find_similar_word

# Sibling products, such as CAD and CAM, are similar enough for a hint, but score less than this.
MIN_TYPO_SIMILARITY = 0.75


class FeatureResemblance:
    """Compares lowercase feature names with the features before and after a change."""

    def __init__(self, old_features: Iterable[str], new_features: Iterable[str]) -> None:
        self._old = set(map(str.lower, old_features))
        new = set(map(str.lower, new_features))
        self._licensed = SpellingIndex(new)
        self._added = SpellingIndex(new - self._old)

    def is_mistaken(self, name: str) -> bool:
        """Return whether an unlicensed feature was renamed or is misspelled.

        Otherwise, it has been dropped or belongs to another server, and its rules do no harm.
        """
        if name in self._old:
            return bool(find_similar_word(name, self._added.find_candidates(name)))
        return any(_is_typo(name, feature) for feature in self._licensed.find_candidates(name))


def _is_typo(name: str, feature: str) -> bool:
    if name in feature or feature in name or sorted(name) == sorted(feature):
        return True
    return SequenceMatcher(None, name, feature).ratio() >= MIN_TYPO_SIMILARITY

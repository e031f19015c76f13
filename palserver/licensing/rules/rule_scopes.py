"""Resolve the feature and qualifier of each options file rule against a server's pools."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import cache

from palclient.licenses.options.reader import OptionRule
from palclient.licenses.options.selection import (
    PER_LINE_KEYWORDS,
    FeatureNameIndex,
    SelectableLine,
    select_lines,
)
from palclient.text.pacing import paced
from palserver.model.license_lines import LineKey, PoolLicenseLine

Pools = Mapping[str, Sequence[PoolLicenseLine]]

Qualifier = tuple[str, str]


def resolve_rules(rules: Iterable[OptionRule], pools: Pools) -> Iterator[OptionRule]:
    """Yield the rules with their feature spelled as in the license.

    A rule whose qualifier gives it no effect is omitted.
    """
    features = FeatureNameIndex(pools)
    list_lines = cache(lambda feature: _list_selectable(pools.get(feature, ())))

    @cache
    def has_effect(feature: str, keyword: str, qualifier: Qualifier) -> bool:
        return bool(select_lines(keyword, qualifier, list_lines(feature)))

    for rule in paced(rules):
        if rule.feature is None:
            yield rule
            continue
        for feature in features.find(rule.feature) or (rule.feature,):
            if not rule.qualifier or has_effect(feature, rule.keyword, rule.qualifier):
                yield rule if feature == rule.feature else replace(rule, feature=feature)


def find_selected_lines(qualifier: Qualifier, pool: Sequence[PoolLicenseLine]) -> set[LineKey]:
    """Return the lines of a pool to which an INCLUDE or EXCLUDE rule's qualifier limits it."""
    selected = select_lines(PER_LINE_KEYWORDS[0], qualifier, _list_selectable(pool))
    return {(line.line.line, line.version) for line in selected}


def _list_selectable(pool: Sequence[PoolLicenseLine]) -> list[SelectableLine]:
    return [
        SelectableLine(line.origin, line.version, is_preferred=not line.overlap_rank)
        for line in pool
        if line.origin
    ]

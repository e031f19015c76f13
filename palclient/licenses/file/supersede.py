"""SUPERSEDE: license lines that replace lines with an earlier date of issue."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import replace
from datetime import date

from palclient.licenses.file.feature_lines import FeatureLine


def mark_superseded(features: Iterable[FeatureLine]) -> Iterator[FeatureLine]:
    """Yield the lines, with ``superseded_by`` set on those that another one replaces.

    ``SUPERSEDE`` replaces older lines for its own feature, ``SUPERSEDE="f1 f2"`` those for the
    features that it lists. The dates are those of ``ISSUED=`` or else ``START=``; a line without
    one is older than all others, and lines of the same date add up.
    """
    features = tuple(features)
    latest: dict[tuple[str, str], tuple[date, int]] = {}
    for line in features:
        for key in list_superseded(line):
            latest[key] = max(latest.get(key, (date.min, 0)), (line.issued or date.min, line.line))
    for line in features:
        issued, number = latest.get((line.vendor, line.name), (date.min, 0))
        yield replace(line, superseded_by=number) if (line.issued or date.min) < issued else line


def list_superseded(line: FeatureLine) -> list[tuple[str, str]]:
    """Return vendor and name of the features whose older lines this line replaces."""
    names = line.attribute("SUPERSEDE")
    if names is None or line.issued is None:
        return []
    return [(line.vendor, name) for name in names.split() or [line.name]]

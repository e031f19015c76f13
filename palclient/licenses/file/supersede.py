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
        names, issued = line.attribute("SUPERSEDE"), line.issued
        if names is not None and issued is not None:
            for name in names.split() or [line.name]:
                key = line.vendor, name
                latest[key] = max(latest.get(key, (date.min, 0)), (issued, line.line))
    for line in features:
        issued, number = latest.get((line.vendor, line.name), (date.min, 0))
        yield replace(line, superseded_by=number) if (line.issued or date.min) < issued else line

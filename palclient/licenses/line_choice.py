"""Choose, for a day, between the lines of joined license files that cannot count together."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import replace
from datetime import date, timedelta
from functools import cache

from palclient.licenses.enforcement import not_served
from palclient.licenses.file.checks import ADD_SEATS, check_expiry
from palclient.licenses.file.feature_lines import FeatureLine, parse_date
from palclient.licenses.file.joining import drop_lines
from palclient.licenses.file.model import LicenseFile
from palclient.licenses.file.supersede import mark_superseded
from palclient.licenses.versions import version_key
from palclient.text.diagnostics import Diagnostic, DiagnosticLog, Token
from palclient.text.excerpt import clip


def choose_lines(joined: LicenseFile, today: date, *, has_main: bool = False) -> LicenseFile:
    """Leave out the FEATURE lines that another file outranks, and report them.

    Of two files, the line that can be served ``today`` counts; then that of the main file; then
    the one that ends last, the higher version, and the first. A line supersedes those of other
    files only when it has started. So a renewal can lie beside the license that it replaces.
    """
    if not joined.parts:
        return joined
    log = DiagnosticLog()
    waiting = set(_find_waiting(joined, today))
    for line in waiting:
        what = f"This line of {clip(line.name)} is not served yet."
        log.warning(Token(line=line.line), what, _explain_start(line))
    lines = [replace(e, superseded_by=None) for e in joined.features if e not in waiting]
    present = replace(joined, features=tuple(mark_superseded(lines)))
    # Superseded lines go too: they would count again without the line that replaces them.
    replaced = {line.line for line in present.features if line.superseded_by}
    dropped = replaced | {line.line for line in waiting}
    for line, chosen in _find_outranked(present, today, has_main=has_main):
        what = f"This FEATURE line of {clip(line.name)} is not served: line {chosen.line} counts."
        advice = _explain_start(line) if _start(line) > today else ADD_SEATS
        log.warning(Token(line=line.line), what, advice)
        dropped.add(line.line)
    if not dropped:
        return joined
    served = drop_lines(joined, dropped)
    kept = [each for each in joined.problems if each.line in replaced or each.line not in dropped]
    spared = {line.line for line in joined.features if line.superseded_by} - replaced
    stale = {e for e in kept if e.advice == ADD_SEATS or e.line in spared} - {*served.problems}
    problems = (*(each for each in kept if each not in stale), *log.warnings)
    return replace(served, path=joined.path, parts=joined.parts, problems=problems)


def list_turns(joined: LicenseFile) -> list[date]:
    """Return the days on which `choose_lines` may choose otherwise than on the day before."""
    lines = [line for line in joined.features if line.attribute("SUPERSEDE") is not None]
    for files in _find_rivals(joined, joined.features):
        lines += [line for some in files.values() for line in some if len(files) > 1]
    ends = {e.expiry + timedelta(days=1) for e in lines if e.expiry and e.expiry < date.max}
    return sorted((ends | set(map(_start, lines))) - {date.min})


def check_ends(
    joined: LicenseFile, served: LicenseFile, today: date, *, has_main: bool = False
) -> list[Diagnostic]:
    """Return `check_expiry` of the chosen lines, except where others take over in full."""
    lines = {line.line: line for line in served.features}

    @cache
    def find_new(last: date) -> list[FeatureLine]:
        day = last + timedelta(days=1)
        chosen = choose_lines(joined, day, has_main=has_main).features
        return [e for e in chosen if e.line not in lines and _start(e) <= day <= (e.expiry or day)]

    def is_renewed(line: FeatureLine) -> bool:
        if not (joined.parts and line.expiry and today <= line.expiry < date.max):
            return False
        new = [each for each in find_new(line.expiry) if each.name == line.name]
        seats = sum(
            e.count or 0 for e in new if version_key(e.version) >= version_key(line.version)
        )
        ending = [e for e in lines.values() if (e.name, e.expiry) == (line.name, line.expiry)]
        return seats >= sum(each.count or 1 for each in ending)

    return [each for each in check_expiry(served, today) if not is_renewed(lines[each.line])]


def _start(line: FeatureLine) -> date:
    return parse_date(line.attribute("START") or "") or date.min


def _explain_start(line: FeatureLine) -> str:
    return f"It starts on {_start(line)} in UTC; the server then chooses again, without a reread."


def _file_of(joined: LicenseFile, number: int) -> int:
    """Return how many lines come before the file of a line: 0 for the first file."""
    return number - joined.locate(number)[1]


def _find_waiting(joined: LicenseFile, today: date) -> Iterator[FeatureLine]:
    """Yield the lines that have not started, and would supersede a line of another file."""
    files = defaultdict[str, set[int]](set)
    for line in joined.features:
        if line.superseded_by:
            files[line.name].add(_file_of(joined, line.line))
    for line in joined.features:
        if (names := line.attribute("SUPERSEDE")) is not None and _start(line) > today:
            own = {_file_of(joined, line.line)}
            if any(files[name] - own for name in names.split() or [line.name]):
                yield line


def _find_rivals(
    joined: LicenseFile, lines: Iterable[FeatureLine]
) -> Iterable[dict[int, list[FeatureLine]]]:
    """Return the FEATURE lines of each name, by their file."""
    rivals: defaultdict[str, dict[int, list[FeatureLine]]] = defaultdict(dict)
    for line in lines:
        if line.kind == "FEATURE" and line.count is not None:
            rivals[line.name].setdefault(_file_of(joined, line.line), []).append(line)
    return rivals.values()


def _find_outranked(
    joined: LicenseFile, today: date, *, has_main: bool
) -> Iterator[tuple[FeatureLine, FeatureLine]]:
    def rank(line: FeatureLine) -> tuple[bool, bool, bool, date, object]:
        is_served = not any(not_served(replace(joined, features=(line,)), strict=True))
        is_valid = _start(line) <= today and not line.is_expired(today)
        is_main = is_valid and has_main and not _file_of(joined, line.line)
        return is_served, is_valid, is_main, line.expiry or date.max, version_key(line.version)

    for files in _find_rivals(joined, (e for e in joined.features if not e.superseded_by)):
        if len(files) > 1:
            best = max(files.values(), key=lambda lines: rank(lines[0]))
            yield from ((line, best[0]) for some in files.values() if some != best for line in some)

"""Compare old and new license lines field by field. No I/O.

The fields come from the parsed lines rather than from a list of known keywords, so keywords added
in later releases are compared automatically.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import fields
from datetime import date

from palclient.licenses.file.feature_lines import FeatureLine, PackageLine, parse_date
from palclient.licenses.file.model import LicenseFile
from palclient.licenses.file.server_lines import ServerLine, VendorLine
from palclient.licenses.file.supersede import (
    find_superseding_lines,
    get_start_date,
    list_superseded,
)
from palclient.messages.secrecy import hide_secrets
from palclient.text.excerpt import escape_unprintable

LineFields = Mapping[str, str]
"""The fields of one license line by name. A keyword without a value maps to an empty string."""

LinesBySubject = Mapping[str, Sequence[LineFields]]
"""License lines grouped by subject: a feature name, or a label such as ``SERVER 1``."""

SEAT_AND_DATE_FIELDS = frozenset({"kind", "version", "count", "expiry", "START"})

# Line numbers, fields that duplicate the keywords, and signatures. A signature changes with every
# edit, so `comparison` compares the signing key instead.
_IGNORED_FIELDS = frozenset({"line", "superseded_by", "attributes", "components", "SIGN", "SIGN2"})
_ORDER_FIELDS = frozenset({"ISSUED", "SUPERSEDE"})
_KEYWORD_BY_FIELD = {
    "heartbeat_interval_s": "HEARTBEAT_INTERVAL",
    "primary_is_master": "PRIMARY_IS_MASTER",
}

MAX_COMPARED_LINES = 20
"""How many changed lines of one feature are described individually. The cost is quadratic."""


def group_line_fields(license_file: LicenseFile) -> dict[str, list[LineFields]]:
    """Prepare a license for diffing: group its lines by feature, or by a label like ``SERVER 1``.

    Inactive lines are included, such as a renewal that has not started.
    """
    lines: list[tuple[str, FeatureLine | PackageLine | ServerLine | VendorLine]] = [
        *((f"SERVER {number}", line) for number, line in enumerate(license_file.servers, 1)),
        *((f"VENDOR {line.name}", line) for line in license_file.vendors),
        *((f"PACKAGE {line.name}", line) for line in license_file.packages),
        *((line.name, line) for line in license_file.features),
    ]
    groups: dict[str, list[LineFields]] = {}
    for subject, line in lines:
        groups.setdefault(subject, []).append(_extract_fields(line))
    return groups


def group_superseded_fields(license_file: LicenseFile) -> dict[str, list[LineFields]]:
    """Like `group_line_fields`, for the feature lines that SUPERSEDE ends before they expire.

    A line that a later order repeats is left out, because its seats are not lost.
    """
    superseders = find_superseding_lines(license_file.features)
    if not superseders:
        return {}
    # Without a serial number or SUPERSEDE, equal INCREMENT lines may be two purchases.
    remaining = {
        _identify_terms(line)
        for line in license_file.features
        if line not in superseders
        and (line.kind == "FEATURE" or line.attribute("SN") or list_superseded(line))
    }
    lines = tuple(
        line
        for line, newer in superseders.items()
        if not line.is_expired(get_start_date(newer)) and _identify_terms(line) not in remaining
    )
    return group_line_fields(LicenseFile(features=lines))


def _identify_terms(line: FeatureLine) -> frozenset[tuple[str, str]]:
    """Return the fields that stay the same when a later order repeats a line."""
    return frozenset(it for it in _extract_fields(line).items() if it[0] not in _ORDER_FIELDS)


def list_new_subjects(old: LinesBySubject, new: LinesBySubject) -> Iterator[str]:
    """Yield the subjects for which ``new`` has a line that ``old`` lacks."""
    for subject, lines in new.items():
        known = {frozenset(line.items()) for line in old.get(subject, ())}
        if any(frozenset(line.items()) not in known for line in lines):
            yield subject


def _extract_fields(line: FeatureLine | PackageLine | ServerLine | VendorLine) -> LineFields:
    """Flatten a license line into name-value strings for diffing, with secrets redacted."""
    pairs = [
        (_KEYWORD_BY_FIELD.get(field.name, field.name), getattr(line, field.name))
        for field in fields(line)
    ]
    # If a keyword is repeated, its first occurrence wins.
    pairs += dict(reversed(getattr(line, "attributes", ()))).items()
    return {
        name: _format_field_value(value)
        for name, value in pairs
        if name not in _IGNORED_FIELDS and value is not None and value is not False
    }


def _format_field_value(value: object) -> str:
    """Return a value as text, with known secrets masked. A bare keyword (True) has no text."""
    return "" if value is True else hide_secrets(str(value), guesses=False)


def describe_line_changes(
    subject: str,
    old: LinesBySubject,
    new: LinesBySubject,
    already_reported: Collection[str],
    today: date = date.max,
) -> Iterator[str]:
    """Yield a readable diff of the license lines for ``subject``, such as a feature name.

    For example: "F: the new line is missing BORROW=48." Each new line is compared with the most
    similar old line, preferably a removed one. Fields in ``already_reported`` are skipped.

    A line with other seats or dates is a new order, whose ISSUED date is expected to differ. It is
    described as a whole, unless its seats were already reported and it has started by ``today``.
    """
    before = old.get(subject, ())
    after = new.get(subject, ())
    added = [line for line in after if line not in before]
    removed = [line for line in before if line not in after]
    adjective = "new" if removed else "added"
    known_terms = {_format_terms(line) for line in before}
    for line in added[:MAX_COMPARED_LINES]:
        ignored = already_reported
        terms = _format_terms(line)
        if terms and (already_reported or terms not in known_terms):
            ignored = SEAT_AND_DATE_FIELDS | _ORDER_FIELDS
            if not already_reported or (parse_date(line.get("START", "")) or today) > today:
                if "SUPERSEDE" in line:
                    terms += f", which replaces earlier orders of {line['SUPERSEDE'] or subject}"
                yield escape_unprintable(f"{subject}: a new {line['kind']} line for {terms}.")
        elif not before and not already_reported:
            yield f"{subject}: a new line."
        if before and (differences := _diff_against_closest(line, removed or before, ignored)):
            yield escape_unprintable(f"{subject}: the {adjective} line {'; '.join(differences)}.")
    if len(added) > MAX_COMPARED_LINES:
        yield f"{subject}: {len(added) - MAX_COMPARED_LINES} more new lines."
    net_removed = len(removed) - len(added)
    if net_removed > 0 and not already_reported:
        yield f"{subject}: {net_removed} line{'s' * (net_removed != 1)} removed."


def _format_terms(line: LineFields) -> str:
    """Format a counted feature line: "5 seats (version 2.0, from 2030-03-01, until 2031-03-01)"."""
    if "count" not in line:
        return ""
    kind = "named seat" if line.get("USER_BASED") == "" else "seat"
    seats = f"{line['count']} {kind}{'s' * (line['count'] != '1')}"
    start = f"from {day}, " if (day := parse_date(line.get("START", ""))) else ""
    expiry = f"until {line['expiry']}" if "expiry" in line else "permanent"
    return f"{seats} (version {line['version']}, {start}{expiry})"


def _diff_against_closest(
    line: LineFields, old_lines: Sequence[LineFields], ignored: Collection[str]
) -> list[str]:
    """Return how a license line differs from the most similar of ``old_lines``."""
    # Prefer lines of the same kind. Comparing a renewal with an add-on instead of the original
    # license could hide keywords that the renewal has dropped.
    same_kind = [old for old in old_lines if old.get("kind") == line.get("kind")]
    candidates = (same_kind or old_lines)[-MAX_COMPARED_LINES:]
    return min((list(_list_differences(old, line, ignored)) for old in candidates), key=len)


def _list_differences(old: LineFields, new: LineFields, ignored: Collection[str]) -> Iterator[str]:
    """Yield a phrase such as "has BORROW=24, not 48" for each changed field of a license line."""

    def quote(value: str) -> str:
        return f'"{value}"' if " " in value else value

    def format_field(line: LineFields, name: str) -> str:
        if not line[name]:
            return name
        separator = "=" if name.isupper() else " "
        return f"{name}{separator}{quote(line[name])}"

    for name in sorted({*old, *new}.difference(ignored)):
        if name not in new:
            yield f"is missing {format_field(old, name)}"
        elif name not in old:
            yield f"has {format_field(new, name)}"
        elif old[name] != new[name]:
            yield f"has {format_field(new, name)}, not {quote(old[name]) or name}"

"""Compare old and new license lines field by field. No I/O.

The fields come from the parsed lines rather than from a list of known keywords, so keywords added
in later releases are compared automatically.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import fields

from palclient.licenses.file.feature_lines import FeatureLine, PackageLine
from palclient.licenses.file.model import LicenseFile
from palclient.licenses.file.server_lines import ServerLine, VendorLine
from palclient.secrecy import hide_secrets
from palclient.text.excerpt import escape_unprintable

LineFields = Mapping[str, str]
"""The fields of one license line by name. A keyword without a value maps to an empty string."""

LinesBySubject = Mapping[str, Sequence[LineFields]]
"""License lines grouped by subject: a feature name, or a label such as ``SERVER 1``."""

SEAT_AND_DATE_FIELDS = frozenset({"kind", "version", "count", "expiry", "START"})

# Line numbers, fields that duplicate the keywords, and signatures. A signature changes with every
# edit, so `comparison` compares the signing key instead.
_IGNORED_FIELDS = frozenset({"line", "superseded_by", "attributes", "components", "SIGN", "SIGN2"})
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


def _extract_fields(line: FeatureLine | PackageLine | ServerLine | VendorLine) -> LineFields:
    """Flatten a license line into name-value strings for diffing, with secrets redacted."""
    pairs = [
        (_KEYWORD_BY_FIELD.get(field.name, field.name), getattr(line, field.name))
        for field in fields(line)
    ]
    # If a keyword is repeated, its first occurrence wins.
    pairs += dict(reversed(getattr(line, "attributes", ()))).items()
    return {
        name: "" if value is True else hide_secrets(str(value), guesses=False)
        for name, value in pairs
        if name not in _IGNORED_FIELDS and value is not None and value is not False
    }


def describe_line_changes(
    subject: str, old: LinesBySubject, new: LinesBySubject, already_reported: Collection[str]
) -> Iterator[str]:
    """Yield a sentence for each changed license line of a ``subject``, such as a feature.

    For example: "F: the new line lacks BORROW=48." Each line that only ``new`` has is compared with
    the most similar line in ``old``, preferably with a line that was removed. ``told`` has the
    keywords to leave out, because the caller has already reported their change.
    """
    before, after = old.get(subject, ()), new.get(subject, ())
    added = [line for line in after if line not in before]
    gone = [line for line in before if line not in after]
    if not before:
        yield from [] if already_reported else [f"{subject}: a new line."]
        return
    for line in added[:MAX_COMPARED_LINES]:
        # Compared with an add-on, a renewal that lacks the terms of its order would look complete.
        same_kind = [each for each in gone or before if each.get("kind") == line.get("kind")]
        like = (same_kind or gone or before)[-MAX_COMPARED_LINES:]
        if words := min(
            (list(_list_differences(each, line, already_reported)) for each in like), key=len
        ):
            yield escape_unprintable(
                f"{subject}: the {'new' if gone else 'added'} line {'; '.join(words)}."
            )
    if len(added) > MAX_COMPARED_LINES:
        yield f"{subject}: {len(added) - MAX_COMPARED_LINES} more new lines."
    if (fewer := len(gone) - len(added)) > 0 and not already_reported:
        yield f"{subject}: {fewer} line{'s' * (fewer != 1)} gone."


def _list_differences(old: LineFields, new: LineFields, told: Collection[str]) -> Iterator[str]:
    def quote(value: str) -> str:
        return f'"{value}"' if " " in value else value

    def show(line: LineFields, name: str) -> str:
        return f"{name}{'=' if name.isupper() else ' '}{quote(line[name])}" if line[name] else name

    for name in sorted({*old, *new}.difference(told)):
        if name not in new:
            yield f"lacks {show(old, name)}"
        elif name not in old:
            yield f"has {show(new, name)}"
        elif old[name] != new[name]:
            yield f"has {show(new, name)}, not {quote(old[name]) or name}"

"""Say how the lines of new license files differ from the old lines, keyword by keyword. No I/O.

In this module a *term* is anything that a license line says, such as its count or its BORROW. The
terms are taken from all fields of a parsed line, and not from a list of known keywords. So a
keyword that a later release adds is compared without a change here.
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
"""The content of one license line: the value of each keyword, or "" for a keyword without one."""

LinesBySubject = Mapping[str, Sequence[LineFields]]
"""License lines, grouped under the name of their feature or under a label such as ``SERVER 1``."""

SEAT_AND_DATE_FIELDS = frozenset({"kind", "version", "count", "expiry", "START"})

# Members of a line that are not compared: line numbers, members that only repeat the keywords, and
# signatures. A signature changes with every edit, and `changes` compares its key.
_NO_TERMS = frozenset({"line", "superseded_by", "attributes", "components", "SIGN", "SIGN2"})
_KEYWORDS = {"heartbeat_interval_s": "HEARTBEAT_INTERVAL", "primary_is_master": "PRIMARY_IS_MASTER"}

MAX_COMPARED_LINES = 20
"""The most changed license lines of one feature that a reread describes one by one.

Each is compared with as many old lines, so the work grows with the square of this number.
"""


def group_line_fields(joined: LicenseFile) -> dict[str, list[LineFields]]:
    """Return the keywords and values of each license line, grouped by the line's subject.

    A subject is the name of a feature, or a label such as ``SERVER 1``.

    Lines that are not served today are included, such as a renewal that has not started.
    """
    lines: list[tuple[str, FeatureLine | PackageLine | ServerLine | VendorLine]] = [
        *((f"SERVER {number}", line) for number, line in enumerate(joined.servers, 1)),
        *((f"VENDOR {line.name}", line) for line in joined.vendors),
        *((f"PACKAGE {line.name}", line) for line in joined.packages),
        *((line.name, line) for line in joined.features),
    ]
    terms: dict[str, list[LineFields]] = {}
    for subject, line in lines:
        terms.setdefault(subject, []).append(_read_terms(line))
    return terms


def _read_terms(line: FeatureLine | PackageLine | ServerLine | VendorLine) -> LineFields:
    members = [(_KEYWORDS.get(e.name, e.name), getattr(line, e.name)) for e in fields(line)]
    # Of a repeated keyword the first counts.
    members += dict(reversed(getattr(line, "attributes", ()))).items()
    return {
        name: "" if value is True else hide_secrets(str(value), guesses=False)
        for name, value in members
        if name not in _NO_TERMS and value is not None and value is not False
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

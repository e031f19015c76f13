"""Join the text of a new local license with that of the licenses that a computer has."""

from __future__ import annotations

from collections.abc import Callable, Collection

from palclient.licenses.file.feature_lines import FeatureLine
from palclient.licenses.file.lexer import read_records, split_lines
from palclient.licenses.file.model import LicenseFile
from palclient.licenses.file.reader import KEYWORDS, read_license_file
from palclient.licenses.file.signing import Signature, check_signature
from palclient.text.diagnostics import DiagnosticLog


def list_signed(read: LicenseFile) -> set[str]:
    """Return the signatures that fit their lines, whichever publisher has made them."""
    fitting = (line for line in read.features if check_signature(read, line) is Signature.FITS)
    return {line.sign or "" for line in fitting}


def merge_licenses(
    old: LicenseFile, new: LicenseFile, is_spent: Callable[[FeatureLine], bool]
) -> str | None:
    """Return a text with the lines of ``new``, and those of ``old`` that could still serve.

    The result is None if one file cannot hold both: a signature covers the SERVER lines, too.
    """
    present, added = list_signed(old), list_signed(new)
    if added <= present:
        return old.text
    kept = {
        line.line: line.sign
        for line in old.features
        if line.sign in present - added and line.count is None and not is_spent(line)
    }
    text = _extract(new, [line.line for line in new.features if line.sign in added])
    if kept:
        text = _extract(old, kept, has_head=not new.servers) + "\n" + text
    return (
        text if list_signed(read_license_file(text.encode())) >= {*kept.values(), *added} else None
    )


def _extract(read: LicenseFile, features: Collection[int], *, has_head: bool = True) -> str:
    """Return the comments and these FEATURE lines, without a mail's greeting or a damaged line."""
    wanted = {*features, *(each.line for each in read.packages)}
    if has_head:
        wanted |= {each.line for each in read.servers} | {each.line for each in read.vendors}
    starts = {each.tokens[0].line for each in read_records(read.text, KEYWORDS, DiagnosticLog())}
    lines, is_wanted = [], False
    for number, line in enumerate(split_lines(read.text), start=1):
        if number in starts:
            is_wanted = number in wanted
        if is_wanted or line.lstrip().startswith("#"):
            lines.append(line)
    if lines == split_lines(read.text):
        return read.text
    return "\n".join(lines).rstrip("\n") + "\n"

"""Warn about planned changes that may not do what the administrator expects."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from palclient.connection_settings import ACCESS_KEY, CA_FILE, TLS, TRUE_VALUES
from palclient.formats.ini import SITE_SETTINGS_KEY, IniDocument, IniEntry
from palclient.formats.ini_servername_lint import find_continued_servername, has_empty_servername
from palclient.redirect.request import ServerNameEditOptions
from palclient.redirect.results import Advisory, FileChange, FileOutcome, OwnershipAdvisory

_EMPTY_VALUE = (
    "SERVERNAME was empty. With a value, this file hides any site-wide INI file, including its TLS"
    " settings and access key. If the computer needs them, copy them here, or use --from-host to"
    " leave empty values alone."
)
_ADDED_KEY = Advisory(
    line=1,
    column=1,
    message="Once --add gives a SERVERNAME to an application's or user's INI file, that file hides"
    " any site-wide one, including its TLS settings and access key. If the computers need them,"
    " copy them into the file, or redirect the site-wide file instead.",
)
_CONTINUED_VALUE = (
    "The servers below SERVERNAME are not changed, and clients ignore them. Write a triad on a"
    " single line."
)
_OTHER_NAME = (
    "--ini-name does not apply to this file, because it was named, listed or matched by a pattern."
    " To select files by name, pass their directory instead."
)


def warn_about_old_value(
    document: IniDocument, entry: IniEntry, request: ServerNameEditOptions
) -> Iterator[Advisory]:
    """Yield a warning if the value to replace is empty, or continues on the next lines."""
    # Only --from "" selects an empty value, and that is deliberate.
    fills_value = not entry.value.strip() and not request.has_filter
    if fills_value and has_empty_servername(document) and _may_need_site_file(document):
        yield Advisory(line=entry.line, column=entry.column, message=_EMPTY_VALUE)
    for warning in find_continued_servername(document, entry):
        yield Advisory(line=warning.line, column=warning.column, message=_CONTINUED_VALUE)


def warn_about_added_key(document: IniDocument, section: str) -> Iterator[Advisory]:
    """Yield a warning if ``--add`` may hide a site's settings. See `merge_added_key_warnings`."""
    if _may_need_site_file(document, section):
        yield _ADDED_KEY


def merge_added_key_warnings(results: list[FileChange | FileOutcome]) -> list[str]:
    """Remove the warning about ``--add`` from each result, and return it once for the whole run."""
    notes = []
    for index, result in enumerate(results):
        if _ADDED_KEY in result.warnings:
            others = tuple(warning for warning in result.warnings if warning != _ADDED_KEY)
            results[index] = replace(result, warnings=others)
            notes = [_ADDED_KEY.message]
    return notes


def _may_need_site_file(document: IniDocument, section: str | None = None) -> bool:
    """Return whether a client may lose settings from a site file once this file names a server.

    The site file need not be among the searched paths, so its absence there proves nothing.
    """

    def get_value(key: str) -> str:
        entry = document.find(key, section=section)
        return entry.value if entry else ""

    has_own_settings = get_value(ACCESS_KEY.key) and (get_value(TLS.key) or get_value(CA_FILE.key))
    inherits_settings = get_value(SITE_SETTINGS_KEY).lower() in TRUE_VALUES
    return not has_own_settings and not inherits_settings


def warn_about_other_name(
    path: str, entry: IniEntry, request: ServerNameEditOptions
) -> Iterator[Advisory]:
    """Yield a warning if a file is changed although ``--ini-name`` does not select it."""
    if request.ini_names and not request.selects_name(path):
        yield OwnershipAdvisory(
            line=entry.line, column=entry.column, message=_OTHER_NAME, section=entry.section or ""
        )

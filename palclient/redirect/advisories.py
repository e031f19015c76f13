"""Warn about planned changes that may not do what the administrator expects."""

from __future__ import annotations

from collections.abc import Iterator

from palclient.connection_settings import ACCESS_KEY, CA_FILE, TLS, TRUE_VALUES
from palclient.formats.ini import SITE_SETTINGS_KEY, IniDocument, IniEntry
from palclient.formats.ini_servername_lint import find_continued_servername, has_empty_servername
from palclient.redirect.request import ServerNameEditOptions
from palclient.redirect.results import Advisory, OwnershipAdvisory

_EMPTY_VALUE = (
    "SERVERNAME was empty. With a value, this file hides any site-wide INI file, including its TLS"
    " settings and access key. If the computer needs them, copy them here, or use --from-host to"
    " leave empty values alone."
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
    if not entry.value.strip() and not request.has_filter and _may_need_site_file(document):
        yield Advisory(line=entry.line, column=entry.column, message=_EMPTY_VALUE)
    for warning in find_continued_servername(document, entry):
        yield Advisory(line=warning.line, column=warning.column, message=_CONTINUED_VALUE)


def _may_need_site_file(document: IniDocument) -> bool:
    """Return whether a client may get settings from a site file only while SERVERNAME is empty.

    That file need not be among the searched paths, so its absence there proves nothing.
    """

    def get_value(key: str) -> str:
        entry = document.find(key)
        return entry.value if entry else ""

    has_own_settings = get_value(ACCESS_KEY.key) and (get_value(TLS.key) or get_value(CA_FILE.key))
    inherits_settings = get_value(SITE_SETTINGS_KEY).lower() in TRUE_VALUES
    return has_empty_servername(document) and not has_own_settings and not inherits_settings


def warn_about_other_name(
    path: str, entry: IniEntry, request: ServerNameEditOptions
) -> Iterator[Advisory]:
    """Yield a warning if a file is changed although ``--ini-name`` does not select it."""
    if request.ini_names and not request.selects_name(path):
        yield OwnershipAdvisory(
            line=entry.line, column=entry.column, message=_OTHER_NAME, section=entry.section or ""
        )

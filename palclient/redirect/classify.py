"""Decide whether a file found by a directory search belongs to a license client.

Other applications also have a key called ServerName, which must not be overwritten. But a client
that is skipped loses its license when the old servers stop. So a file is unrelated only on clear
evidence, and an ambiguous one fails unless a filter selects it. `classify_entry` implements the
table in docs/reference/redirect.md, using the patterns in `evidence`. This module performs no I/O.

Database or mail keys, or a value that cannot name a server, usually make a file unrelated. It is
only ambiguous in these cases:

- The value is empty, a placeholder, ``host:port`` or a mistyped list, and the section has no
  database or mail keys.
- Another key, such as ``DbHost`` or ``SmtpServer``, names the database or mail server.
- ``--from-host`` matches, and the only evidence is a lone ``Database`` key or a title as the value.
- ``--ini-name`` matches, and the only evidence is one key such as ``MailFrom`` or ``DSN``, without
  a login.

The rules are frozen: no list of other applications is complete, and each change alters which files
an existing command overwrites. Administrators identify their files with ``--ini-name`` instead.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from enum import IntEnum
from functools import partial
from itertools import starmap

from palclient.formats.ini import IniEntry
from palclient.redirect import evidence
from palclient.redirect.evidence import LazyIniFile, Settings
from palclient.text.excerpt import format_excerpt

_THIRD_PARTY_NAME_REASON = "a file of this name belongs to another program"


class ClassificationRule(IntEnum):
    """The classification rules, in order of precedence."""

    LICENSE = 1
    UNRELATED = 2
    PROBABLY_LICENSE = 3
    PROBABLY_UNRELATED = 4
    UNKNOWN = 5


@dataclass(frozen=True, slots=True, kw_only=True)
class EntryClassification:
    """The first rule that matches one SERVERNAME entry.

    ``unrelated_evidence`` explains why the entry may belong to another application. If the entry is
    changed anyway, it is shown as a warning.
    """

    entry: IniEntry
    rule: ClassificationRule
    unrelated_evidence: str = ""

    @property
    def is_license(self) -> bool:
        """Whether there is evidence of a license setting, and it takes precedence."""
        return self.rule in {ClassificationRule.LICENSE, ClassificationRule.PROBABLY_LICENSE}

    @property
    def is_unrelated(self) -> bool:
        """Whether the entry belongs to another application."""
        return self.rule in {ClassificationRule.UNRELATED, ClassificationRule.PROBABLY_UNRELATED}


def classify_entry(
    file: LazyIniFile, entry: IniEntry, *, is_selected: bool, has_selected_name: bool
) -> EntryClassification:
    """Decide whether a SERVERNAME entry names a license server or another application's server.

    The first matching rule wins. ``is_selected`` is True if the user's filter matches the entry,
    and ``has_selected_name`` if ``--ini-name`` matches the file.
    """
    section = entry.section or ""
    value = entry.value
    classify_as = partial(EntryClassification, entry=entry)
    if evidence.has_port_at_host(value):
        return classify_as(rule=ClassificationRule.LICENSE)

    reason = _explain_unrelated(file, section, value)
    if file.is_palclient_file or evidence.is_license_section(section):
        return classify_as(rule=ClassificationRule.LICENSE, unrelated_evidence=reason)
    if reason:
        return classify_as(rule=ClassificationRule.UNRELATED, unrelated_evidence=reason)

    settings = file.sections.get(section, {})
    reason, is_weak = _explain_probably_unrelated(section, settings, value)
    if (
        evidence.has_at_host(value)
        or evidence.lists_three_hosts(value)
        or evidence.mentions_license(file.name)
    ):
        return classify_as(rule=ClassificationRule.PROBABLY_LICENSE, unrelated_evidence=reason)
    is_overridden_by_user = is_weak and is_selected
    if has_selected_name and not evidence.has_full_connection(settings):
        # The name outweighs a lone key, but the value must still be able to name a server.
        is_title = evidence.looks_like_prose(value) and not is_selected
        is_overridden_by_user = not is_title and not evidence.is_url_or_path(value)
    if reason and not is_overridden_by_user:
        return classify_as(rule=ClassificationRule.PROBABLY_UNRELATED, unrelated_evidence=reason)
    return classify_as(rule=ClassificationRule.UNKNOWN, unrelated_evidence=reason)


def _explain_unrelated(file: LazyIniFile, section: str, value: str) -> str:
    """Return why an entry clearly belongs to another application, or an empty string."""
    if file.has_third_party_name:
        return _THIRD_PARTY_NAME_REASON
    if evidence.is_service_section(section):
        return f"section [{format_excerpt(section)}] configures a database or mail server"
    if evidence.is_service_address(value):
        return "the value is the address of a database or mail server"
    return ""


def _explain_probably_unrelated(section: str, settings: Settings, value: str) -> tuple[str, bool]:
    """Return why an entry probably belongs to another application, or an empty string.

    The second result is True if the evidence is too weak to override ``--from-host``.
    """
    if evidence.has_service_keys(settings):
        return f"section [{format_excerpt(section)}] has database or mail settings", False
    if evidence.is_url_or_path(value):
        return "the value is a URL or a path, not a server", False
    if evidence.mentions_database(settings):
        return f"section [{format_excerpt(section)}] names a database", True
    if evidence.looks_like_prose(value):
        return "the value is a title, not a server", True
    return "", False


def choose_classification(classifications: Sequence[EntryClassification]) -> EntryClassification:
    """Return the classification of a whole file: the entry with the highest precedence wins."""
    return min(classifications, key=lambda classification: classification.rule)


def has_license_evidence(file: LazyIniFile) -> bool:
    """Return whether a file without SERVERNAME appears to belong to a license client."""
    if file.is_palclient_file or evidence.mentions_license(file.name):
        return True
    has_license_section = any(map(evidence.is_license_section, file.sections))
    return has_license_section and file.name.lower() != "desktop.ini"


def explain_add_skipped(file: LazyIniFile) -> str:
    """Return why ``--add`` must skip a file without evidence of licensing, or an empty string."""
    if file.name.lower() == "desktop.ini":
        return "desktop.ini belongs to Windows Explorer"
    if file.has_third_party_name:
        return _THIRD_PARTY_NAME_REASON
    # One such section is not enough: a licensed application may also use a database.
    if file.sections and all(starmap(_configures_service, file.sections.items())):
        return "the file only configures database or mail servers"
    return ""


def _configures_service(section: str, settings: Settings) -> bool:
    return (
        evidence.is_service_section(section)
        or evidence.has_service_keys(settings)
        or evidence.mentions_database(settings)
    )

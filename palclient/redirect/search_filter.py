"""Decide whether a file found by a directory search is skipped, gets a warning, or fails."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Iterator
from dataclasses import replace

from palclient.errors import IniError
from palclient.formats.ini import IniDocument, IniEntry, read_ini
from palclient.formats.ini_servername_lint import has_empty_servername
from palclient.redirect.classify import (
    ClassificationRule,
    EntryClassification,
    choose_classification,
    classify_entry,
    explain_add_skipped,
    has_license_evidence,
)
from palclient.redirect.evidence import LazyIniFile, mentions_license
from palclient.redirect.hosts import contains_host, list_servers
from palclient.redirect.request import ServerNameEditOptions
from palclient.redirect.results import (
    FileChange,
    FileOutcome,
    OwnershipAdvisory,
    Status,
    UnrelatedEntryOutcome,
    Why,
    get_error_message,
)
from palclient.redirect.salvage import salvage_ini
from palclient.text.excerpt import format_excerpt


def read_or_skip(
    path: str, target: str, request: ServerNameEditOptions
) -> IniDocument | FileOutcome:
    """Read an INI file, or skip it if it is oversized or binary and unlikely to be a client's.

    Raises:
        IniError: the file is unreadable, or is unusable but may belong to a license client.
    """
    try:
        return read_ini(target)
    except IniError as error:
        is_system_error = error.__cause__ is not None
        if is_system_error or _may_be_client(path, target, request):
            raise
        return _skip_unusable(path, get_error_message(error).rstrip("."))


def classify_entries(
    file: LazyIniFile, entries: Iterable[IniEntry], request: ServerNameEditOptions
) -> list[EntryClassification]:
    """Classify each SERVERNAME entry of a file."""
    has_selected_name = request.selects_name(file.name)
    return [
        classify_entry(
            file,
            entry,
            is_selected=request.selects(entry.value),
            has_selected_name=has_selected_name,
        )
        for entry in entries
    ]


def skip_if_unrelated(
    path: str,
    document: IniDocument,
    classifications: list[EntryClassification],
    request: ServerNameEditOptions,
) -> FileOutcome | None:
    """Return a "skipped" outcome for another application's file, or None if it may be ours.

    A file with conflicting SERVERNAME entries is also skipped if a ``--from`` filter is given,
    unless one of the entries appears to configure a license client.
    """
    has_conflict = len(classifications) > 1 and _has_conflicting_entries(document)
    if has_conflict and _has_client_entry(classifications, request):
        return None  # Let the edit fail, so that the user sees the conflict.
    classification = choose_classification(classifications)
    if classification.is_unrelated:
        # Prefer an entry that the user's filter selects, so that the summary lists this file.
        entries = (candidate.entry for candidate in classifications)
        selected = [entry for entry in entries if request.selects(entry.value)]
        reported_entry = selected[0] if selected else classification.entry
        return make_unrelated_outcome(path, classification.unrelated_evidence, reported_entry)
    if has_conflict and request.has_filter:
        return _skip_unusable(path, "two sections set SERVERNAME to different values")
    return None


def _has_conflicting_entries(document: IniDocument) -> bool:
    try:
        document.servername_entry()
    except IniError:
        return True
    return False


def _has_client_entry(
    classifications: Iterable[EntryClassification], request: ServerNameEditOptions
) -> bool:
    """Return whether any entry is a license setting, or is selected and not clearly unrelated."""
    return any(
        classification.is_license
        or (request.selects(classification.entry.value) and not classification.is_unrelated)
        for classification in classifications
    )


def _may_be_client(path: str, target: str, request: ServerNameEditOptions) -> bool:
    """Guess whether an oversized or binary file belongs to a license client. Raises OSError."""
    document = salvage_ini(target)
    file = LazyIniFile(os.path.basename(path), document)
    classifications = classify_entries(file, document.entries(), request)
    if file.is_palclient_file or _has_client_entry(classifications, request):
        return True
    if file.has_third_party_name:
        return False
    if classifications and all(classification.is_unrelated for classification in classifications):
        return False
    # The entries are inconclusive, so check the file name and search the text for the old hosts.
    hosts = [host for host, _ in (*request.from_hosts, *list_servers(",".join(request.old_values)))]
    return mentions_license(file.name) or any(contains_host(document.text, host) for host in hosts)


def refuse_change(
    change: FileChange,
    file: LazyIniFile,
    document: IniDocument,
    classifications: list[EntryClassification],
    request: ServerNameEditOptions,
) -> FileOutcome | None:
    """Return the outcome of a file that must be left alone, or None if the change is safe."""
    outcome = FileOutcome(
        path=change.path, status=Status.FAILED, why=Why.AMBIGUOUS, line=change.line, old=change.old
    )
    if not change.old.strip() and has_empty_servername(document):
        reason = (
            "SERVERNAME is empty, and a value would hide the site's INI file, including its TLS"
            " settings and access key. To fill it, name the file as an argument"
        )
        return replace(outcome, status=Status.SKIPPED, why=Why.NO_SERVERNAME, reason=reason)
    value = format_excerpt(change.old)
    is_selected = request.has_filter or request.selects_name(file.name)
    if not is_selected and not choose_classification(classifications).is_license:
        reason = (
            f"'{value}' is kept, because nothing shows that it is a license server. If it is,"
            f" select the file with --ini-name {_quote(file.name, 'NAME')} or --from"
            f" {_quote(change.old, 'VALUE')}. Otherwise, select your own files with --ini-name"
        )
        return replace(outcome, reason=reason)
    # Clients reject a file whose sections disagree, so changing only one is not an option.
    doubts = [item.unrelated_evidence for item in classifications if item.unrelated_evidence]
    if 0 < len(doubts) < len(classifications):
        reason = (
            f"'{value}' is kept, because several sections set it, and {doubts[0]}. To change them"
            " all, name the file as an argument or select it with --from"
        )
        return replace(outcome, reason=reason)
    return None


def refuse_add(path: str, file: LazyIniFile, request: ServerNameEditOptions) -> FileOutcome | None:
    """Return the outcome of a file to which ``--add`` must not add SERVERNAME, or None."""
    if has_license_evidence(file):
        return None
    if evidence := explain_add_skipped(file):
        return make_unrelated_outcome(path, evidence)
    if request.selects_name(file.name):
        return None
    reason = (
        "SERVERNAME is not added, because nothing shows that this is a license client's file. If it"
        f" is, select it with --ini-name {_quote(file.name, 'NAME')}. Otherwise, select your own"
        " files with --ini-name"
    )
    return FileOutcome(path=path, status=Status.FAILED, why=Why.AMBIGUOUS, reason=reason)


def _quote(text: str, placeholder: str) -> str:
    """Quote a file's name or value for a command, unless some shell might interpret it."""
    is_plain = re.fullmatch(r"[\w@.,: -]+", text) and format_excerpt(text) == text
    return f'"{text}"' if is_plain else placeholder


def warn_if_ambiguous(
    file: LazyIniFile, classifications: list[EntryClassification]
) -> Iterator[OwnershipAdvisory]:
    """Yield a warning for each entry to be changed that may belong to another application.

    Each classification says how likely one SERVERNAME entry is to name a license server.
    """
    classification = choose_classification(classifications)
    is_single_license_entry = (
        classification.rule is ClassificationRule.LICENSE and len(classifications) == 1
    )
    # The only entry is clearly a license setting, and no other program uses this file name.
    if is_single_license_entry and not file.has_third_party_name:
        return
    for candidate in classifications:
        if candidate.unrelated_evidence:
            reason = candidate.unrelated_evidence
        elif not classification.is_license:
            reason = "the file shows no evidence of licensing"
        else:
            continue
        entry = candidate.entry
        message = (
            f"The old value '{format_excerpt(entry.value)}' may not be a license server. Check it,"
            f" because {reason}."
        )
        yield OwnershipAdvisory(
            line=entry.line, column=entry.column, message=message, section=entry.section or ""
        )


def make_unrelated_outcome(path: str, evidence: str, entry: IniEntry | None = None) -> FileOutcome:
    """Return the outcome of a file that belongs to another application."""
    reason = f"{evidence}. To include the file, name it as an argument"
    if entry is None:
        return FileOutcome(path=path, status=Status.SKIPPED, why=Why.UNRELATED, reason=reason)
    return UnrelatedEntryOutcome(
        path=path,
        status=Status.SKIPPED,
        why=Why.UNRELATED,
        reason=f"'{format_excerpt(entry.value)}' is kept: {reason} or select it with --from",
        line=entry.line,
        old=entry.value,
        section=entry.section or "",
    )


def _skip_unusable(path: str, problem: str) -> FileOutcome:
    """Return the outcome of a file that cannot be edited, but should not fail the run."""
    reason = f"nothing shows that it is a client's file, and it cannot be edited: {problem}"
    return FileOutcome(path=path, status=Status.SKIPPED, why=Why.UNRELATED, reason=reason)

"""Plan the change to one INI file, without writing anything (R1, R2, R7).

If a UTF-8 byte order mark hides the first section from Windows and the section is repeated, both
copies are updated.
"""

from __future__ import annotations

import errno
import os
import stat
from collections.abc import Iterable
from dataclasses import replace
from functools import lru_cache

from palclient.errors import ServerNameError
from palclient.formats.ini import (
    IniDocument,
    IniEntry,
    IniWarning,
    make_missing_servername_error,
    read_ini,
)
from palclient.formats.ini_edit import plan_insertion
from palclient.formats.ini_servername_lint import has_empty_servername
from palclient.formats.servername import parse_servername
from palclient.messages.secrecy import hide_secrets
from palclient.models import ServerName
from palclient.platforms.atomic_write import check_owner, ensure_writable
from palclient.redirect import search_filter
from palclient.redirect.advisories import (
    warn_about_added_key,
    warn_about_old_value,
    warn_about_other_name,
)
from palclient.redirect.diff import format_diff
from palclient.redirect.evidence import LazyIniFile
from palclient.redirect.partial_triads import explain_partial_triad
from palclient.redirect.request import ServerNameEditOptions, normalize_servername
from palclient.redirect.results import (
    Advisory,
    FileChange,
    FileOutcome,
    Splice,
    Status,
    Why,
    apply_splices,
    get_error_message,
    intern,
    make_failure_outcome,
    sha256,
)
from palclient.text.excerpt import format_excerpt


def expand_old_values(
    texts: Iterable[str], to: ServerName | None, port: int | None
) -> frozenset[str]:
    """Normalize the ``--from`` values, and add their replacements so that a rerun matches too."""
    values = [*texts, *([str(to)] if to else [])]
    if port is not None:
        values += [
            str(_with_port(old, port)) for old in map(_parse_or_none, texts) if old is not None
        ]
    return frozenset(map(normalize_servername, values))


def plan_edit(
    path: str, request: ServerNameEditOptions, *, is_discovered: bool = False
) -> FileChange | FileOutcome:
    """Plan the change to an INI file, or return an outcome that says why there is none.

    If ``is_discovered``, the file came from a directory search and may be another application's.
    """
    try:
        real_path = _resolve_links(path, request)
        target = path if real_path == path else real_path  # Share the string to save memory.
        if is_discovered:
            document = search_filter.read_or_skip(path, target, request)
        else:
            document = read_ini(target)
        if isinstance(document, FileOutcome):
            return document
        plan = _plan_discovered_file if is_discovered else _plan_servername_update
        result = plan(path, target, document, document.entries(), request)
        if isinstance(result, FileChange):
            link_count = ensure_writable(target).st_nlink
            owner_problem = check_owner(target, request.options)
            if owner_problem or link_count > 1:
                # Record both for warnings: a file whose owner cannot be preserved may fail to be
                # written (`doubt`), and other hard links will keep the old content.
                return replace(result, doubt=owner_problem, links=link_count)
    # ValueError: a NUL character in the path, or content that cannot be edited.
    except (OSError, ValueError) as error:
        if os.path.isdir(path):
            return make_directory_outcome(path)
        return make_failure_outcome(path, error)
    return result


def _resolve_links(path: str, request: ServerNameEditOptions) -> str:
    """Return the real path of a file, resolving each directory only once."""
    directory, name = os.path.split(path)
    # On Windows, realpath() is a single system call, and also corrects the case of the name.
    if os.name == "posix" and name and stat.S_ISREG(os.lstat(path).st_mode):
        return os.path.join(request.resolve_directory(directory), name)
    return os.path.realpath(path, strict=True)


def plan_new_file(
    path: str, request: ServerNameEditOptions, *, is_discovered: bool
) -> FileChange | FileOutcome:
    """Plan the creation of a missing INI file, for ``--add``.

    ``is_discovered`` means that the path came from a search, rather than directly from the user.
    """
    directory = os.path.realpath(os.path.dirname(path) or ".")
    target = os.path.join(directory, os.path.basename(path))
    # A path such as "missing/../app.ini" cannot be opened, yet resolves to an existing file.
    # Report the path as not found instead of overwriting that file.
    if os.path.lexists(target):
        error = FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT))
        return make_failure_outcome(path, error)
    plan = _plan_discovered_file if is_discovered else _plan_servername_update
    result = plan(path, target, read_ini(b""), (), request)
    if isinstance(result, FileChange):
        return replace(result, old_sha256=None)  # None means that the file must be created.
    return result


def make_directory_outcome(path: str) -> FileOutcome:
    """Return the outcome of a directory, or a link to one, where a file was expected."""
    reason = (
        "it is a link to a folder, and links to folders are not followed"
        if os.path.islink(path)
        else "it is a folder, not a file"
    )
    return FileOutcome(path=path, status=Status.SKIPPED, why=Why.FOLDER, reason=reason)


def _plan_discovered_file(
    path: str,
    target: str,
    document: IniDocument,
    all_entries: tuple[IniEntry, ...],
    request: ServerNameEditOptions,
) -> FileChange | FileOutcome:
    """Plan the SERVERNAME update for a file found by a directory search.

    The file is skipped if it belongs to another application, and fails if that is unclear.
    ``target`` is ``path`` with symlinks resolved.
    """
    file = LazyIniFile(os.path.basename(path), document)
    editable = _list_editable(all_entries)
    if not editable:
        # There is no SERVERNAME to replace. --add must not insert one into an unrelated file.
        if request.add is not None and (outcome := search_filter.refuse_add(path, file, request)):
            return outcome
        return _plan_servername_update(path, target, document, all_entries, request)

    classifications = search_filter.classify_entries(file, editable, request)
    # If the user named the current value with --from, never skip the file as unrelated.
    is_exact_match = any(request.selects_value(entry.value) for entry in editable)
    if not is_exact_match:
        skip_outcome = search_filter.skip_if_unrelated(path, document, classifications, request)
        if skip_outcome is not None:
            return skip_outcome
    result = _plan_servername_update(path, target, document, all_entries, request)
    if isinstance(result, FileOutcome):
        return result
    if not is_exact_match:
        refusal = search_filter.refuse_change(result, file, document, classifications, request)
        if refusal is not None:
            return refusal
    warnings = tuple(search_filter.warn_if_ambiguous(file, classifications))
    if not warnings:
        return result
    # `intern` saves memory by sharing equal tuples. Equal warnings can differ in their sections.
    sections = tuple(warning.section for warning in warnings)
    shared_warnings, _ = intern((result.warnings + warnings, sections))
    return replace(result, warnings=shared_warnings)


def _list_editable(entries: Iterable[IniEntry]) -> list[IniEntry]:
    # After a BOM, palclient and Windows may use different entries, so both are changed.
    return [entry for entry in entries if not entry.shadowed_by or entry.after_bom]


def _plan_servername_update(
    path: str,
    target: str,
    document: IniDocument,
    all_entries: tuple[IniEntry, ...],
    request: ServerNameEditOptions,
) -> FileChange | FileOutcome:
    """Plan the edits that give every effective SERVERNAME entry the new value."""
    entries = _list_editable(all_entries)
    if not entries:
        if request.add is not None:
            return _plan_servername_insert(path, target, document, request)
        return _make_missing_servername_outcome(path, document)
    # servername_entry() raises if several entries contradict each other.
    first = entries[0] if len(entries) == 1 else document.servername_entry()
    old = _parse_or_none(first.value)
    outcome = FileOutcome(
        path=path, status=Status.RIGHT, line=first.line, old=first.value, new=first.value
    )
    if not request.matches(first.value):
        masked_value = hide_secrets(first.value)
        reason = f"SERVERNAME is {masked_value!a}, which --from and --from-host do not name"
        return replace(
            outcome, status=Status.SKIPPED, why=Why.OTHER_SERVERNAME, reason=reason, new=""
        )
    if reason := explain_partial_triad(first.value, request):
        return replace(outcome, status=Status.FAILED, why=Why.AMBIGUOUS, reason=reason, new="")
    if request.to is None and old is None and has_empty_servername(document):
        reason = "SERVERNAME is empty, so there is no port to change"
        return replace(outcome, status=Status.SKIPPED, why=Why.NO_SERVERNAME, reason=reason, new="")
    # Changing the port requires a valid old value. Otherwise, servername() raises the parse error.
    new = request.to or _with_port(old or document.servername(), request.port)
    may_have_warnings = len(entries) < len(all_entries) or document.encoding != "8-bit"
    warnings = document.warnings() if may_have_warnings else ()
    new_text = str(new)
    outdated = [entry for entry in entries if _canonicalize(entry.value) != new_text.lower()]
    if not outdated:
        return replace(outcome, warnings=warnings)
    warnings += tuple(
        _make_comment_warning(entry) for entry in outdated if _has_comment(entry.value)
    )
    warnings += tuple(warn_about_old_value(document, first, request))
    splices = tuple(
        Splice(
            start=entry.span[0],
            old=document.raw[slice(*entry.span)],
            new=document.encode(new_text),
        )
        for entry in outdated
    )
    return _make_verified_change(
        path,
        target,
        document,
        new,
        splices,
        request=request,
        line=first.line,
        old=first.value,
        warnings=warnings,
    )


def _plan_servername_insert(
    path: str, target: str, document: IniDocument, request: ServerNameEditOptions
) -> FileChange:
    """Plan to insert SERVERNAME at the top of the ``--add`` section, appending it if necessary."""
    assert request.to is not None
    assert request.add is not None
    entry = f"SERVERNAME={request.to}"
    line, offset, insertion = plan_insertion(document, request.add, entry, os.linesep)
    splice = Splice(start=offset, old=b"", new=insertion)
    warnings = tuple(warn_about_added_key(document, request.add))
    return _make_verified_change(
        path, target, document, request.to, (splice,), request=request, line=line, warnings=warnings
    )


def _make_verified_change(
    path: str,
    target: str,
    document: IniDocument,
    new: ServerName,
    splices: tuple[Splice, ...],
    *,
    request: ServerNameEditOptions,
    line: int,
    old: str = "",
    warnings: tuple[IniWarning, ...] = (),
) -> FileChange:
    """Build a `FileChange`, after verifying that the edited file parses to the ``new`` value."""
    content = apply_splices(document.raw, splices)
    new_document = read_ini(content)
    new_entry = new_document.servername_entry()
    # Try the cached parser first. If the value is invalid, servername() raises the parse error.
    parsed = _parse_or_none(new_entry.value) or new_document.servername()
    if parsed != new:
        raise ValueError("nothing is written: the result would not be read as the new value")
    return FileChange(
        path=path,
        target=target,
        line=line,
        old=intern(old),
        new=intern(str(new)),
        splices=intern(splices),
        old_sha256=intern(sha256(document.raw)),
        new_sha256=intern(sha256(content)),
        diff=intern(format_diff(document, content, splices)) if request.with_diff else "",
        warnings=(*warnings, *warn_about_other_name(path, new_entry, request)),
    )


def _make_missing_servername_outcome(path: str, document: IniDocument) -> FileOutcome:
    """Skip a file that has no usable SERVERNAME, with a hint if the key is outside any section."""
    error = make_missing_servername_error(document)
    reason = get_error_message(error) if document.raw else "the file is empty"
    outcome = FileOutcome(
        path=path, status=Status.SKIPPED, why=Why.NO_SERVERNAME, reason=reason, line=error.line
    )
    entry = next((entry for entry in document.entries() if entry.section is None), None)
    if entry is None:
        return outcome
    message = (
        f"The value '{format_excerpt(entry.value)}' is not changed, because SERVERNAME is outside"
        " any section. If this is a license client's file, add a [License] header above it."
    )
    advisory = Advisory(line=entry.line, column=entry.column, message=message)
    return replace(outcome, warnings=(advisory,))


@lru_cache(maxsize=64)  # Most clients have the same value.
def _parse_or_none(value: str) -> ServerName | None:
    try:
        return parse_servername(value)
    except ServerNameError:
        return None


@lru_cache(maxsize=64)
def _canonicalize(value: str) -> str | None:
    servername = _parse_or_none(value)
    return None if servername is None else str(servername).lower()


def _with_port(old: ServerName, port: int | None) -> ServerName:
    return ServerName(endpoints=tuple(replace(endpoint, port=port) for endpoint in old.endpoints))


def _has_comment(value: str) -> bool:
    """Return whether the text after a semicolon looks like a comment rather than another server."""
    segments = value.split(";")[1:]
    return len(value.split()) > 1 and not all(
        "@" in segment for segment in segments if segment.strip()
    )


def _make_comment_warning(entry: IniEntry) -> IniWarning:
    message = (
        f"The whole old value {hide_secrets(entry.value)!a} is replaced, including the text after"
        " the semicolon: INI files have no inline comments."
    )
    column = entry.column + entry.value.index(";")
    return IniWarning(line=entry.line, column=column, message=message)

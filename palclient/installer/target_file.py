"""Read and write the application's INI file, and the copy of the CA certificate beside it."""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path

from palclient.config.skipped_files import read_if_zero_filled
from palclient.config.user_settings import SECTION, back_up_damaged_file
from palclient.connection_settings import ACCESS_KEY, CA_FILE, PROXY, SERVERS, TLS
from palclient.errors import ConfigError, explain
from palclient.formats.ini import IniDocument, IniEntry, read_ini
from palclient.formats.ini_edit import plan_insertion, protect_quotes, set_value
from palclient.installer.decision import (
    RECORD_KEY,
    Decision,
    TargetState,
    decide,
    format_record,
    parse_record,
)
from palclient.installer.inputs import InstallerInput, contains_certificates, normalize_value
from palclient.installer.source_file import KEYS, GivenValue
from palclient.platforms.atomic_write import (
    TargetRemovedError,
    create_file,
    ensure_writable,
    replace_file,
)

# A client reads these from any section. It does the same for PROXY, but outside SERVERNAME's
# section that may be the application's own key, which must not be overwritten.
_KEYS_IN_ANY_SECTION = (TLS.key, CA_FILE.key)
# Only in these does a client ignore a no-break space, or spaces inside quotes.
_TRIMMED_KEYS = (PROXY.key, ACCESS_KEY.key)


def update_target(path: Path, installer_input: InstallerInput) -> tuple[Decision, list[str]]:
    """Apply an input, and return the decision and further lines for the log.

    The certificate is written first, so that a run that is killed leaves the old settings or the
    complete new ones. Raises ConfigError and OSError.
    """
    if path.is_symlink():
        raise ConfigError(f"{path} is a link.", advice="Replace it with the file itself.")
    exists = os.path.lexists(path)
    damaged_content = read_if_zero_filled(str(path))
    original = read_ini(path if exists and not damaged_content else b"")
    document = _ensure_servername_line(original)
    _reject_hidden_proxy(path, document, installer_input.settings.get(PROXY.key))

    decision = decide(installer_input.settings, _read_state(path, document, installer_input))
    content = _edit(path, document, decision)
    if exists and decision.changes:
        ensure_writable(str(path))
    path.parent.mkdir(parents=True, exist_ok=True)
    notes = _copy_certificate(path.parent, installer_input, decision)
    if damaged_content:
        back_up_damaged_file(path, damaged_content)
        notes.append(
            "The INI file was filled with NUL bytes. It is saved with the suffix .damaged."
        )
    if not exists:
        create_file(str(path), content)
    elif content != original.raw:
        notes += _replace(path, content, is_required=bool(decision.changes))
    return decision, notes


def _ensure_servername_line(document: IniDocument) -> IniDocument:
    """Add a blank SERVERNAME if there is none. Raises IniError if sections conflict."""
    if document.find() is not None:
        document.servername_entry()
        return document
    _, offset, insertion = plan_insertion(document, SECTION, f"{SERVERS.key}=", os.linesep)
    return read_ini(document.raw[:offset] + insertion + document.raw[offset:])


def _find_entry(document: IniDocument, key: str) -> IniEntry | None:
    """Return the entry that a client uses."""
    if key in {*_KEYS_IN_ANY_SECTION, PROXY.key}:
        return document.find(key)
    return document.find(key, section=document.servername_entry().section)


def _reject_hidden_proxy(path: Path, document: IniDocument, proxy: str | None) -> None:
    entry = document.find(PROXY.key)
    servername_entry = document.servername_entry()
    if proxy is None or entry is None or entry.value == proxy:
        return
    is_in_own_section = entry == document.find(PROXY.key, section=servername_entry.section)
    if entry.line < servername_entry.line and not is_in_own_section:
        raise ConfigError(
            f"{path}, line {entry.line}: this PROXY would hide the new one, because it is in an"
            " earlier section than SERVERNAME.",
            advice="Move or remove that line.",
        )


def _read_state(path: Path, document: IniDocument, installer_input: InstallerInput) -> TargetState:
    values = {}
    unusable = set()
    for key in KEYS:
        entry = _find_entry(document, key)
        text = "" if entry is None else entry.value
        if key in _TRIMMED_KEYS or (key == SERVERS.key and text.isspace()):
            text = text.strip()
        if not text:
            continue
        try:
            values[key] = normalize_value(key, GivenValue(text=text, origin=str(path)))
        except ConfigError:
            values[key] = text
            unusable.add(key)
    # Unlike Path.is_file, this does not raise for a share that this account cannot reach.
    if CA_FILE.key in values and not os.path.isfile(path.parent / values[CA_FILE.key]):  # noqa: PTH113
        unusable.add(CA_FILE.key)
    record_entry = _find_entry(document, RECORD_KEY)
    record = None if record_entry is None else parse_record(record_entry.value)
    has_given_certificates = (
        record is None
        and installer_input.certificate_path is not None
        and CA_FILE.key in values.keys() - unusable
        and contains_certificates(
            path.parent / values[CA_FILE.key], installer_input.certificate_path
        )
    )
    return TargetState(
        values=values,
        unusable=frozenset(unusable),
        record=record,
        has_given_certificates=has_given_certificates,
    )


def _edit(path: Path, document: IniDocument, decision: Decision) -> bytes:
    """Return the file's new content. Raises ConfigError if a client would not read it as meant."""
    changes = {key: decision.changes[key] for key in KEYS if key in decision.changes}
    # An untouched line keeps the file unchanged, so that its last redirect can still be undone.
    if decision.record != decision.before.record:
        changes[RECORD_KEY] = format_record(decision.record)
    content = document.raw
    # Each new line goes directly below SERVERNAME, and SERVERNAME is first.
    for key, value in reversed(changes.items()):
        if key == SERVERS.key:
            content = _set_servername(read_ini(content), value)
        else:
            in_any_section = key in _KEYS_IN_ANY_SECTION
            content = set_value(content, key, protect_quotes(value), in_any_section=in_any_section)
    _verify(path, read_ini(content), changes)
    return content


def _set_servername(document: IniDocument, value: str) -> bytes:
    """Change every SERVERNAME that palclient or Windows reads, so that they do not conflict."""
    content = document.raw
    for entry in reversed(document.entries()):
        if not entry.shadowed_by or entry.after_bom:
            start, end = entry.span
            content = content[:start] + document.encode(value) + content[end:]
    return content


def _verify(path: Path, document: IniDocument, changes: Mapping[str, str]) -> None:
    for key, value in changes.items():
        entry = _find_entry(document, key)
        if entry is None or entry.value != value:
            raise ConfigError(
                f"{path}: a new {key} would be ignored, because another line hides it.",
                advice=f"Remove the file's other {key} lines.",
            )


def _copy_certificate(
    directory: Path, installer_input: InstallerInput, decision: Decision
) -> list[str]:
    """Copy the certificate if the resulting file names it, unless the copy exists."""
    name = installer_input.settings.get(CA_FILE.key)
    ca_file = {**decision.before.values, **decision.changes}.get(CA_FILE.key)
    if name is None or ca_file is None or directory / ca_file != directory / name:
        return []
    path = directory / name
    # A link that the file already uses has replaced the copy. Any other link is not trusted.
    if path.is_symlink() and (CA_FILE.key in decision.changes or not path.exists()):
        path.unlink()
    if path.is_file():
        return []
    create_file(str(path), installer_input.certificate)
    return [f"Copied the CA certificate to {path}."]


def _replace(path: Path, content: bytes, *, is_required: bool) -> list[str]:
    """Replace the INI file, and return warnings. Only a change of a setting is required."""
    try:
        return [f"Warning: {path}: {warning}." for warning in replace_file(str(path), content)]
    except OSError as error:
        if is_required or isinstance(error, TargetRemovedError):
            raise
        return [f"Warning: cannot record this input in {path}: {explain(error)}."]

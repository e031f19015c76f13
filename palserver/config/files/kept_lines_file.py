"""``kept-lines.json``: the lines that an automatic renewal has kept, for the next start."""

from __future__ import annotations

import os
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from palclient.errors import ConfigError
from palclient.licenses.file.feature_lines import FeatureLine
from palclient.licenses.file.joining import extract_lines, join_licenses
from palclient.licenses.file.model import LicenseFile
from palclient.licenses.file.reader import read_license_file
from palclient.licenses.overlapping_orders import find_signers
from palclient.licenses.validation import ValidationResult
from palserver.config.files.license_sources import LicenseSources
from palserver.config.files.options_tracker import MAX_RECORD_BYTES
from palserver.state_dir.json_file import read_json, write_json

KEPT_LINES_FILE = "kept-lines.json"
FORMAT_VERSION = 1


def save_kept_lines(state_dir: Path, sources: LicenseSources, served: LicenseFile) -> None:
    """Store the kept lines, or delete the record if there are none. Blocks. Raises OSError."""
    if not sources.has_kept_lines:
        (state_dir / KEPT_LINES_FILE).unlink(missing_ok=True)
        return
    record = {
        "version": FORMAT_VERSION,
        "servers": _list_servers(served),
        "signers": sorted(_find_keys(sources)),
        "kept": [file.text for file in sources.licenses if file.path is None],
        "known_lines": [_identify(line) for file in sources.licenses for line in file.features],
    }
    write_json(state_dir / KEPT_LINES_FILE, record)


def restore_kept_lines(
    state_dir: Path, on_disk: LicenseSources, wall_s: float
) -> tuple[LicenseSources, ValidationResult] | None:
    """Add the stored lines that are still missing. Blocks. Raises ConfigError to drop them."""
    if not os.path.exists(state_dir / KEPT_LINES_FILE):  # noqa: PTH110 - Path.exists may raise
        return None
    merged = on_disk.merged_license
    cause = f"{KEPT_LINES_FILE} is damaged, or conflicts with the license files."
    with suppress(OSError, ValueError, LookupError, TypeError, AttributeError):
        record = read_json(state_dir / KEPT_LINES_FILE, MAX_RECORD_BYTES)
        kept = [read_license_file(text.encode()) for text in record["kept"]]
        if record["servers"] != _list_servers(merged):
            cause = "The SERVER lines have changed."
        elif not _find_keys(on_disk).issubset(record["signers"]):
            cause = "The signing key has changed."
        elif kept and not join_licenses([merged, *kept], merged).errors:
            # A line that was served beside the kept ones must not be mistaken for their successor.
            known = set(record["known_lines"])
            numbers = {line.line for line in merged.features if _identify(line) in known}
            others = extract_lines(merged, numbers | {line.line for line in merged.packages})
            previous = replace(on_disk, licenses=[*others, *kept], main=None)
            sources = on_disk.with_kept_lines(previous, wall_s)
            if not (validation := sources.validate(wall_s)).errors:
                return sources, validation
    raise ConfigError(cause)


def _list_servers(license_file: LicenseFile) -> list[list[object]]:
    return [[line.host, line.hostid, line.port, line.key] for line in license_file.servers]


def _find_keys(sources: LicenseSources) -> set[str]:
    return {key for file in sources.licenses for _, key in find_signers(file)}


def _identify(line: FeatureLine) -> str:
    return f"{line.name} {line.version} {line.expiry} {line.count} {line.sign}"

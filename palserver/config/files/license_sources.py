"""Read the license files that the flags name, and the options file that belongs to them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import UTC, date, datetime
from functools import partial
from pathlib import Path

from palclient.errors import ConfigError, LicenseFileError
from palclient.licenses.active_lines import select_lines_by_legacy_rules
from palclient.licenses.file.joining import OTHER_SERVERS, join_licenses
from palclient.licenses.file.model import LicenseFile
from palclient.licenses.file.server_lines import ServerLine
from palclient.licenses.options.reader import OptionsFile, read_options_file
from palclient.licenses.replaced_license import choose_license_to_keep
from palclient.licenses.site_files import (
    find_ignored_licenses,
    find_main_license,
    find_options_file,
    read_licenses,
)
from palclient.licenses.validation import (
    RESTORE_ADVICE,
    FileDiagnostic,
    ValidationResult,
    validate_files,
)
from palserver.config.files.license_paths import read_license_paths
from palserver.config.host.machine import get_local_hostids, resolve_listen_addresses
from palserver.config.settings import Settings
from palserver.licensing.checks.license_check import BAD_SIGNATURE, check_license_file
from palserver.model.alerts import abbreviate_names

MAX_ERRORS_SHOWN = 10


class ServerLineMismatchError(LicenseFileError):
    """Raised when a server's license files have different SERVER lines, and cannot be joined.

    The error's ``advice`` tells the administrator which files to remove. ``kept`` has the SERVER
    lines of the files that would remain.
    """

    remaining_servers: Sequence[ServerLine] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class LicenseSources:
    """The license files and the options file with all their lines, whether valid today or not.

    Attributes:
        main: The file that the last ``--license`` names, if it is a complete license; otherwise
            None. When the files disagree, the server uses this file's SERVER lines, and prefers its
            valid FEATURE lines.
        left_out: The files that ``--license`` names but that cannot be served, each with the cause.
        passed_over: A warning for each file in a license folder that was not read because its name
            ends in ``.txt``.
    """

    licenses: Sequence[LicenseFile]
    options: OptionsFile | None
    main: LicenseFile | None
    skipped_files: Mapping[str, str] = field(default_factory=dict)
    ignored_files: Sequence[FileDiagnostic] = ()

    def validate(self, wall_s: float) -> ValidationResult:
        """Return the lines that these files serve at ``wall_s``, and their errors and warnings."""
        judgment = validate_files(
            self.licenses, self.options, today=utc_day(wall_s), main=self.main
        )
        return replace(judgment, findings=(*judgment.findings, *self.ignored_files))

    def select_legacy_lines(self, wall_s: float) -> LicenseFile:
        """Return the lines of these files that release 0.3.0 would serve at ``wall_s``.

        The servers of a triad compare hashes of their license lines, to notice if their licenses
        differ. Every release hashes the lines as 0.3.0 chose them, so that an old and a new server
        with the same files agree during an upgrade.
        """
        return select_lines_by_legacy_rules(
            self.merged_license, utc_day(wall_s), has_main=self.main is not None
        )

    @property
    def merged_license(self) -> LicenseFile:
        """All lines of the license files as one license, even lines that are not served now."""
        return join_licenses(self.licenses, self.main)


def utc_day(wall_s: float) -> date:
    """Return the date in UTC of a time. Licenses start and end by that date."""
    return datetime.fromtimestamp(wall_s, UTC).date()


def read_license_sources(
    settings: Settings, wall_s: float, only: Sequence[Path] = ()
) -> tuple[LicenseSources, ValidationResult]:
    """Read the license files and the options file. Blocks. Raises ConfigError.

    Returns the files' content, and a `ValidationResult` with the license lines to serve at
    ``wall_s``. If ``only`` has paths, these license files are read in place of those in the
    settings.

    With several ``--license`` flags, a faulty earlier file is skipped if the last flag alone names
    a license for this machine. The skipped file is listed in `LicenseSources.left_out`.
    """
    paths = settings.licenses
    read = partial(_read, settings=settings, wall_s=wall_s)
    try:
        return read(paths, only=only)
    except ConfigError:
        # Release 0.2.0 read only the last --license. A server that started with that release must
        # still start, even if an earlier --license names a faulty file.
        if only or len(paths) == 1 or not _last_serves_alone(settings, wall_s):
            raise
    kept = {path for path in paths if path == paths[-1] or _has_licenses(path)}
    sources, judgment = read([each for each in paths if each in kept])
    left_out = {}
    for path in [each for each in dict.fromkeys(paths) if each not in kept]:
        try:
            sources, judgment = read([each for each in paths if each in kept or each == path])
            kept.add(path)
        except ConfigError as error:
            left_out[str(path)] = _explain(error)
    return replace(sources, skipped_files=left_out), judgment


def read_unvalidated_license(paths: Sequence[Path]) -> LicenseFile:
    """Return the license files as one, for a caller that needs only the SERVER lines. Blocks.

    Errors in the lines are not reported.
    """
    last = read_licenses(paths[-1:])
    try:
        licenses = read_licenses(paths)
    except ConfigError:
        if find_main_license(paths, last) is None:
            raise
        licenses = last
    return join_licenses(licenses, find_main_license(paths, licenses))


def _read(
    paths: Sequence[Path], settings: Settings, wall_s: float, only: Sequence[Path] = ()
) -> tuple[LicenseSources, ValidationResult]:
    licenses = read_licenses(only or paths)
    options_path = settings.options or find_options_file(licenses)
    sources = LicenseSources(
        licenses=licenses,
        options=read_options_file(options_path) if options_path else None,
        main=find_main_license(paths, licenses),
        ignored_files=find_ignored_licenses(paths, licenses),
    )
    judgment = sources.validate(wall_s)
    if judgment.errors and judgment.license.parts and sources.main is None:
        # Of two files for different servers, the error must name the one that has to go.
        kept = choose_license_to_keep(
            licenses, utc_day(wall_s), read_license_paths(settings.state_dir)
        )
        _refuse_errors(replace(sources, main=kept).validate(wall_s))
    _refuse_errors(judgment)
    return sources, judgment


def _last_serves_alone(settings: Settings, wall_s: float) -> bool:
    """Whether this machine could start with only the files of the last ``--license`` flag."""
    try:
        main = _read(settings.licenses[-1:], settings, wall_s)[0].main
        if main is None or check_license_file(main, get_local_hostids(main)):
            return False
        return main.is_triad or bool(resolve_listen_addresses(main.servers[0], settings.listen))
    except ConfigError:
        return False


def _has_licenses(folder: Path) -> bool:
    try:
        return folder.is_dir() and bool(read_licenses([folder]))
    except (ConfigError, OSError):
        return False


def _explain(error: ConfigError) -> str:
    return " ".join([error.message.partition("\n")[0], error.advice]).strip()


def _refuse_errors(judgment: ValidationResult) -> None:
    """Raise LicenseFileError that lists the first few errors of the files, if there are any."""
    errors = judgment.errors
    if not errors:
        return
    first = errors[0]
    if all(each.problem.advice == RESTORE_ADVICE for each in errors):
        where = f"{first.path}, line {first.problem.line}"
        what = f"{where}: {first.problem.message} ({BAD_SIGNATURE})"
        raise LicenseFileError(what, path=first.path, advice=RESTORE_ADVICE)
    what = "\n".join(f"{each.path}, {each.problem}" for each in errors[:MAX_ERRORS_SHOWN])
    if others := [Path(e.path or "").name for e in errors if e.problem.advice == OTHER_SERVERS]:
        advice = (
            f"Take {abbreviate_names(others)} away, unless those are the servers that you want."
        )
        error = ServerLineMismatchError(what, path=first.path, advice=advice)
        error.remaining_servers = judgment.license.servers
        raise error
    advice = "Correct the file; `palclient license lint` checks it."
    raise LicenseFileError(what, path=first.path, advice=advice)

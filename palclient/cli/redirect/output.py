"""The text summary and the CSV and JSON reports of ``palclient redirect`` (R6).

The summary's limit of lines does not apply to changed files that may belong to other software,
files that went missing on an SMB mount, files to which ``--add`` adds a SERVERNAME, or files
skipped as unrelated although they match ``--from-host``.
"""

from __future__ import annotations

import csv
import os
from collections import Counter, defaultdict
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import asdict
from functools import lru_cache
from itertools import islice
from pathlib import Path
from typing import Literal, TextIO

from palclient.cli.config import encode_overriding_settings
from palclient.cli.output import (
    pluralize,
    print_json,
    print_message,
    print_result,
    print_table,
)
from palclient.cli.redirect.overview import FULL_REPORT_HINT, MAX_LINES_PER_KIND
from palclient.config.flexnet_settings import Outranking
from palclient.errors import ConfigError, explain
from palclient.formats.registry_names import is_value_path
from palclient.messages.commands import quote_argument
from palclient.messages.secrecy import hide_secrets
from palclient.redirect.discovery import get_host_or_directory, is_unc
from palclient.redirect.results import (
    Advisory,
    FileOutcome,
    RedirectReport,
    Status,
    Why,
    is_file_removed,
)
from palclient.redirect.run_history import RunSummary
from palclient.text.excerpt import escape_unprintable
from palclient.text.formulas import escape_cell

_REGISTRY_MACHINE = "registry"  # the machine name reported for registry values
_COLUMNS = (
    "path",
    "status",
    "why",
    "reason",
    "line",
    "old",
    "new",
    "warnings",
    "machine",
    "found_by",
)
# The start of every report, including older ones without the last two columns.
_CSV_HEADER_PREFIX = ",".join(_COLUMNS[:-2]).encode("utf-8-sig")
# It is normal for many files to be skipped for these reasons, so they are counted but not listed.
_ROUTINE_SKIP_REASONS = {
    Why.NO_SERVERNAME: "no SERVERNAME",
    Why.OTHER_SERVERNAME: "another SERVERNAME",
}
_SKIP_LABELS = {
    **_ROUTINE_SKIP_REASONS,
    Why.UNRELATED: "unrelated to licensing",
    Why.NOTHING_FOUND: "without a matching file",
    Why.FOLDER: "not a file",
    Why.CHANGED_SINCE: "modified in the meantime",
}
# With these reasons, the path may be a directory, such as the mount point of an offline machine.
_UNREAD_REASONS = frozenset(
    {Why.NOTHING_FOUND, Why.EMPTY_DIRECTORY, Why.SYSTEM, Why.SILENT, Why.UNTRIED}
)


def get_status_labels(*, is_undo: bool, is_dry_run: bool) -> dict[Status, str]:
    """Return the display label for each status, such as "would change" in a dry run."""
    labels = {status: status.value for status in Status}
    if is_undo:
        labels[Status.CHANGED] = "would be restored" if is_dry_run else "restored"
        labels[Status.RIGHT] = "already restored"
    elif is_dry_run:
        labels[Status.CHANGED] = "would change"
    return labels


def format_undo_command(command: str, journal: str) -> str:
    """Return the command line that undoes a run. ``command`` is how the user invoked the tool."""
    return escape_unprintable(f"{command} --undo {quote_argument(journal)}")


def print_summary(
    report: RedirectReport,
    labels: Mapping[Status, str],
    overview: Iterable[str],
    *,
    command: str,
    to_stderr: bool,
) -> None:
    """Print any problems to stderr, followed by the overview, the totals and the undo command.

    ``command`` is how the user invoked the tool. With ``to_stderr``, nothing goes to stdout.
    """
    rows = [
        *_list_warnings(report),
        *_list_empty_searches(report),
        *_list_files(report, Status.SKIPPED),
        *_list_files(report, Status.FAILED),
    ]
    print_table(rows, columns=("", "file", "reason"), line="{}: {}: {}", to_stderr=True)
    for note in report.notes:
        print_message(f"note: {note}")
    print_line = print_message if to_stderr else print_result
    for line in overview:
        # `guesses=False` turns off heuristic masking, which could garble file paths.
        print_line(escape_unprintable(hide_secrets(line, guesses=False)))
    print_line(_format_counts(report, labels))
    # The reason code SILENT means that a write timed out, so it may still complete.
    may_have_changed = any(
        outcome.status is Status.CHANGED or outcome.why is Why.SILENT for outcome in report.outcomes
    )
    if report.journal is not None and may_have_changed:
        print_line(f"To undo: {format_undo_command(command, report.journal)}")


def print_machines(report: RedirectReport, labels: Mapping[Status, str]) -> None:
    """Print the number of files with each status, for each machine."""
    machines = _count_machines(report, _make_machine_resolver(report))
    rows = ((name, *counts.values()) for name, counts in machines.items())
    line = "{}: " + ", ".join(f"{{}} {label}" for label in labels.values())
    if machines:
        print_table(list(rows), columns=("machine", *labels.values()), line=line)


def print_journals(runs: Sequence[RunSummary], *, as_json: bool) -> None:
    """Print the past runs that still have a journal, as a table or as JSON."""
    if as_json:
        print_json([asdict(run) for run in runs])
    elif not runs:
        print_message("There are no journals of earlier runs.")
    else:
        print_table(
            [(run.began, f"{run.written} of {run.files}", run.state, run.journal) for run in runs],
            columns=("began", "files", "state", "journal"),
            line="{}  {} files  {:<13}  {}",
        )


def _list_warnings(report: RedirectReport) -> Iterator[tuple[str, str, str]]:
    warnings = (
        (f"{outcome.path}, line {warning.line}", warning.message)
        for outcome in report.outcomes
        for warning in outcome.warnings
        if not isinstance(warning, Advisory)
    )
    return _truncate_rows("warning", warnings)


def _list_empty_searches(report: RedirectReport) -> Iterator[tuple[str, str, str]]:
    """Yield one row for all the directories without a matching file, and one for such patterns."""
    paths_by_reason = defaultdict[str, list[str]](list)
    for outcome in report.outcomes:
        if outcome.why is Why.NOTHING_FOUND:
            paths_by_reason[outcome.reason].append(outcome.path)
    for reason, paths in paths_by_reason.items():
        location = paths[0] if len(paths) == 1 else f"{len(paths)} paths, such as {paths[0]}"
        yield Status.SKIPPED.value, location, reason


def _list_files(report: RedirectReport, status: Status) -> Iterator[tuple[str, str, str]]:
    """Yield the summary rows for the files with ``status`` that need individual attention."""
    is_single_file = len(report.outcomes) == 1
    rows = []
    for outcome in report.of(status):
        if outcome.why in {Why.UNRELATED, Why.NOTHING_FOUND}:
            continue  # These have their own section in the summary.
        # `why` is the reason code, and `reason` is the message for the user.
        is_routine_skip = outcome.why in _ROUTINE_SKIP_REASONS
        is_registry_value = is_value_path(outcome.path)
        # Routine skips would flood the summary of a large run. Registry values are always few.
        if is_routine_skip and not is_single_file and not is_registry_value:
            continue
        location = outcome.path if outcome.line is None else f"{outcome.path}, line {outcome.line}"
        if is_file_removed(outcome):
            # Never truncated, because no later search finds the missing file.
            yield status.value, location, outcome.reason
        else:
            rows.append((location, outcome.reason))
    yield from _truncate_rows(status.value, iter(rows))


def _truncate_rows(kind: str, rows: Iterator[tuple[str, str]]) -> Iterator[tuple[str, str, str]]:
    for location, reason in islice(rows, MAX_LINES_PER_KIND):
        yield kind, location, reason
    if omitted := sum(1 for _ in rows):
        yield kind, f"{omitted} more", FULL_REPORT_HINT


def _format_counts(report: RedirectReport, labels: Mapping[Status, str]) -> str:
    """Format the totals, as in ``3 files: 2 changed, 1 already right, 0 skipped, 0 failed``."""
    skipped = report.of(Status.SKIPPED)
    skip_reasons = f" ({_format_skip_reasons(skipped)})" if skipped else ""
    status_counts = (
        f"{len(report.of(Status.CHANGED))} {labels[Status.CHANGED]}",
        f"{len(report.of(Status.RIGHT))} {labels[Status.RIGHT]}",
        f"{len(skipped)} skipped{skip_reasons}",
        f"{len(report.of(Status.FAILED))} failed",
    )
    value_count = sum(is_value_path(outcome.path) for outcome in report.outcomes)
    counts = {"file": len(report.outcomes) - value_count, "registry value": value_count}
    totals = [f"{count} {pluralize(count, noun)}" for noun, count in counts.items() if count]
    return f"{' and '.join(totals) or '0 files'}: {', '.join(status_counts)}."


def _format_skip_reasons(skipped: Iterable[FileOutcome]) -> str:
    """Format the reasons for skipping files with their counts, the most common first."""
    labels = Counter(
        _SKIP_LABELS.get(outcome.why, outcome.why.value) for outcome in skipped if outcome.why
    )
    return "; ".join(f"{count} {label}" for label, count in labels.most_common())


def open_csv_report(path: str) -> TextIO:
    """Open the CSV report for writing. Call this before any INI file is changed.

    An existing file must be an earlier report, so that a typo cannot destroy an INI file or a
    journal. It is not truncated yet, because the run may fail before it has any results.

    Raises:
        ConfigError: the file cannot be written, or exists and is not a report.
    """
    try:
        exists = Path(path).is_file()
        if exists:
            with open(path, "rb") as file:
                header = file.read(len(_CSV_HEADER_PREFIX))
            if header not in {b"", _CSV_HEADER_PREFIX}:
                raise FileExistsError(None, "the file exists and is not a report")
        # Spreadsheets recognize UTF-8 by the byte order mark.
        mode: Literal["r+", "w"] = "r+" if exists else "w"
        return open(path, mode, encoding="utf-8-sig", errors="backslashreplace", newline="")
    except (OSError, ValueError) as error:
        raise ConfigError(
            f"{path}: cannot write the report: {explain(error)}. No INI file was changed.",
            path=path,
        ) from error


def write_csv_report(
    file: TextIO,
    report: RedirectReport,
    labels: Mapping[Status, str],
    explicit_paths: Container[str],
) -> str:
    """Write one row per file, and close the report. Return the I/O error message, if any.

    ``explicit_paths`` are the paths that did not come from a directory search.
    """
    try:
        with file:
            if file.mode == "r+":
                file.truncate(0)
            writer = csv.writer(file)
            writer.writerow(_COLUMNS)
            get_machine = _make_machine_resolver(report)
            rows = (
                _make_row(outcome, labels, get_machine, explicit_paths)
                for outcome in report.outcomes
            )
            writer.writerows(
                [escape_cell(str(cell or "")) for cell in row.values()] for row in rows
            )
    except OSError as error:
        return explain(error)
    return ""


def print_report_json(
    report: RedirectReport,
    labels: Mapping[Status, str],
    explicit_paths: Container[str],
    *,
    diff: str | None,
    overrides: Sequence[Outranking] = (),
) -> None:
    """Print the whole report as JSON, with the ``diff`` of a dry run.

    ``labels`` gives each status its name for this kind of run, such as "would change" in a dry run.
    ``overrides`` are settings that take precedence over the INI files (JSON key "outranking").
    """
    counts = {status.name.lower(): len(report.of(status)) for status in Status}
    get_machine = _make_machine_resolver(report)
    machines = _count_machines(report, get_machine)
    document = {
        **_relabel_counts(counts, labels),
        "journal": report.journal,
        "notes": report.notes,
        "outranking": encode_overriding_settings(tuple(overrides)),
        "machines": {name: _relabel_counts(totals, labels) for name, totals in machines.items()},
        "files": [
            _make_row(outcome, labels, get_machine, explicit_paths)
            | {"warnings": [warning.message for warning in outcome.warnings]}
            for outcome in report.outcomes
        ],
    }
    print_json(document if diff is None else document | {"diff": diff})


def _relabel_counts(counts: dict[str, int], labels: Mapping[Status, str]) -> dict[str, int]:
    """Move the ``changed`` count to the JSON key for this kind of run, such as ``would_change``."""
    changed_key = labels[Status.CHANGED].replace(" ", "_")
    return {**counts, "changed": 0, changed_key: counts["changed"]}


def _make_row(
    outcome: FileOutcome,
    labels: Mapping[Status, str],
    get_machine: Callable[[str], str],
    explicit_paths: Container[str],
) -> dict[str, object]:
    """Return one file's row for the CSV or JSON report, in the order of ``_COLUMNS``."""
    warnings = " ".join(f"line {warning.line}: {warning.message}" for warning in outcome.warnings)
    return {
        "path": outcome.path,
        "status": labels[outcome.status],
        "why": outcome.why.value if outcome.why else "",  # machine-readable reason code
        "reason": outcome.reason,  # human-readable explanation
        "line": outcome.line,
        "old": hide_secrets(outcome.old) if outcome.old else "",
        "new": outcome.new,
        "warnings": warnings,
        "machine": get_machine(outcome.path),
        # Whether the user named the file explicitly, or a directory search found it.
        "found_by": "name" if outcome.path in explicit_paths else "search",
    }


def _count_machines(
    report: RedirectReport, get_machine: Callable[[str], str]
) -> dict[str, dict[str, int]]:
    """Count each machine's files by status. Machines are in order of first appearance."""
    names = [status.name.lower() for status in Status]
    machines = defaultdict[str, dict[str, int]](lambda: dict.fromkeys(names, 0))
    for outcome in report.outcomes:
        machines[get_machine(outcome.path)][outcome.status.name.lower()] += 1
    return machines


def _make_machine_resolver(report: RedirectReport) -> Callable[[str], str]:
    r"""Return a function that infers which machine a path in the report belongs to.

    For a UNC path (``\\pc7\c$\...``), this is its host. Otherwise, it is the first directory below
    the paths' common ancestor, such as ``pc7`` in ``/mnt/clients/pc7/app/client.ini``.
    """
    split_directory = lru_cache(1)(lambda directory: Path(directory).absolute().parts)
    directories = _guess_directories(report)

    def get_parent_parts(path: str) -> tuple[str, ...]:
        if path in directories:
            return split_directory(path)
        directory, name = os.path.split(path)
        if name in {"", "."}:
            return Path(path).absolute().parent.parts
        return split_directory(directory)

    paths = (outcome.path for outcome in report.outcomes)
    local_paths = (path for path in paths if not is_unc(path) and not is_value_path(path))
    ancestor_parts = _find_common_prefix(map(get_parent_parts, local_paths))
    ancestor = str(Path(*ancestor_parts))

    def get_machine(path: str) -> str:
        if is_unc(path):
            return get_host_or_directory(path)
        if is_value_path(path):
            return _REGISTRY_MACHINE
        relative_parts = get_parent_parts(path)[len(ancestor_parts) :]
        return relative_parts[0] if relative_parts else ancestor

    return get_machine


def _guess_directories(report: RedirectReport) -> set[str]:
    """Return the report's paths that seem to be directories, without I/O, which could hang.

    A machine's name may contain dots, so only the extensions of the run's files indicate a file.
    """
    unread_paths = []
    file_names = set()
    for outcome in report.outcomes:
        if outcome.why in _UNREAD_REASONS and outcome.line is None:
            unread_paths.append(outcome.path)
        else:
            file_names.add(os.path.split(outcome.path)[1].lower())
    extensions = {Path(name).suffix for name in file_names} - {""}
    file_endings = (".ini", "*", *extensions)
    return {path for path in unread_paths if not path.lower().endswith(file_endings)}


def _find_common_prefix(directories: Iterator[tuple[str, ...]]) -> tuple[str, ...]:
    prefix = next(directories, ())
    for parts in directories:
        while parts[: len(prefix)] != prefix:
            prefix = prefix[:-1]
    return prefix

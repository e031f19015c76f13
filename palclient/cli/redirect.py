"""``palclient redirect``: write new license servers into many INI files, and undo it (R).

Part of the one-file tool, which has the standard library only (R9).
"""

from __future__ import annotations

import argparse
import os
import sys
from contextlib import contextmanager, nullcontext
from dataclasses import replace
from itertools import chain
from typing import TYPE_CHECKING, Any

from palclient.cli.arguments import (
    file_name,
    integer,
    json_if_interrupted,
    parse_arguments,
    seconds,
)
from palclient.cli.exit_codes import ExitCode
from palclient.cli.output import (
    print_error_json,
    print_json,
    print_message,
    print_result,
    progress_bar,
)
from palclient.cli.redirect_input import read_path_list
from palclient.cli.redirect_output import (
    format_undo,
    name_statuses,
    open_table,
    print_diff,
    print_journals,
    print_machines,
    print_report_json,
    print_summary,
    write_table,
)
from palclient.errors import ConfigError, TriadUnavailable
from palclient.formats.lexical import PORT_LIMIT
from palclient.redirect.job_limit import MAX_JOBS

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping

    from palclient.redirect.results import Status
    from palclient.redirect.run_history import PastRun
    from palclient.redirect.spooled_plan import SpooledPlan, SpooledReport

EPILOG = """exit codes, of which the first that applies counts: 2 wrong usage, an invalid
SERVERNAME, or --verify found the wrong servers; 5, 6 --verify: a server does not answer, or none is
master; 130 interrupted; 3 --check found files to change; 1 a file failed, or was changed by
somebody else meanwhile; 4 no file has a SERVERNAME; 9 --check: no file matches --from; 0 every file
is as it should be"""


def add_to(commands: Any) -> None:
    """Add the command's parser."""
    help_text = "write new license servers into many INI files, and undo it"
    add_arguments(commands.add_parser("redirect", help=help_text, epilog=EPILOG))


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the arguments, for the command and for the one-file tool."""
    _add_files(parser.add_argument_group("files"))
    _add_edits(parser.add_argument_group("what to write"))
    _add_safeguards(parser.add_argument_group("safeguards"))
    _add_output(parser.add_argument_group("output and speed"))
    parser.set_defaults(run=run, parser=parser)


def _add_files(group: Any) -> None:
    group.add_argument(
        "paths",
        metavar="PATH",
        nargs="*",
        help="a file, a folder (all *.ini below it), or a pattern: 'C:\\Users\\*\\app\\*.ini'",
    )
    group.add_argument(
        "--list",
        metavar="FILE",
        dest="lists",
        type=file_name,
        action="append",
        default=[],
        help="read paths from this file, one a line, or from an earlier report; - is stdin",
    )
    group.add_argument(
        "--only-failed",
        metavar="REPORT",
        type=file_name,
        help="only the files that failed in an earlier run, from its --report or --json",
    )


def _add_edits(group: Any) -> None:
    edit = group.add_mutually_exclusive_group(required=True)
    edit.add_argument("--to", metavar="SPEC", help="write this SERVERNAME: 27000@a,27000@b,27000@c")
    edit.add_argument(
        "--port", metavar="N", type=integer(1, PORT_LIMIT), help="change the port, keep the hosts"
    )
    edit.add_argument(
        "--undo",
        metavar="JOURNAL",
        type=file_name,
        help="undo the run that wrote this journal",
    )
    edit.add_argument(
        "--journals", action="store_true", help="list the journals of earlier runs, and end"
    )
    group.add_argument(
        "--from",
        metavar="TEXT",
        dest="only_from",
        action="append",
        default=[],
        help="change only files with this SERVERNAME, valid or not; may be repeated",
    )
    group.add_argument(
        "--from-host",
        metavar="HOST",
        action="append",
        default=[],
        help="change only files that name this host, or one like 'lic*'; may be repeated",
    )
    group.add_argument(
        "--add",
        metavar="SECTION",
        help="add SERVERNAME to this section where a file has none; create missing files",
    )
    group.add_argument(
        "--make-ini",
        metavar="FILE",
        type=file_name,
        help="with --to: create this INI file for the installers of new clients, and end",
    )


def _add_safeguards(group: Any) -> None:
    group.add_argument(
        "--dry-run", action="store_true", help="show what would change, write nothing"
    )
    group.add_argument(
        "--check", action="store_true", help="write nothing; exit with 3 if files need changing"
    )
    group.add_argument(
        "--verify",
        action="store_const",
        const="all",
        help="write nothing unless the new servers are a triad in this order, with a master",
    )
    # A value after a blank would be taken for a path.
    group.add_argument(
        "--verify=master",
        dest="verify",
        action="store_const",
        const="master",
        help="write nothing unless one of the new servers is master",
    )
    group.add_argument(
        "--force", action="store_true", help="write even if --verify finds something wrong"
    )
    group.add_argument(
        "--allow-group-change",
        action="store_true",
        help="change your own files even if you cannot keep their group",
    )
    group.add_argument(
        "--preserve-mtime",
        action="store_true",
        help="keep the modification time of each file; without it, that is the time of the run",
    )
    group.add_argument(
        "--journal",
        metavar="FILE",
        help="where to save the old values for --undo (default: in your state directory)",
    )


def _add_output(group: Any) -> None:
    group.add_argument(
        "--report", metavar="FILE.csv", type=file_name, help="write a table of all files"
    )
    group.add_argument("--by-machine", action="store_true", help="print a line for each machine")
    group.add_argument("--json", action="store_true", help="print JSON")
    group.add_argument(
        "--jobs",
        metavar="N",
        type=integer(1, MAX_JOBS),
        help=f"files at a time, 1 to {MAX_JOBS} (default: tuned automatically)",
    )
    group.add_argument(
        "--path-timeout",
        metavar="S",
        type=seconds,
        default=10.0,
        help="give up a path that does not answer within S seconds (default 10)",
    )


def main(argv: list[str] | None = None) -> int:
    """Run the one-file tool (R9). Without the name of a command it redirects."""
    from palclient.cli import run_guarded

    words = sys.argv[1:] if argv is None else argv
    return run_guarded(_run_tool, argparse.Namespace(words=words))


def _run_tool(started: argparse.Namespace) -> int:
    from palclient.cli import import_commands
    from palclient.cli import main as run_any

    words: list[str] = started.words
    with json_if_interrupted(words):
        others = [module.__name__.rpartition(".")[2] for module in import_commands()]
        others.remove("redirect")
        # A path may have the name of a command.
        command = words[0] if words and not os.path.lexists(words[0]) else ""
        options = None if command in others else _parse(words, command, others)
    return run_any(words) if options is None else run(options)


def _parse(words: list[str], command: str, others: list[str]) -> argparse.Namespace:
    from palclient import __version__
    from palclient.cli import get_program_name

    prog = get_program_name()
    parser = argparse.ArgumentParser(
        prog="palclient redirect" if prog == "palclient" else prog,
        description="Write new license servers into many INI files.",
        epilog=f"{EPILOG}. Other commands: {', '.join(others)}",
    )
    parser.add_argument("--version", action="version", version=f"palclient {__version__}")
    add_arguments(parser)
    return parse_arguments(parser, words[1:] if command == "redirect" else words)


def run(options: argparse.Namespace) -> int:
    """Run the command; with ``--json``, print a document even if it fails."""
    try:
        return _run(options)
    except BrokenPipeError:
        raise
    except BaseException as error:
        if options.json:
            print_error_json(error)
        raise


def _run(options: argparse.Namespace) -> int:
    """Plan, verify, write and report; return the exit code that `EPILOG` explains."""
    from palclient.redirect.run_history import clean_up_killed_runs

    _check_usage(options)
    # Before the table is opened, which may be one of them.
    paths = _read_paths(options)
    for past in clean_up_killed_runs():
        print_message(
            f"note: the run of {past.began} was interrupted: {past.written} of {past.files} files"
            f" were {'restored' if past.state == 'partly undone' else 'changed'}."
            f" To undo it: {format_undo(options.parser.prog, past.journal)}"
        )
    if options.journals:
        print_journals(_list_past_runs(), as_json=options.json)
        return ExitCode.OK
    if options.make_ini is not None:
        return _make_ini(options)
    with open_table(options.report) if options.report else nullcontext() as table:
        plan = _plan(paths, options)
        if options.verify:
            _verify((change.new for change in plan.changes), options)
        words = name_statuses(
            is_undo=options.undo is not None, is_trial=options.dry_run or options.check
        )
        report = _apply(plan, options)
        failure = write_table(table, report, words) if table is not None else ""
        if failure:
            note = f"{options.report}: the table is incomplete: {failure}."
            report = replace(report, notes=(*report.notes, note))
        # Even if the table is incomplete: the INI files have been changed.
        _print_report(report, plan, words, options)
    if report.is_interrupted:
        print_message("Interrupted.")
        return ExitCode.INTERRUPTED
    return _choose_exit_code(report, options, has_failed=bool(failure))


def _list_past_runs() -> tuple[PastRun, ...]:
    from palclient.redirect.run_history import list_runs

    try:
        return list_runs()
    except OSError as error:
        raise ConfigError(
            f"{error.filename}: cannot list the journals of earlier runs: {error.strerror}.",
            advice="Make yourself the owner of it; a run with sudo may have created it.",
        ) from error


def _check_usage(options: argparse.Namespace) -> None:
    """Raise ``ConfigError`` before any file is read (R6)."""
    from palclient.formats.servername import parse_servername

    if options.to is not None:
        options.to = str(parse_servername(options.to, source="--to"))
    files = {"PATH": options.paths, "--list": options.lists, "--only-failed": options.only_failed}
    sources = {"--from": options.only_from, "--from-host": options.from_host}
    trials = {"--dry-run": options.dry_run, "--check": options.check}
    if options.undo is not None or options.journals:
        others = {**files, **sources, "--add": options.add, "--make-ini": options.make_ini}
        others |= {"--journal": options.journal, "--verify": options.verify}
        _exclude("--journals" if options.journals else "--undo", others)
    elif options.make_ini is not None:
        _exclude("--make-ini", {**files, **sources, **trials, "--port": options.port})
    elif not any(files.values()):
        raise ConfigError("One of PATH, --list or --only-failed is required.")
    elif options.add is not None:
        _exclude("--add", {**sources, "--port": options.port})


def _exclude(option: str, others: dict[str, object]) -> None:
    if given := [name for name, value in others.items() if value]:
        raise ConfigError(f"{option} cannot be combined with {', '.join(given)}.")


def _read_paths(options: argparse.Namespace) -> Iterable[str]:
    creates = options.add is not None
    lists = [read_path_list(name, creates=creates) for name in options.lists]
    if options.only_failed is not None:
        lists.append(read_path_list(options.only_failed, only_failed=True, creates=creates))
    return chain(options.paths, *lists)


def _plan(paths: Iterable[str], options: argparse.Namespace) -> SpooledPlan:
    from palclient.redirect.atomic_write import WriteOptions
    from palclient.redirect.file_batches import Limits
    from palclient.redirect.plan import make_request
    from palclient.redirect.spooled_plan import plan_files, plan_restores

    with progress_bar("reading") as on_progress, _unchanged_if_interrupted():
        limits = Limits(jobs=options.jobs, path_timeout=options.path_timeout)
        write_options = WriteOptions(
            allow_group_change=options.allow_group_change, preserve_mtime=options.preserve_mtime
        )
        with_diff = options.dry_run
        if options.undo is not None:
            return plan_restores(
                options.undo, write_options, limits, on_progress, with_diff=with_diff
            )
        edit = options.to, options.port, options.only_from, options.from_host
        request = make_request(*edit, add=options.add, with_diff=with_diff, options=write_options)
        return plan_files(paths, request, limits, on_progress)


@contextmanager
def _unchanged_if_interrupted(journal: str = "") -> Iterator[None]:
    """Say after Ctrl-C that nothing was changed, if there is no journal yet."""
    try:
        yield
    except KeyboardInterrupt:
        if not os.path.lexists(journal):
            print_message("No INI file was changed.")
        raise


def _verify(values: Iterable[str], options: argparse.Namespace) -> None:
    """Ask the servers of each SERVERNAME to write, and always those of ``--to`` (R3)."""
    from palclient.cli.verify import require_triad
    from palclient.formats.servername import parse_servername

    try:
        for value in [options.to] if options.to else dict.fromkeys(values):
            require_triad(
                parse_servername(value), only_master=options.verify == "master", paths=options.paths
            )
    except (TriadUnavailable, ConfigError) as error:
        if not options.force:
            raise
        print_message(f"warning: {error.message}\nWriting anyway (--force).")


def _make_ini(options: argparse.Namespace) -> int:
    """Create the INI file for new clients, with the line ends of Windows."""
    from palclient.redirect.plan import make_ini

    if options.verify:
        _verify((), options)
    make_ini(options.make_ini, options.to, section=options.add or "License")
    if options.json:
        print_json({"created": options.make_ini, "servername": options.to})
    else:
        print_result(f"Created {options.make_ini} with SERVERNAME={options.to}")
    return ExitCode.OK


def _apply(plan: SpooledPlan, options: argparse.Namespace) -> SpooledReport:
    """Write the plan unless this is a trial; return the report, also after Ctrl-C."""
    from palclient.redirect.file_batches import Limits
    from palclient.redirect.run_history import remember_run
    from palclient.redirect.spooled_plan import SpooledReport, predict
    from palclient.redirect.undo_journal import choose_path

    if options.dry_run or options.check:
        return SpooledReport.collect(predict(plan.results))
    is_undo = options.undo is not None
    journal = options.journal or choose_path(plan.run)
    if plan.changes and not is_undo:
        # Printed before the first file is changed: the run may be killed.
        print_message(f"Journal: {journal}")
        if options.journal:
            remember_run(journal, plan.run)
    with (
        progress_bar("restoring" if is_undo else "writing") as on_progress,
        _unchanged_if_interrupted(options.undo or journal),
    ):
        limits = Limits(jobs=options.jobs, path_timeout=options.path_timeout)
        return plan.apply(journal, limits, on_progress)


def _print_report(
    report: SpooledReport,
    plan: SpooledPlan,
    words: Mapping[Status, str],
    options: argparse.Namespace,
) -> None:
    if report.sample.found_any and not report.sample.matched_any and report.sample.is_complete:
        note = "No file has a SERVERNAME that --from or --from-host names, nor the new one."
        report = replace(report, notes=(*report.notes, note))
    if options.json:
        print_report_json(report, words, changes=plan.changes if options.dry_run else None)
        return
    if options.dry_run:
        print_diff(plan.changes)
    if options.by_machine:
        print_machines(report, words)
    print_summary(report, words, command=options.parser.prog, to_stderr=options.dry_run)


def _choose_exit_code(
    report: SpooledReport, options: argparse.Namespace, *, has_failed: bool
) -> int:
    from palclient.redirect.results import Status

    # Files that failed must not hide that others need changing.
    if options.check and report.counts[Status.CHANGED]:
        return ExitCode.NEEDS_CHANGE
    if has_failed or not report.sample.is_complete:
        return ExitCode.FAILED
    if options.undo is not None or report.sample.matched_any:
        return ExitCode.OK
    if report.sample.found_any:
        return ExitCode.NOTHING_MATCHED if options.check else ExitCode.OK
    # Nothing had failed in the earlier run.
    is_done = options.only_failed is not None and not report.outcomes
    return ExitCode.OK if is_done else ExitCode.NOTHING_FOUND

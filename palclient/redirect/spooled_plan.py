"""Plan and write any number of files in little memory, for the command and for `plan`."""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping
from contextlib import closing
from dataclasses import dataclass, replace
from itertools import chain, count, groupby, islice
from operator import itemgetter

from palclient.formats.registry_names import is_value_path
from palclient.redirect.apply import (
    apply_change,
    plan_restore,
    predict_outcome,
    remove_scratch,
    report_interrupted,
)
from palclient.redirect.atomic_write import WriteOptions
from palclient.redirect.discovery import Candidate, VisitResult, report_nothing_found, visit
from palclient.redirect.edit import EditRequest
from palclient.redirect.file_batches import AHEAD, Limits, NumberedChange, Progress, run_changes
from palclient.redirect.journal_reader import group_by_file, read_journal
from palclient.redirect.results import FileChange, FileOutcome, RedirectReport, Status
from palclient.redirect.spool import Items, Spool, View
from palclient.redirect.undo_journal import UndoJournal, choose_path
from palclient.redirect.worker_pool import TimedOut, WorkerPool

Result = FileChange | FileOutcome


@dataclass(frozen=True, slots=True, kw_only=True)
class SpooledReport:
    """A `RedirectReport` whose outcomes are in a spool.

    Attributes:
        counts: the number of files of each status.
        sample: a report of one file for each status and why. What it says about the run as a whole
            holds for all files.
        values: how many of the outcomes are those of registry values.
        is_interrupted: Ctrl-C was pressed.
    """

    outcomes: Items[FileOutcome]
    counts: Mapping[Status, int]
    sample: RedirectReport
    values: int = 0
    journal: str | None = None
    notes: tuple[str, ...] = ()
    is_interrupted: bool = False

    @classmethod
    def collect(cls, outcomes: Iterable[FileOutcome]) -> SpooledReport:
        """Return the report of these outcomes."""
        spool, counts, kinds = Spool[FileOutcome](), Counter[Status](), {}
        values = 0
        for outcome in outcomes:
            spool.append(outcome)
            values += is_value_path(outcome.path)
            counts[outcome.status] += 1
            kinds[outcome.status, outcome.why] = outcome
        sample = RedirectReport(outcomes=tuple(kinds.values()))
        return cls(outcomes=spool, counts=counts, sample=sample, values=values)

    def of(self, status: Status) -> Iterator[FileOutcome]:
        """Yield the outcomes with this status."""
        return islice((one for one in self.outcomes if one.status is status), self.counts[status])


@dataclass(frozen=True, slots=True, kw_only=True)
class SpooledPlan:
    """A `RedirectPlan` whose results are in a spool, with counts by `predict_status`."""

    results: Items[Result]
    counts: Mapping[Status, int]
    run: str
    options: WriteOptions
    undone: Items[NumberedChange] | None = None
    journal: str | None = None

    @property
    def changes(self) -> Items[FileChange]:
        """The files to write."""
        return View(
            self.counts[Status.CHANGED],
            lambda: (result for result in self.results if isinstance(result, FileChange)),
        )

    def apply(
        self, journal: str | os.PathLike[str] | None, limits: Limits, on_progress: Progress | None
    ) -> SpooledReport:
        """Do what `RedirectPlan.apply` does, but return the report after Ctrl-C, too."""
        path = None
        if self.undone is not None:
            left = len(self.results) - self.counts[Status.RIGHT] if self.changes else 0
            record = UndoJournal.reopen(self.journal or "", left)
            # Remove the scratch files that a killed run or undo left behind.
            for _ in run_changes(self.undone, lambda t, _: remove_scratch(t[1], self.run), limits):
                pass
        elif not self.changes:
            return SpooledReport.collect(predict(self.results))
        else:
            path = os.path.abspath(os.fsdecode(journal or choose_path(self.run)))
            # The old content must be on disk before the first file changes (R5).
            record = UndoJournal.create(path, self.run, self.changes)
        try:
            written, is_interrupted = self._write(limits, on_progress, record)
        finally:
            notes = record.close()
        try:
            report = SpooledReport.collect(self._merge(written))
        # Collecting may take seconds. The files are already written, so finish the report.
        except KeyboardInterrupt:
            report, is_interrupted = SpooledReport.collect(self._merge(written)), True
        return replace(report, journal=path, notes=notes, is_interrupted=is_interrupted)

    def _write(
        self, limits: Limits, on_progress: Progress | None, journal: UndoJournal
    ) -> tuple[Spool[tuple[int, FileOutcome]], bool]:
        """Return the outcomes by the position of their files, and whether Ctrl-C was pressed."""
        written = Spool[tuple[int, FileOutcome]](key=itemgetter(0))
        unread: dict[int, FileOutcome] = {}

        def write(task: tuple[int, FileChange, int], is_wanted: Callable[[], bool]) -> FileOutcome:
            position, change, number = task
            journal.add_start(number)
            outcome = apply_change(change, journal.run or self.run, is_wanted, self.options)
            journal.add_outcome(number, outcome)
            # Store it here: an interrupt may keep the main thread from reading the result.
            return unread.setdefault(position, outcome)

        tasks = View(len(self.changes), lambda: self._list_tasks(journal.first))
        try:
            with closing(run_changes(tasks, write, limits, on_progress)) as ended:
                for position, outcome in ended:
                    written.append((position, outcome))
                    unread.pop(position, None)
        except KeyboardInterrupt:
            written.extend(unread.copy().items())
            return written, True
        return written, False

    def _list_tasks(self, first: int) -> Iterator[tuple[int, FileChange, int]]:
        """Yield each change with its position in the results, and its number in the journal."""
        numbers = count(first) if self.undone is None else (number for number, _ in self.undone)
        for position, result in enumerate(self.results):
            if isinstance(result, FileChange):
                yield position, result, next(numbers)
            elif self.undone is not None:
                next(numbers)

    def _merge(self, written: Iterable[tuple[int, FileOutcome]]) -> Iterator[FileOutcome]:
        # A file that timed out may have a second outcome.
        firsts = (next(same) for _, same in groupby(written, itemgetter(0)))
        ended = next(firsts, None)
        for position, result in enumerate(self.results):
            if ended is not None and ended[0] == position:
                yield ended[1]
                ended = next(firsts, None)
            else:
                yield report_interrupted(result) if isinstance(result, FileChange) else result


def predict(results: Iterable[Result]) -> Iterator[FileOutcome]:
    """Yield the outcomes if every change succeeds, with warnings where that is in doubt."""
    return (predict_outcome(each) if isinstance(each, FileChange) else each for each in results)


def predict_status(result: Result) -> Status:
    """Return the status of a file if every change succeeds."""
    return Status.CHANGED if isinstance(result, FileChange) else result.status


def plan_files(
    paths: Iterable[str],
    request: EditRequest,
    limits: Limits,
    on_progress: Progress | None,
    values: Iterable[Result] = (),
) -> SpooledPlan:
    """Return what is to happen to each file, in the order in which the user named them.

    ``values``, the plans for registry values, come first.
    """
    by_name = Spool[tuple[str, int, Result]](key=lambda each: (*each[:2], each[2].path))
    with closing(_search(paths, request, limits, on_progress)) as found:
        by_name.extend((_get_real_name(result), order, result) for order, result in found)
    # A file with several names can be changed only once: the first name counts.
    firsts = (next(names)[1:] for _, names in groupby(by_name, itemgetter(0)))
    results, counts = _sort_and_count(chain(((-1, each) for each in values), firsts))
    run = os.urandom(4).hex()
    return SpooledPlan(results=results, counts=counts, run=run, options=request.options)


def plan_restores(
    journal: str,
    options: WriteOptions,
    limits: Limits,
    on_progress: Progress | None,
    *,
    with_diff: bool,
) -> SpooledPlan:
    """Return what undoing the run of ``journal`` changes. Raises as `read_journal` does."""
    path = os.path.abspath(journal)
    content = read_journal(path)
    files = group_by_file(content.changes)
    tasks = View(len(files), lambda: ((at, each[-1], each) for at, (_, each) in enumerate(files)))
    ended = run_changes(
        tasks,
        lambda task, _: plan_restore(task[2], options, with_diff=with_diff),
        limits,
        on_progress,
    )
    with closing(ended):
        results, counts = _sort_and_count(ended)
    return SpooledPlan(
        results=results,
        counts=counts,
        run=content.run,
        options=options,
        undone=View(len(files), lambda: ((number, history[-1]) for number, history in files)),
        journal=path,
    )


def _sort_and_count(
    numbered: Iterable[tuple[int, Result]],
) -> tuple[Items[Result], Counter[Status]]:
    files = Spool[tuple[int, Result]](key=lambda each: (each[0], each[1].path))
    counts = Counter[Status]()
    for each in numbered:
        files.append(each)
        counts[predict_status(each[1])] += 1
    return View(len(files), lambda: (result for _, result in files)), counts


def _get_real_name(result: Result) -> str:
    path = result.target if isinstance(result, FileChange) else os.path.abspath(result.path)
    return os.path.normcase(path)


def _search(
    paths: Iterable[str], request: EditRequest, limits: Limits, on_progress: Progress | None
) -> Generator[tuple[int, Result], None, None]:
    """Yield what is to happen to each file, with the position of the argument that led to it."""
    pool: WorkerPool[Candidate, VisitResult] = limits.pool(
        lambda candidate, _: visit(candidate, request), lambda candidate: candidate.path
    )
    known = Spool(Candidate(order=at, path=path, is_named=True) for at, path in enumerate(paths))
    has_result = bytearray(len(known))
    added = pool.add_all(islice(known, AHEAD))
    for done, (candidate, found) in enumerate(pool.results(), start=1):
        if isinstance(found, TimedOut):
            results: Iterable[Result] = [limits.report_timeout(candidate.argument, found)]
        else:
            results = found.results
            known.extend(found.candidates)
        while added < min(len(known), done + AHEAD):
            added += pool.add_all(islice(known.since(added), AHEAD // 8))
        for result in results:
            has_result[candidate.order] = True
            yield candidate.order, result
        if on_progress is not None:
            on_progress(done, len(known))
    for named in islice(known, has_result.rfind(0) + 1):
        if not has_result[named.order]:
            yield named.order, report_nothing_found(named)

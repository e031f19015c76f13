"""Plan a redirect of many INI files, apply the plan, and undo it (R)."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import count

from palclient.errors import ConfigError
from palclient.formats.lexical import PORT_LIMIT
from palclient.formats.servername import parse_servername
from palclient.models import ServerName
from palclient.redirect.apply import (
    apply_change,
    interrupted_outcome,
    plan_restore,
    predicted_outcome,
    remove_scratch,
)
from palclient.redirect.atomic_write import KEEP, Keeping, create_file
from palclient.redirect.discovery import Candidate, Found, nothing_found, visit
from palclient.redirect.edit import EditRequest, source_values
from palclient.redirect.file_batches import (
    PATH_TIMEOUT_S,
    Limits,
    NumberedChange,
    Progress,
    run_changes,
)
from palclient.redirect.hosts import host_pattern
from palclient.redirect.results import (
    FileChange,
    FileOutcome,
    RedirectInterrupted,
    RedirectReport,
    Status,
)
from palclient.redirect.undo_journal import Journal, by_file, default_path, read_journal
from palclient.redirect.worker_pool import TimedOut, WorkerPool
from palclient.values import as_int, quoted

Path = str | os.PathLike[str]


def plan_redirect(
    paths: Path | Iterable[Path],
    *,
    to: str | ServerName | None = None,
    port: int | None = None,
    only_from: str | ServerName | Iterable[str | ServerName] = (),
    from_host: str | Iterable[str] = (),
    add: str | None = None,
    with_diff: bool = True,
    allow_group_change: bool = False,
    preserve_mtime: bool = False,
    jobs: int | None = None,
    path_timeout: float = PATH_TIMEOUT_S,
    on_progress: Progress | None = None,
) -> RedirectPlan:
    """Find out what to change in which files.  Writes nothing, and blocks for reading them.

    Args:
        paths: files, folders (all ``*.ini`` below them) and patterns (``*``, ``?``, ``[...]``, and
            ``**`` for folders at any depth).
        to: the SERVERNAME to write, ``27000@lic1,27000@lic2,27000@lic3`` or one server.
        port: instead of ``to``: the new port (1 to 65535) for the hosts that each file names.
        only_from: skip files whose SERVERNAME is none of these texts; it need not be valid.
        from_host: skip files that name none of these hosts, with or without their domain; they may
            be patterns (``lic*``). With ``only_from``, one of both must fit.
        add: the section in which files without SERVERNAME get one; missing files are created.
        with_diff: False leaves the diff of the plan empty, which saves time and memory.
        allow_group_change: change files of this user also if their group cannot be kept.
        preserve_mtime: keep the time of the last modification of each file.
        jobs: how many files are read at the same time, 1 to 64; None for as many as speed it up.
        path_timeout: seconds after which a file or folder that does not answer is given up.
        on_progress: called on this thread with the number of paths that are done and of all.

    Raises:
        ServerNameError: ``to`` is no valid SERVERNAME (R2).
        ConfigError: another argument is out of range, or two exclude each other.
    """
    sources, from_hosts = _listed(only_from), _listed(from_host)
    to = _check_edit(to, port, add, has_source=bool(sources or from_hosts))
    request = EditRequest(
        to=to,
        port=as_int(port),
        sources=source_values(sources, to, port) if sources or from_hosts else frozenset(),
        from_hosts=tuple(map(host_pattern, from_hosts)),
        add=add and add.strip(),
        with_diff=with_diff,
        keeping=Keeping(allow_group_change=allow_group_change, preserve_mtime=preserve_mtime),
    )
    results = _plan_files(paths, request, Limits(jobs=jobs, path_timeout=path_timeout), on_progress)
    return RedirectPlan(results=results, run=os.urandom(4).hex(), keeping=request.keeping)


def make_ini(path: Path, to: str | ServerName, *, section: str = "License") -> None:
    """Create an INI file with a SERVERNAME, for the installers of new clients on Windows.

    Raises:
        ServerNameError: ``to`` is no valid SERVERNAME.
        ConfigError: the file exists or cannot be written, or the section has no valid name.
    """
    name = os.fsdecode(path)
    servername = _check_edit(to, None, section, has_source=False)
    content = f"[{section.strip()}]\r\nSERVERNAME={servername}\r\n".encode("ascii")
    try:
        create_file(os.path.abspath(name), content)
    except (OSError, ValueError) as error:
        reason = getattr(error, "strerror", None) or error
        raise ConfigError(f"{name}: cannot create the INI file: {reason}.", path=name) from error


def plan_undo(
    journal: Path,
    *,
    allow_group_change: bool = False,
    preserve_mtime: bool = False,
    jobs: int | None = None,
    path_timeout: float = PATH_TIMEOUT_S,
    on_progress: Progress | None = None,
) -> RedirectPlan:
    """Find out what undoing the run of ``journal`` changes (R5).  Writes nothing.

    Blocks for reading the files. See `plan_redirect` for the other arguments.

    Raises:
        ConfigError: the journal cannot be read or is none, or an argument is out of range.
    """
    path = os.path.abspath(os.fsdecode(journal))
    run, changes = read_journal(path)
    numbers, histories = zip(*by_file(changes).items(), strict=True) if changes else ((), ())
    keeping = Keeping(allow_group_change=allow_group_change, preserve_mtime=preserve_mtime)
    found = dict(
        run_changes(
            [history[-1] for history in histories],
            lambda task, _: plan_restore(histories[task[0]], keeping),
            Limits(jobs=jobs, path_timeout=path_timeout),
            on_progress,
        )
    )
    results = tuple(found[number] for number in range(len(histories)))
    undone = {number: changes[number] for number in numbers}
    return RedirectPlan(results=results, run=run, keeping=keeping, undone=undone, journal=path)


def undo_redirect(
    journal: Path,
    *,
    jobs: int | None = None,
    path_timeout: float = PATH_TIMEOUT_S,
    on_progress: Progress | None = None,
) -> RedirectReport:
    """Restore each file that still has what the run of ``journal`` wrote (R5).

    Files that somebody else has changed since are skipped. An interrupted undo can be repeated.
    See `plan_undo` for arguments and errors.
    """
    return plan_undo(journal, jobs=jobs, path_timeout=path_timeout).apply(
        jobs=jobs, path_timeout=path_timeout, on_progress=on_progress
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class RedirectPlan:
    """What is to happen to each file.

    Attributes:
        results: a ``FileChange`` for each file to write, a ``FileOutcome`` for each other one.
        run: the name of the run.
        keeping: what a changed file keeps of the old one.
        undone: the last change of each file that this plan restores, by its number in the journal;
            None if it undoes no run.
        journal: the journal of that run.
    """

    results: tuple[FileChange | FileOutcome, ...]
    run: str
    keeping: Keeping = KEEP
    undone: Mapping[int, FileChange] | None = None
    journal: str | None = None

    @property
    def changes(self) -> tuple[FileChange, ...]:
        """The files to write."""
        return tuple(result for result in self.results if isinstance(result, FileChange))

    @property
    def outcomes(self) -> tuple[FileOutcome, ...]:
        """The files that are already right, skipped or failed."""
        return tuple(result for result in self.results if isinstance(result, FileOutcome))

    def foreseen(self) -> tuple[FileOutcome, ...]:
        """Return the outcomes if every change succeeds, with warnings where that is in doubt."""
        return tuple(
            predicted_outcome(result) if isinstance(result, FileChange) else result
            for result in self.results
        )

    def diff(self) -> str:
        """Return the changes as a unified diff, for people."""
        return "".join(change.hunk for change in self.changes)

    def apply(
        self,
        *,
        journal: Path | None = None,
        jobs: int | None = None,
        path_timeout: float = PATH_TIMEOUT_S,
        on_progress: Progress | None = None,
    ) -> RedirectReport:
        """Write the changes.  Blocks until all files are written.

        Files that were changed since they were planned are skipped (R9); a failure does not end the
        run (R6). ``journal`` is the file for the old values (default: a new one in the user's state
        directory). The journal of an earlier run is continued: undoing it undoes both. It is not
        written if there are no changes, or for an undo. See `plan_redirect` for the other
        arguments.

        Raises:
            ConfigError: the journal cannot be written, or an argument is out of range. No INI file
                was changed.
            RedirectInterrupted: Ctrl-C was pressed. The error has the report.
        """
        limits = Limits(jobs=jobs, path_timeout=path_timeout)
        path = None
        if self.undone is not None:
            restored = sum(outcome.status is Status.RIGHT for outcome in self.outcomes)
            left = len(self.results) - restored if self.changes else 0
            record = Journal.reopen(self.journal or "", left)
            # Of a run that was killed, or of undoing it.
            changes = tuple(self.undone.values())
            list(run_changes(changes, lambda task, _: remove_scratch(task[1], self.run), limits))
        elif not self.changes:
            return RedirectReport(outcomes=self.outcomes)
        else:
            path = os.path.abspath(os.fsdecode(journal or default_path(self.run)))
            record = Journal.create(path, self.run, self.changes)
        try:
            written, is_interrupted = self._write(limits, on_progress, record)
        finally:
            notes = record.close()
        numbers = count()
        outcomes = tuple(
            written.get(next(numbers)) or interrupted_outcome(result)
            if isinstance(result, FileChange)
            else result
            for result in self.results
        )
        report = RedirectReport(outcomes=outcomes, journal=path, notes=notes)
        if is_interrupted:
            raise RedirectInterrupted(report)
        return report

    def _write(
        self, limits: Limits, on_progress: Progress | None, journal: Journal
    ) -> tuple[dict[int, FileOutcome], bool]:
        """Return the outcomes by the number of the change, and whether Ctrl-C was pressed."""
        written: dict[int, FileOutcome] = {}
        noted, run = self._journal_numbers(journal.first), journal.run or self.run

        def write(task: NumberedChange, is_wanted: Callable[[], bool]) -> FileOutcome:
            number, change = task
            journal.add_start(noted[number])
            outcome = apply_change(change, run, is_wanted, self.keeping)
            journal.add_outcome(noted[number], outcome)
            # Here, since an interrupt may keep the other thread from reading the result.
            return written.setdefault(number, outcome)

        try:
            written.update(run_changes(self.changes, write, limits, on_progress))
        except KeyboardInterrupt:
            return written, True
        return written, False

    def _journal_numbers(self, first: int) -> Sequence[int]:
        """Return the number that each of the changes has in the journal."""
        if self.undone is None:
            return range(first, first + len(self.changes))
        pairs = zip(self.undone, self.results, strict=True)
        return [number for number, result in pairs if isinstance(result, FileChange)]


def _listed(texts: str | ServerName | Iterable[str | ServerName] | None) -> tuple[str, ...]:
    if texts is None:
        return ()
    return tuple(map(str, [texts] if isinstance(texts, str | ServerName) else texts))


def _check_edit(
    to: str | ServerName | None, port: int | None, add: str | None, *, has_source: bool
) -> ServerName | None:
    """Return ``to``, parsed.  Raises as `plan_redirect` does."""
    if (to is None) == (port is None):
        raise ConfigError("Exactly one of to and port must be given.")
    if port is not None and not 1 <= (as_int(port) or 0) <= PORT_LIMIT:
        raise ConfigError(f"port must be from 1 to {PORT_LIMIT}, got {quoted(port)}.")
    if add is not None:
        if port is not None or has_source:
            raise ConfigError("add excludes port, only_from and from_host: there is no old value.")
        if not add.strip() or not (add.isascii() and add.isprintable()) or "]" in add:
            raise ConfigError(
                f"The section to add must be a name in ASCII without ']', got {add!a}."
            )
    return parse_servername(to, source="--to") if isinstance(to, str) else to


def _plan_files(
    given: Path | Iterable[Path], request: EditRequest, limits: Limits, on_progress: Progress | None
) -> tuple[FileChange | FileOutcome, ...]:
    """Return what is to happen to each file, in the order in which the user named them."""
    paths = list(map(os.fsdecode, [given] if isinstance(given, str | os.PathLike) else given))
    named = [Candidate(order=order, path=path, is_named=True) for order, path in enumerate(paths)]
    found = _search(named, request, limits, on_progress)
    empty = set(range(len(paths))) - {order for order, _ in found}
    found += [(order, nothing_found(named[order])) for order in empty]
    found.sort(key=lambda pair: (pair[0], pair[1].path))
    # A file with several names can be changed only once: the first name counts.
    files: dict[str, FileChange | FileOutcome] = {}
    for _, result in found:
        path = result.target if isinstance(result, FileChange) else os.path.abspath(result.path)
        files.setdefault(os.path.normcase(path), result)
    return tuple(files.values())


def _search(
    named: list[Candidate], request: EditRequest, limits: Limits, on_progress: Progress | None
) -> list[tuple[int, FileChange | FileOutcome]]:
    """Return what is to happen to each file, with the position of the argument that led to it."""
    pool: WorkerPool[Candidate, Found] = limits.pool(
        lambda candidate, _: visit(candidate, request), lambda candidate: candidate.path
    )
    results: list[tuple[int, FileChange | FileOutcome]] = []
    known = len(named)
    for candidate in named:
        pool.add(candidate)
    for done, (candidate, found) in enumerate(pool.results(), start=1):
        if isinstance(found, TimedOut):
            results.append((candidate.order, limits.timeout_outcome(candidate.argument, found)))
        else:
            known += len(found.candidates)
            for more in found.candidates:
                pool.add(more)
            results += [(candidate.order, result) for result in found.results]
        if on_progress is not None:
            on_progress(done, known)
    return results

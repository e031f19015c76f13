"""Redirect existing INI files to new license servers: plan, apply, undo.

    plan = plan_redirect(["/srv/clients"], to="27000@new1,27000@new2,27000@new3")
    print(plan.diff())
    report = plan.apply()
    undo_redirect(report.journal)

Planning only reads. Applying saves the old values to a journal, and then replaces each file
atomically, unless it has been modified since it was planned. INI parsing is in `formats.ini`, and
the command line is in `cli.redirect`. R1 to R9 are the rules in docs/reference/redirect.md.

API: `plan` (start here), `request` (validated arguments) and `results` (changes and outcomes).

Planning:
    parallel_planning   plans all files on a worker pool
    discovery           expands directories and glob patterns
    edit, diff          compute and display the change to one file
    advisories          warns about changes that may have unintended effects
    hosts               matches ``--from-host`` patterns
    partial_triads      keeps one server from replacing a partly selected triad
    search_filter       skips other applications' files, using `classify`, `evidence` and `salvage`
    search_gaps         reports missing file names, and links that were not followed
    mount_points        finds empty directories that may be offline computers
    missing_files       reports those directories, and files of which only a copy remains
    registry_edit       computes the change to a Windows registry value

Applying and undoing:
    apply               writes or restores one file
    registry_values     reads, writes or restores registry values
    undo_journal        writes the journal, which `journal_reader` parses
    run_history         lists past runs, and cleans up after killed ones

Concurrency: `worker_pool` enforces timeouts on blocking I/O, and `file_batches` runs it on files.
"""

from palclient.redirect.plan import RedirectPlan, plan_redirect, plan_undo, undo_redirect
from palclient.redirect.results import (
    FileChange,
    FileOutcome,
    RedirectInterrupted,
    RedirectReport,
    Splice,
    Status,
    Why,
)

__all__ = [
    "FileChange",
    "FileOutcome",
    "RedirectInterrupted",
    "RedirectPlan",
    "RedirectReport",
    "Splice",
    "Status",
    "Why",
    "plan_redirect",
    "plan_undo",
    "undo_redirect",
]

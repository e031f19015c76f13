"""Redirect existing INI files to new license servers: plan, apply, undo.

    plan = plan_redirect(["/srv/clients"], to="27000@new1,27000@new2,27000@new3")
    print(plan.diff())
    report = plan.apply()
    undo_redirect(report.journal)

This package finds files, replaces them atomically and keeps the undo journal. INI parsing is in
`formats.ini`, and console output is in `cli`.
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

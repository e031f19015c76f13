"""Redirect existing INI files to new license servers: plan, apply, undo.

    plan = plan_redirect(["/srv/clients"], to="27000@new1,27000@new2,27000@new3")
    print(plan.diff())
    report = plan.apply()
    undo_redirect(report.journal)

Belongs here: finding files, replacing them atomically, the undo journal.
Does not: how an INI file is read (`formats.ini`), what a person sees (`cli`).
"""

from typing import TYPE_CHECKING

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

if TYPE_CHECKING:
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
else:

    def __getattr__(name: str) -> object:
        """Import the names on first use: borrowing needs only `atomic_write` of this package."""
        if name not in __all__:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        from palclient.redirect import plan, results

        return getattr(results if hasattr(results, name) else plan, name)

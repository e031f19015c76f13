"""Helpers for tests of the ``palclient.redirect`` API."""

from __future__ import annotations

from pathlib import Path

from palclient.redirect.plan import plan_redirect
from palclient.redirect.results import FileChange, FileOutcome, RedirectReport

OLD_TRIAD = "27000@old1,27000@old2,27000@old3"
NEW_TRIAD = "27000@new1,27000@new2,27000@new3"
OLD_INI = f"; by hand\r\n[License]\r\nSERVERNAME = {OLD_TRIAD} \r\nother=1"


def write_ini(directory: Path, name: str = "x.ini", text: str | bytes = OLD_INI) -> Path:
    """Write an INI file, creating its directories. By default, it lists the old servers."""
    path = directory / name
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(text if isinstance(text, bytes) else text.encode("latin-1"))
    return path


def plan_change(path: Path, *, to: str = NEW_TRIAD, add: str | None = None) -> FileChange:
    """Plan the redirect of one file that needs changing, and return its change."""
    (change,) = plan_redirect(path, to=to, add=add).changes
    return change


def apply_redirect(*changed_paths: Path | str, **options: object) -> RedirectReport:
    """Plan and apply a redirect, by default to `NEW_TRIAD`, and return the report."""
    return plan_redirect(changed_paths, **({"to": NEW_TRIAD} | options)).apply()  # type: ignore[arg-type]


def single_outcome(report: RedirectReport) -> FileOutcome:
    """Return the outcome of a report that must have exactly one."""
    (outcome,) = report.outcomes
    return outcome

"""The error classes, exit codes and error numbers in docs/reference/errors.md match the code.

Set ``PALCLIENT_REWRITE=1`` to regenerate the table of numbers, then review the diff.
"""

from __future__ import annotations

import os
import re
from pathlib import Path

import palclient
from palclient import errors
from palclient.cli.exit_codes import ExitCode, get_exit_code
from palclient.core.error_messages import ADVICE, CLIENT_ERRORS, POOL_FULL_REASONS
from palserver.model.problems import PROBLEMS

PAGE = Path(__file__).parents[3] / "docs" / "reference" / "errors.md"


def read_table(heading):
    """Return the rows of the table under a heading, as ``{first cell: other cells}``."""
    section = PAGE.read_text("utf-8").partition(f"\n## {heading}\n")[2].partition("\n## ")[0]
    lines = re.findall(r"^\|(.*)\|$", section, flags=re.MULTILINE)[2:]
    cells = ([cell.strip(" `") for cell in line.split("|")] for line in lines)
    return {first: rest for first, *rest in cells}


def expected_cells(cls):
    """Return the exit code, error number and "retryable" cells for an error class's table row."""
    number = "by reason" if issubclass(cls, errors.CheckoutDenied) else str(cls.code or "")
    return [str(get_exit_code(cls.__new__(cls)).value), number, "yes" if cls.retryable else "no"]


def render_error_number_table():
    """Return a Markdown table of server error reasons, with their numbers, classes and advice."""
    errors_by_reason = {
        reason: ("SeatsTaken" if reason in POOL_FULL_REASONS else "CheckoutDenied", advice)
        for reason, advice in ADVICE.items()
    }
    for reason in CLIENT_ERRORS:
        errors_by_reason[reason] = ("ProtocolError", "Compare the client and server versions.")
    # Unlike the other client errors, users normally see this one as a lost lease.
    errors_by_reason["id-returned"] = (
        "LeaseLost",
        (
            "The `cause` of a lost lease whose seat an administrator removed, or another named"
            " user needed. Call `lease.refresh()` to request a new seat. If a checkout raises it as"
            " a `ProtocolError`, check out again."
        ),
    )
    table = ["| Number | Reason | Error | What to do |", "|---|---|---|---|"]
    for reason in sorted(errors_by_reason, key=lambda reason: (-PROBLEMS[reason].code, reason)):
        name, advice = errors_by_reason[reason]
        table.append(f"| {PROBLEMS[reason].code} | `{reason}` | `{name}` | {advice} |")
    return "\n".join([*table, ""])


def test_every_error_class_is_documented_with_codes_cause_and_remedy():
    classes = read_table("Classes")
    documented = {name: cells[:3] for name, cells in classes.items()}
    actual = {
        name: expected_cells(cls)
        for name in palclient.__all__
        if isinstance(cls := getattr(palclient, name), type) and issubclass(cls, errors.PalError)
    }
    assert documented == actual, f"Update the Classes table in {PAGE.name}."
    assert all(cause and remedy for *_, cause, remedy in classes.values()), (
        f"Fill in the empty cause or remedy in the Classes table of {PAGE.name}."
    )


def test_every_exit_code_is_documented_with_meaning_and_remedy():
    codes = read_table("Exit codes")
    assert set(codes) == {str(code.value) for code in ExitCode}, (
        f"Update the exit code table in {PAGE.name}."
    )
    assert all(meaning and remedy for meaning, remedy in codes.values()), (
        f"Fill in the empty cell in the exit code table of {PAGE.name}."
    )


def test_generated_error_number_table_is_up_to_date():
    page = PAGE.read_text("utf-8")
    before, start, rest = page.partition("<!-- numbers -->\n")
    regenerated = before + start + render_error_number_table() + rest[rest.index("<!-- end -->") :]
    if os.environ.get("PALCLIENT_REWRITE"):
        PAGE.write_text(regenerated, "utf-8", newline="\n")
    assert regenerated == page, f"{PAGE.name} is outdated. Rerun with PALCLIENT_REWRITE=1."

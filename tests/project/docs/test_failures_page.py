"""docs/reference/errors.md has each error class and exit code, with the facts of the code.

``PALCLIENT_REWRITE=1`` writes the table of numbers; read the difference.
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


def rows(heading):
    """Return the cells of the table below a heading, by the first one."""
    section = PAGE.read_text("utf-8").partition(f"\n## {heading}\n")[2].partition("\n## ")[0]
    lines = re.findall(r"^\|(.*)\|$", section, flags=re.MULTILINE)[2:]
    cells = ([cell.strip(" `") for cell in line.split("|")] for line in lines)
    return {first: rest for first, *rest in cells}


def facts(kind):
    """Say how a command ends with this error, which number it has, and whether to retry."""
    number = "by reason" if issubclass(kind, errors.CheckoutDenied) else str(kind.code or "")
    return [str(get_exit_code(kind.__new__(kind)).value), number, "yes" if kind.retryable else "no"]


def numbers():
    """List the reasons that servers give, with the advice of palclient."""
    found = {
        reason: ("SeatsTaken" if reason in POOL_FULL_REASONS else "CheckoutDenied", advice)
        for reason, advice in ADVICE.items()
    }
    for reason in CLIENT_ERRORS:
        found[reason] = ("ProtocolError", "Compare the client and server versions.")
    found["id-returned"] = (
        "LeaseLost",
        (
            "The `cause` of a lost lease whose seat an administrator removed. Call"
            " `lease.refresh()` to request a new seat. If a checkout raises it as a"
            " `ProtocolError`, check out again."
        ),
    )
    table = ["| Number | Reason | Error | What to do |", "|---|---|---|---|"]
    for reason in sorted(found, key=lambda reason: (-PROBLEMS[reason].code, reason)):
        name, advice = found[reason]
        table.append(f"| {PROBLEMS[reason].code} | `{reason}` | `{name}` | {advice} |")
    return "\n".join([*table, ""])


def test_each_class_has_its_facts_a_cause_and_a_remedy():
    classes = rows("Classes")
    assert {name: cells[:3] for name, cells in classes.items()} == {
        name: facts(kind)
        for name in palclient.__all__
        if isinstance(kind := getattr(palclient, name), type) and issubclass(kind, errors.PalError)
    }
    assert all(cause and remedy for *_, cause, remedy in classes.values())


def test_each_exit_code_has_a_meaning_and_a_remedy():
    codes = rows("Exit codes")
    assert set(codes) == {str(code.value) for code in ExitCode}
    assert all(meaning and remedy for meaning, remedy in codes.values())


def test_the_numbers_are_those_of_the_code():
    page = PAGE.read_text("utf-8")
    before, start, rest = page.partition("<!-- numbers -->\n")
    now = before + start + numbers() + rest[rest.index("<!-- end -->") :]
    if os.environ.get("PALCLIENT_REWRITE"):
        PAGE.write_text(now, "utf-8", newline="\n")
    assert now == page

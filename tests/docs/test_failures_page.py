"""Each error class and each exit code has a page, with the facts that the code gives.

``PALCLIENT_REWRITE=1`` writes the generated lines; read the difference.
"""

from __future__ import annotations

import os
import re
from pathlib import Path

import palclient
from palclient import errors
from palclient.cli.exit_codes import ExitCode, get_exit_code
from palclient.core.error_messages import ADVICE, CLIENT_ERRORS, SEATS
from palserver.model.problems import PROBLEMS

PAGE = Path(__file__).parents[2] / "docs" / "reference" / "failures.md"
FOLDER = PAGE.with_suffix("")

CLASSES = {
    name: value
    for name in palclient.__all__
    if isinstance(value := getattr(palclient, name), type) and issubclass(value, errors.PalError)
}
EXIT_CODES = [f"exit-code-{code.value}" for code in ExitCode]


def facts(kind: type[errors.PalError]) -> str:
    """Say how a command ends with this error, which number it has, and whether to retry."""
    code = get_exit_code(kind.__new__(kind))
    number = "no number" if kind.code is None else f"number {kind.code}"
    if issubclass(kind, errors.CheckoutDenied):
        number = "the number of its reason"
    link = f"[Exit code {code.value}](exit-code-{code.value}.md)"
    return f"*{link}, {number}, {'' if kind.retryable else 'not '}retryable.*"


def numbers() -> str:
    """List the numbers that errors have, with the advice that palclient gives."""
    rows = {
        (kind.code, "", name): "See the error."
        for name, kind in CLASSES.items()
        if kind.code is not None and "code" in vars(kind)
    }
    for reason in SEATS | set(ADVICE):
        name = "SeatsTaken" if reason in SEATS else "CheckoutDenied"
        rows[PROBLEMS[reason].code, f"`{reason}`", name] = ADVICE[reason]
    for reason in CLIENT_ERRORS:
        rows[PROBLEMS[reason].code, f"`{reason}`", "ProtocolError"] = (
            "Compare the versions of client and servers: `palclient status --json` shows them."
        )
    table = ["| number | reason | error | what to do |", "|---|---|---|---|"]
    for (code, reason, name), advice in sorted(rows.items(), reverse=True):
        table.append(f"| {code} | {reason} | [{name}](failures/{name}.md) | {advice} |")
    return "\n".join([*table, ""])


def listed(names: list[str]) -> str:
    """List these pages by their titles."""
    titles = {name: (FOLDER / f"{name}.md").read_text("utf-8").splitlines()[0] for name in names}
    return "".join(f"- [{title[2:]}](failures/{name}.md)\n" for name, title in titles.items())


def check_part(page: Path, start: str, text: str, end: str) -> None:
    """Fail if a page has something else than ``text`` between two marks."""
    before, rest = page.read_text("utf-8").split(start, 1)
    now = before + start + text + rest[rest.index(end) :]
    if os.environ.get("PALCLIENT_REWRITE"):
        page.write_text(now, "utf-8", newline="\n")
    assert now == page.read_text("utf-8")


def test_each_error_and_exit_code_has_a_page() -> None:
    """A page for each, with cause and cure, and no other page."""
    pages = {page.stem: page.read_text("utf-8") for page in FOLDER.glob("*.md")}
    assert pages.keys() == {*CLASSES, *EXIT_CODES}
    for name, text in pages.items():
        assert re.search(r"\*\*Cause:\*\* .{41,}\*\*What to do:\*\* .{41,}", text, re.DOTALL), name


def test_the_pages_have_the_facts_of_the_code() -> None:
    """The line below the name of each class, and the lists of the overview."""
    for name, kind in CLASSES.items():
        check_part(FOLDER / f"{name}.md", f"# {name}\n\n", facts(kind), "\n")
    check_part(PAGE, "<!-- exit codes -->\n", listed(EXIT_CODES), "<!-- end -->")
    check_part(PAGE, "<!-- numbers -->\n", numbers(), "<!-- end -->")
    check_part(PAGE, "<!-- classes -->\n", listed(sorted(CLASSES)), "<!-- end -->")

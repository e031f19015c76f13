"""The prose of all pages has at most 100 columns. ruff checks this for Python files only."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
COLUMNS = 100


def long_lines(page: Path) -> Iterator[str]:
    """Yield the places of long lines, except code, tables, images and lines of a single word."""
    is_code = False
    for number, line in enumerate(page.read_text("utf-8").splitlines(), 1):
        text = line.strip()
        is_code ^= text.startswith("```")
        if len(line) > COLUMNS and not is_code and " " in text and not text.startswith(("|", "![")):
            yield f"{page.relative_to(ROOT)}:{number}"


def test_prose_is_within_the_line_length() -> None:
    """Lines of at most 100 columns, code and prose."""
    pages = [*ROOT.glob("*.md"), *(ROOT / "docs").rglob("*.md")]
    assert not [place for page in pages for place in long_lines(page)]


def test_code_is_within_the_line_length() -> None:
    """ruff does not count a trailing ``noqa`` or ``type: ignore`` comment."""
    assert not [
        f"{path.relative_to(ROOT)}:{number}"
        for folder in ("palclient", "fakeserver", "tests", "tools", "examples")
        for path in (ROOT / folder).rglob("*.py")
        for number, line in enumerate(path.read_text("utf-8").splitlines(), 1)
        if len(line) > COLUMNS
    ]

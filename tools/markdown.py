"""Read the Markdown pages of the project: fenced blocks, links and anchors."""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from unittest import SkipTest

from sybil import Document, Region
from sybil.parsers.markdown import SkipParser
from sybil.parsers.markdown.lexers import FencedCodeBlockLexer

ROOT = Path(__file__).resolve().parents[1]
PAGES = sorted([*ROOT.glob("*.md"), *(ROOT / "docs").rglob("*.md")])


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class CodeBlock:
    """A fenced block of a page.

    Attributes:
        location: The page and line of the opening fence, such as ``docs/tutorial.md:35``.
        kind: The block's language, such as ``python``.
        text: The block's content.
        expected_output: The content of a ``text`` block that follows immediately, or None.
    """

    location: str
    kind: str
    text: str
    expected_output: str | None


def _parse_code_blocks(document: Document) -> Iterator[Region]:
    """A sybil parser that yields each fenced code block, with the output shown below it."""
    page = Path(document.path).relative_to(ROOT).as_posix()
    regions = list(FencedCodeBlockLexer(r"\w*")(document))
    # A "text" block that follows a code block after one blank line is its expected output.
    outputs_by_offset = {
        block.start: block.lexemes["source"].text
        for block in regions
        if block.lexemes["language"] == "text"
    }
    for region in regions:
        line = document.text.count("\n", 0, region.start) + 1
        region.parsed = CodeBlock(
            location=f"{page}:{line}",
            kind=region.lexemes["language"],
            text=region.lexemes["source"].text,
            expected_output=outputs_by_offset.get(region.end + len("\n\n")),
        )
        # The caller stores the function that executes a block in the namespace, as "run".
        region.evaluator = lambda example: example.namespace["run"](example.parsed)
        yield region


def blocks(page: Path) -> list[CodeBlock]:
    """Return a page's fenced code blocks, including those marked to be skipped."""
    return [example.parsed for example in Document.parse(str(page), _parse_code_blocks)]


def run_blocks(page: Path, run: Callable[[CodeBlock], None]) -> None:
    """Call ``run`` for each code block, except those after ``<!-- skip: next "reason" -->``."""
    document = Document.parse(str(page), _parse_code_blocks, SkipParser())
    document.namespace["run"] = run
    for example in document:
        with suppress(SkipTest):
            example.evaluate()


def links(page: Path) -> Iterator[str]:
    """Yield the targets of a page's relative links and images."""
    content = page.read_text(encoding="utf-8")
    prose = re.sub(r"^```.*?^```$", "", content, flags=re.MULTILINE | re.DOTALL)
    for target in re.findall(r'(?:\]\(|<img src=")([^)"\s]+)[)"]', prose):
        if not re.match(r"[a-z]+:", target):
            yield target


def anchors(page: Path) -> set[str]:
    """Return the anchors of a page's headings, as code hosts generate them."""
    headings = re.findall(r"^#+ (.+)$", page.read_text(encoding="utf-8"), flags=re.MULTILINE)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}

"""Check that the example output in the reference pages matches what the code produces.

An example is a fenced block with an input file, in a language such as ``license``, followed by a
``text`` block with the output. ``PALCLIENT_REWRITE=1`` updates the output; review the diff.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable
from pathlib import Path

REFERENCE_DIR = Path(__file__).parents[2] / "docs" / "reference"
EXTRA_EXAMPLES_DIR = Path(__file__).parents[1] / "project" / "docs" / "messages"
"""Further examples that would clutter the reference, on pages with the same names."""


def read_doc_examples(page_name: str, language: str) -> list[str]:
    """Return the example input files of a reference page, then those of its supplement."""
    text = "".join(
        (directory / page_name).read_text("utf-8")
        for directory in (REFERENCE_DIR, EXTRA_EXAMPLES_DIR)
    )
    return [match["file"] for match in _example_pattern(language).finditer(text)]


def assert_documented_output(
    page_name: str, language: str, render_output: Callable[[str], str]
) -> None:
    """Assert that each example's documented output is ``render_output`` of its input."""
    for path in (REFERENCE_DIR / page_name, EXTRA_EXAMPLES_DIR / page_name):
        page = path.read_text("utf-8")
        regenerated = _example_pattern(language).sub(
            lambda match: (
                f"```{language}\n{match['file']}```\n\n```text\n{render_output(match['file'])}```\n"
            ),
            page,
        )
        if os.environ.get("PALCLIENT_REWRITE"):
            path.write_text(regenerated, "utf-8", newline="\n")
        assert regenerated == page, f"{path} is outdated. Rerun with PALCLIENT_REWRITE=1."


def _example_pattern(language: str) -> re.Pattern[str]:
    """Match a Markdown code block with an input file, and the ``text`` block with its output."""
    return re.compile(rf"```{language}\n(?P<file>.*?)```\n\n```text\n(?P<text>.*?)```\n", re.DOTALL)

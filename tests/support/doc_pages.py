"""Compare reports that a reference page shows with those that the code gives for the same file.

A block of a kind such as ``license`` is a file, and the ``text`` block after it is the report.
``PALCLIENT_REWRITE=1`` in the environment writes the reports; read the difference.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable
from pathlib import Path

REFERENCE = Path(__file__).parents[2] / "docs" / "reference"
MESSAGES = Path(__file__).parents[1] / "project" / "docs" / "messages"
"""More examples than a reader of the manual needs, on pages of the same names."""


def examples(name: str, kind: str) -> list[str]:
    """Return the files that the pages of this name show, those of the manual first."""
    text = "".join((folder / name).read_text("utf-8") for folder in (REFERENCE, MESSAGES))
    return [match["file"] for match in _pattern(kind).finditer(text)]


def check_page(name: str, kind: str, say: Callable[[str], str]) -> None:
    """Fail if a report on these pages is not what ``say`` returns for the file before it."""
    for path in (REFERENCE / name, MESSAGES / name):
        page = path.read_text("utf-8")
        now = _pattern(kind).sub(
            lambda match: f"```{kind}\n{match['file']}```\n\n```text\n{say(match['file'])}```\n",
            page,
        )
        if os.environ.get("PALCLIENT_REWRITE"):
            path.write_text(now, "utf-8", newline="\n")
        assert now == page


def _pattern(kind: str) -> re.Pattern[str]:
    return re.compile(rf"```{kind}\n(?P<file>.*?)```\n\n```text\n(?P<text>.*?)```\n", re.DOTALL)

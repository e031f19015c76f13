"""Source files and make targets that the prose of a page names exist.

``test_pages.py`` checks links and code blocks. This module checks names in backticks.
"""

from __future__ import annotations

import re

from tools.markdown import PAGES, ROOT

# Pages may leave out the package: `core/checkout.py`.
BASES = (ROOT, ROOT / "palclient", ROOT / "palserver", ROOT / "fakeserver")
SOURCE_PATH = r"\w[\w-]*/(?:[\w/-]+\.(?:py|md|in|txt|yaml|sh))?"
# The reader of docs/project/add-a-fault.md creates the files of this fault.
EXAMPLE_FAULT = "too_early"


def find_in_pages(pattern: str) -> set[tuple[str, str]]:
    """Return each match of the pattern's group with its page. Fail if there is none."""
    matches = {
        (page.relative_to(ROOT).as_posix(), name)
        for page in PAGES
        for name in re.findall(pattern, page.read_text("utf-8"))
    }
    assert matches, f"Update the pattern {pattern}: no page matches it."
    return matches


def test_source_paths_mentioned_in_docs_exist() -> None:
    stale = [
        (page, path)
        for page, path in find_in_pages(rf"`({SOURCE_PATH})`")
        if EXAMPLE_FAULT not in path and not any((base / path).exists() for base in BASES)
    ]
    assert not stale, f"Update these paths in the docs: {stale}"


def test_make_targets_mentioned_in_docs_exist() -> None:
    makefile = "".join((ROOT / name).read_text("utf-8") for name in ("Makefile", "tools/extra.mk"))
    targets = re.findall(r"^([a-z-]+):", makefile, re.MULTILINE)
    stale = [
        (page, name) for page, name in find_in_pages(r"`make\s+([a-z-]+)") if name not in targets
    ]
    assert not stale, f"Update these make targets in the docs: {stale}"

"""The glossary defines each term once."""

from __future__ import annotations

import re
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
GLOSSARY = ROOT / "docs" / "explanation" / "glossary.md"


def test_each_term_is_defined_once_in_one_sentence() -> None:
    """Glossary: one term per concept, one sentence per term."""
    rows = re.findall(
        r"^\| (?!term |---)(.+?) \| (.+) \|$", GLOSSARY.read_text("utf-8"), re.MULTILINE
    )
    terms = [term for term, _ in rows]
    assert terms
    assert len(terms) == len(set(terms))
    assert not [
        term for term, meaning in rows if not re.fullmatch(r"[A-Z][^.]*(\.\d[^.]*)*\.", meaning)
    ]

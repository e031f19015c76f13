"""Class and module names use the terms of docs/explanation/glossary.md.

The words below were names of classes or modules once. The glossary has other terms for them, so
they must not return.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
GLOSSARY = ROOT / "docs" / "explanation" / "glossary.md"

REPLACED = {
    "Became": "change state",
    "Bell": "wakeup",
    "Campaign": "voting",
    "Conductor": "loop scheduler",
    "Courier": "event dispatcher",
    "Cradle": "fork server",
    "Crew": "worker pool",
    "Desk": "license service",
    "Door": "server",
    "Face": "faulty transport",
    "Ghost": "synthetic holder",
    "Happening": "lease event",
    "House": "launcher",
    "Impostor": "inactive node",
    "Keeper": "renewal thread",
    "Keeping": "write options",
    "Kept": "tracked lease",
    "Late": "timed out",
    "Life": "run",
    "Ledger": "durable state",
    "Look": "search step",
    "Luck": "random",
    "Means": "request context",
    "Midwife": "spawner",
    "News": "event",
    "Nursery": "fork server",
    "Outlook": "master hint",
    "Papers": "license file",
    "Patience": "wait limits",
    "Pursuit": "master search",
    "Sabotage": "fault injector",
    "Shell": "node driver",
    "Sighting": "known master",
    "Spoiled": "faulty endpoint",
    "Stable": "cache",
    "Stage": "fault injector",
    "Stance": "replica state",
    "Trouble": "transport error",
    "Weather": "active faults",
    "Wish": "edit request",
}
"""A replaced term and its replacement."""

ENDINGS = ("", "s", "es")


def names(package: str) -> Iterator[tuple[str, str]]:
    """Yield the modules and classes of a package, each with its place."""
    for path in sorted((ROOT / package).rglob("*.py")):
        place = path.relative_to(ROOT).as_posix()
        yield path.stem if path.stem != "__init__" else path.parent.name, place
        for name in re.findall(r"^ *class (\w+)[(:\[]", path.read_text("utf-8"), re.MULTILINE):
            yield name, place


def words(name: str) -> set[str]:
    """Return the words of a name, in lower case: "ghost", "holders" for ``GhostHolders``."""
    return {word.lower() for word in re.findall(r"[A-Z]+(?![a-z])|[A-Z]?[a-z]+", name)}


def replaced_word(name: str) -> str | None:
    """Return the replaced word that a name contains, in the singular or in the plural."""
    found = words(name.replace("ZooKeeper", ""))
    return next((old for old in REPLACED if {old.lower() + end for end in ENDINGS} & found), None)


@pytest.mark.parametrize("package", ["palclient", "fakeserver", "tests", "tools", "examples"])
def test_names_use_the_terms_of_the_glossary(package: str) -> None:
    """Style, rule 9: use the established term for each concept."""
    offences = [
        f"{place}: {name} (use: {REPLACED[word]})"
        for name, place in names(package)
        if (word := replaced_word(name))
    ]
    assert not offences, "\n".join(offences)


@pytest.mark.parametrize(
    "name, word",
    [
        ("Wishes", "Wish"),
        ("GhostHolders", "Ghost"),
        ("ghosts", "Ghost"),
        ("HTTPDoor", "Door"),
        ("_Late", "Late"),
        ("Translate", None),
        ("AttemptLog", None),
    ],
)
def test_replaced_words_are_found_as_whole_words(name: str, word: str | None) -> None:
    """The search must find whole words only."""
    assert replaced_word(name) == word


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

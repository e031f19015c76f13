"""Every rule id that the repository cites is defined once in the manual."""

import inspect
import re
from collections import Counter
from importlib import import_module

from tools.markdown import PAGES, ROOT

RULE = r"[NIRKSTGEB][1-9]\d?"
CITED = re.compile(rf"\b{RULE}\b")
DEFINED = Counter(
    rule
    for page in PAGES
    for rule in re.findall(rf"^(?:- )?\*\*({RULE})\b", page.read_text("utf-8"), re.MULTILINE)
)
PUBLIC = ("palclient", "palclient.redirect", "palclient.licensefile", "fakeserver")


def test_no_rule_is_defined_twice():
    assert set(DEFINED.values()) == {1}


def test_every_cited_rule_is_defined():
    folders = ("palclient", "palserver", "fakeserver", "tests", "benchmarks", "tools", "examples")
    sources = [path for folder in folders for path in (ROOT / folder).rglob("*.py")]
    assert not {
        (path.relative_to(ROOT).as_posix(), rule)
        for path in [*PAGES, *sources]
        for rule in CITED.findall(path.read_text("utf-8"))
        if rule not in DEFINED
    }


def test_public_docstrings_cite_no_rule():
    """A reader of ``help()`` cannot look one up."""
    shown = [getattr(m, name) for m in map(import_module, PUBLIC) for name in m.__all__]
    shown += [
        member
        for owner in filter(inspect.isclass, shown)
        for name, member in inspect.getmembers_static(owner)
        if not name.startswith("_")
    ]
    assert not [text for each in shown if CITED.search(text := inspect.getdoc(each) or "")]

"""Parts of the design page are generated from the code, and its links name functions that exist.

``PALCLIENT_REWRITE=1`` writes the generated parts; read the difference.
"""

from __future__ import annotations

import ast
import os
import re
import tomllib
from pathlib import Path
from typing import TypeGuard

import pytest

ROOT = Path(__file__).resolve().parents[3]
PAGE = ROOT / "docs" / "explanation" / "architecture.md"


def layers(package: str) -> list[list[str]]:
    """Return the layers of a package, top layer first, from its contract in pyproject.toml."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))
    contracts = project["tool"]["importlinter"]["contracts"]
    (contract,) = (each for each in contracts if each.get("containers") == [package])
    return [re.split(r" [|:] ", layer) for layer in contract["layers"]]


def module_table(package: str) -> str:
    """List the first docstring line of each subpackage, top layer first."""
    rows = [f"| {package} | contents |", "|---|---|"]
    for name in (name for layer in layers(package) for name in layer):
        path = ROOT / package / name
        if (face := path / "__init__.py").exists():
            rows.append(f"| [`{name}/`](../../{package}/{name}/) | {summary(face)} |")
    return "\n".join([*rows, ""])


def summary(file: Path) -> str:
    """Return the first line of a module's docstring."""
    return (ast.get_docstring(ast.parse(file.read_text("utf-8"))) or "").partition("\n")[0]


@pytest.mark.parametrize("name", ["palclient", "palserver", "fakeserver"])
def test_the_page_shows_the_code(name: str) -> None:
    """Each generated part equals what the code gives now."""
    pattern = re.compile(rf"(<!-- {name} -->\n).*?(<!-- end -->)", re.DOTALL)
    page = PAGE.read_text("utf-8")
    now = pattern.sub(lambda match: f"{match[1]}{module_table(name)}{match[2]}", page)
    if os.environ.get("PALCLIENT_REWRITE"):
        PAGE.write_text(now, "utf-8", newline="\n")
        page = now
    assert pattern.search(page), f"the page has no part {name!r}"
    assert now == page


def test_linked_functions_exist() -> None:
    """A link such as [`Node.handle`](node.py) names a definition in that module."""
    links = re.findall(r"\[`([\w.]+)`\]\(([^)]+\.py)\)", PAGE.read_text("utf-8"))
    named = [(name, PAGE.parent / path) for name, path in links if not name.endswith(".py")]
    assert named
    missing = [name for name, path in named if name not in definitions(path)]
    assert not missing


def definitions(file: Path) -> set[str]:
    """Return the names of a module's functions, classes and methods (``Class.method``)."""
    names = set()
    for node in ast.parse(file.read_text("utf-8")).body:
        if isinstance(node, ast.ClassDef):
            names |= {f"{node.name}.{each.name}" for each in node.body if _is_function(each)}
        if isinstance(node, ast.ClassDef) or _is_function(node):
            names.add(node.name)
    return names


def _is_function(node: ast.stmt) -> TypeGuard[ast.FunctionDef | ast.AsyncFunctionDef]:
    return isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)

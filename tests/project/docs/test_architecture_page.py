"""The architecture page's package tables and links match the code.

Set ``PALCLIENT_REWRITE=1`` to regenerate the tables, then review the diff.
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


def read_layers(package: str) -> list[list[str]]:
    """Return the layers of a package, top layer first, from its contract in pyproject.toml."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))
    contracts = project["tool"]["importlinter"]["contracts"]
    (contract,) = (entry for entry in contracts if entry.get("containers") == [package])
    return [re.split(r" [|:] ", layer) for layer in contract["layers"]]


def render_package_table(package: str) -> str:
    """Return a Markdown table of subpackages and their docstring summaries, top layer first."""
    rows = [f"| {package} | contents |", "|---|---|"]
    for name in (name for layer in read_layers(package) for name in layer):
        path = ROOT / package / name
        if (init_file := path / "__init__.py").exists():
            rows.append(
                f"| [`{name}/`](../../{package}/{name}/) | {docstring_summary(init_file)} |"
            )
    return "\n".join([*rows, ""])


def docstring_summary(file: Path) -> str:
    """Return the first line of a module's docstring."""
    return (ast.get_docstring(ast.parse(file.read_text("utf-8"))) or "").partition("\n")[0]


@pytest.mark.parametrize("name", ["palclient", "palserver", "fakeserver"])
def test_generated_package_table_is_up_to_date(name: str) -> None:
    pattern = re.compile(rf"(<!-- {name} -->\n).*?(<!-- end -->)", re.DOTALL)
    page = PAGE.read_text("utf-8")
    regenerated = pattern.sub(
        lambda match: f"{match[1]}{render_package_table(name)}{match[2]}", page
    )
    if os.environ.get("PALCLIENT_REWRITE"):
        PAGE.write_text(regenerated, "utf-8", newline="\n")
        page = regenerated
    assert pattern.search(page), f"Restore the <!-- {name} --> marker in {PAGE.name}."
    assert regenerated == page, f"{PAGE.name} is outdated. Rerun with PALCLIENT_REWRITE=1."


def test_linked_functions_exist() -> None:
    """A link such as [`Node.handle`](node.py) names a definition in that module."""
    links = re.findall(r"\[`([\w.]+)`\]\(([^)]+\.py)\)", PAGE.read_text("utf-8"))
    definition_links = [
        (name, PAGE.parent / path) for name, path in links if not name.endswith(".py")
    ]
    assert definition_links, f"Update this test's pattern: it finds no links in {PAGE.name}."
    missing = [name for name, path in definition_links if name not in defined_names(path)]
    assert not missing, f"Update these links in {PAGE.name}: {missing}"


def defined_names(file: Path) -> set[str]:
    """Return the names of a module's functions, classes and methods (``Class.method``)."""
    names = set()
    for node in ast.parse(file.read_text("utf-8")).body:
        if isinstance(node, ast.ClassDef):
            names |= {f"{node.name}.{member.name}" for member in node.body if _is_function(member)}
        if isinstance(node, ast.ClassDef) or _is_function(node):
            names.add(node.name)
    return names


def _is_function(node: ast.stmt) -> TypeGuard[ast.FunctionDef | ast.AsyncFunctionDef]:
    return isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)

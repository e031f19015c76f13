"""Names that appear as strings must exist, because renaming tools and mypy do not see them.

A stale name often raises nothing: ``getattr`` returns its default, and a test that a module was not
imported passes. The sources are read rather than imported, to cover optional and Windows code too.
"""

import ast
import re
from functools import cache
from pathlib import Path

import jinja2
import pytest

from palclient.cli.arguments import file_name
from palclient.core.leases.lease_states import LeasePhase
from palclient.messages import flags

ROOT = Path(__file__).resolve().parents[2]
PACKAGES = ("palclient", "palserver", "fakeserver")
PACKAGE_PATTERN = f"(?:{'|'.join(PACKAGES)})"

QUOTED_NAME = re.compile(rf"""["']({PACKAGE_PATTERN}(?:\.\w+)+)(?::(\w+)|\.)?["']""")
QUOTED_PATH = re.compile(rf"""["']({PACKAGE_PATTERN}/[\w/*\[\]!]+\.py)["']""")
# These also find imports in the text of a program, as passed to `python -c`.
IMPORT = re.compile(rf"\bimport ({PACKAGE_PATTERN}(?:\.\w+)+)")
FROM_IMPORT = re.compile(rf"\bfrom ({PACKAGE_PATTERN}(?:\.\w+)*) import (\w+(?:, \w+)*)")

FILE_SUFFIXES = frozenset("1 d exe ini log md mo pot py service".split())
OTHER_DOTTED_NAMES = frozenset(
    "palclient.is_urgent palclient.current_exchange fakeserver.Server fakeserver.FakeTirad"
    " palclient.dialog.states".split()  # of a release, in benchmarks/startup.py
)
"""Strings that only look like our modules: keys, context variables and deliberate mistakes."""

FOREIGN_ATTRIBUTES = frozenset(
    "BaseTransport PollSelector QAccessibleAnnouncementEvent QShortcut _default_root _fut_waiter"
    " _tryorder addFilter addsection buffer fileno funcargs public_bytes_raw real_monotonic"
    " sqlite_errorcode standalone stderr strerror verify_code verify_message version_tuple winerror"
    " worker".split()
)
"""Attributes of other libraries that our code looks up by name."""


@cache
def read_source(path):
    return path.read_text("utf-8")


@cache
def parse_source(path):
    return ast.parse(read_source(path))


def list_python_files(*directories):
    return [path for name in directories for path in sorted((ROOT / name).rglob("*.py"))]


@cache
def defined_names(path):
    """Return the functions, classes, imports, globals and attributes that a module defines."""
    names = set()
    for node in ast.walk(parse_source(path)):
        match node:
            case ast.FunctionDef() | ast.AsyncFunctionDef() | ast.ClassDef():
                names.add(node.name)
            case ast.alias():
                names.add(node.asname or node.name.partition(".")[0])
            case ast.Attribute(ctx=ast.Store()):
                names.add(node.attr)
        if isinstance(node, ast.Module | ast.ClassDef | ast.If | ast.Try | ast.With):
            for statement in node.body:
                if isinstance(statement, ast.Assign | ast.AnnAssign):
                    stored = (item for item in ast.walk(statement) if isinstance(item, ast.Name))
                    names.update(item.id for item in stored if isinstance(item.ctx, ast.Store))
    return names


@cache
def names_defined_in(*packages):
    return set().union(*map(defined_names, list_python_files(*packages)))


@cache
def dotted_name_exists(dotted_name):
    """Return whether this names a module, or an attribute of one."""
    path = ROOT
    parts = dotted_name.split(".")
    while parts and (path / parts[0] / "__init__.py").exists():
        path /= parts.pop(0)
    module = path / "__init__.py"
    if parts and (path / f"{parts[0]}.py").exists():
        module = path / f"{parts.pop(0)}.py"
    return not parts or parts[0].startswith("__") or parts[0] in defined_names(module)


def find_stale_references(text):
    """Return the project's dotted names and file paths in ``text`` that do not exist."""
    names = {".".join(filter(None, match)) for match in QUOTED_NAME.findall(text)}
    names = {name for name in names if name.rpartition(".")[2] not in FILE_SUFFIXES}
    names.update(IMPORT.findall(text))
    for module, members in FROM_IMPORT.findall(text):
        names.update(f"{module}.{member}" for member in members.split(", "))
    missing = {name for name in names - OTHER_DOTTED_NAMES if not dotted_name_exists(name)}
    return missing | {path for path in QUOTED_PATH.findall(text) if not any(ROOT.glob(path))}


@pytest.mark.long(each_python=True)
def test_modules_named_in_strings_exist():
    # The compatibility programs also run on releases, whose modules have other names.
    skipped = ROOT / "tests" / "compat" / "programs"
    missing = [
        f"{path.relative_to(ROOT)}: {name}"
        for path in [
            *list_python_files(*PACKAGES, "tools", "benchmarks", "tests"),
            *ROOT.glob("*.py"),
        ]
        if path.parent != skipped and path.name != Path(__file__).name
        for name in sorted(find_stale_references(read_source(path)))
    ]
    assert not missing, "\n".join(["Rename these, or extend OTHER_DOTTED_NAMES:", *missing])


@pytest.mark.parametrize(
    "text",
    [
        'sys.modules.get("palclient.{}")',
        'PREFIXES = ("palclient.{}.",)',
        'LEFT_OUT = ("palclient/{}.py",)',
        'run("-c", "import sys; from palclient import __version__, {}")',
        'run("-c", "import palclient.{}")',
    ],
)
def test_stale_reference_check_detects_nonexistent_module(text):
    """``palclient.errors`` exists, and ``palclient.renamed`` does not."""
    assert not find_stale_references(text.format("errors"))
    assert find_stale_references(text.format("renamed"))


def list_attribute_lookups(path):
    """Yield the object and the name of each ``getattr`` or ``hasattr`` with a literal name."""
    for node in ast.walk(parse_source(path)):
        match node:
            case ast.Call(ast.Name("getattr" | "hasattr"), [owner, ast.Constant(str(name)), *_]):
                yield ast.unparse(owner), name


@pytest.mark.long(each_python=True)
def test_attributes_named_in_getattr_and_hasattr_exist():
    """A rename misses names in strings, after which ``getattr`` silently returns its default."""
    missing = []
    for path in list_python_files(*PACKAGES):
        for owner, name in list_attribute_lookups(path):
            # Skip names defined elsewhere: known ones, dunders, constants and those of the stdlib.
            is_external = name in FOREIGN_ATTRIBUTES or name.startswith("__") or name.isupper()
            if is_external or owner in {"os", "sys", "socket", "signal", "ssl", "time", "select"}:
                continue
            if name not in (
                defined_names(path) if owner == "self" else names_defined_in(*PACKAGES)
            ):
                missing.append(f"{path.relative_to(ROOT)}: {owner}.{name}")
    assert not missing, "\n".join(["Rename these, or extend FOREIGN_ATTRIBUTES:", *missing])


@pytest.mark.long(each_python=True)
def test_attributes_used_in_console_templates_exist():
    """Each ``x.name`` in an HTML template must match a name or string in the Python source.

    Rendering a page finds a stale name only in the branches that it takes.
    """
    templates = sorted((ROOT / "palserver").rglob("*.html"))
    assert templates
    # Jinja also resolves `x.name` as a dict key, so collect constants and keyword arguments.
    keys = {
        node.arg if isinstance(node, ast.keyword) else node.value
        for path in list_python_files("palserver")
        for node in ast.walk(parse_source(path))
        if isinstance(node, ast.Constant | ast.keyword)
    }
    known = names_defined_in("palserver", "palclient") | keys | {*dir(str), *dir(dict)}
    missing = [
        f"{path.name}: {node.attr}"
        for path in templates
        for node in jinja2.Environment(autoescape=True)
        .parse(read_source(path))
        .find_all(jinja2.nodes.Getattr)
        # `loop` is Jinja's own variable.
        if node.attr not in known and getattr(node.node, "name", "") != "loop"
    ]
    assert not missing, f"Update these attribute names in the templates: {missing}"


def test_lease_phases_compared_by_name_exist():
    """Code that may run at interpreter exit compares ``phase.name`` with a string literal."""
    code = "\n".join(map(read_source, list_python_files(*PACKAGES)))
    # Signal names are excluded, because they belong to the standard library.
    comparisons = re.findall(r'(\w*)\.name [=!]= "(?!SIG)([A-Z_]+)"', code)
    assert comparisons, "No enum member is compared by name any more. Delete this test."

    for variable, member in comparisons:
        assert variable == "phase", f"Compare {member} by identity, or add its enum to this test."
        assert member in LeasePhase.__members__, f'Update `phase.name == "{member}"` in the source.'


def test_flags_module_recognizes_file_name_argument_type():
    """It compares the function's name as a string, so a rename would break it silently."""
    assert flags._is_file_name(file_name), (
        "Update the name in palclient.messages.flags._is_file_name."
    )

"""Check the architecture rules that import-linter cannot express.

They cover access to sockets, files and threads, and the cost of an import.

The import contracts are in pyproject.toml; the tests here read the sources as syntax trees. They
discover modules in the packages, so the rules also apply to new ones. Each table of exceptions
gives its reasons.
"""

from __future__ import annotations

import ast
import gc
import json
import re
import subprocess
import sys
import sysconfig
import tomllib
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cache
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

ROOT = Path(__file__).resolve().parents[2]

PURE = frozenset(
    "__future__ abc base64 binascii bisect codecs collections contextlib copy dataclasses datetime"
    " difflib fnmatch"
    " enum fractions functools hashlib heapq hmac ipaddress itertools json math numbers operator re"
    " string struct textwrap types typing unicodedata urllib msgspec nacl".split()
)
"""Top-level modules without access to sockets, files, clocks, threads, random or logs."""

LAZY_PURE_IMPORTS = {
    # inet_pton parses an address without network access.
    "palclient.text.lexical": "socket",
    "palserver.licensing.checks.license_check": "cryptography",
    "palserver.wire.guard": "cryptography",
}
"""Packages of which one module each may import a pure part inside a function."""

PURE_PACKAGES = (
    "palclient.core",
    "palclient.formats",
    "palclient.licenses",
    "palclient.lmstat",
    "palclient.text",
    "fakeserver.model",
    "fakeserver.consensus",
    "fakeserver.node",
    "fakeserver.faults",
    "palserver.model",
    "palserver.licensing",
    "palserver.wire",
)
"""Pure packages. Clock readings, random numbers and messages are arguments of their functions."""

ACTING = (
    # They open files: license and options files, signing keys, what identifies this computer.
    "palclient.text.source",
    "palclient.licenses.site_files",
    "palclient.licenses.file.signing",
    "palclient.licenses.machine",
    "palclient.licenses.computer",
    "palclient.licenses.server_host",
    "palclient.licenses.replaced_license",
    # They apply the faults, which the other modules of their package describe.
    "fakeserver.faults.injector",
    "fakeserver.faults.connections",
    "fakeserver.faults.synthetic_holders",
)
"""Modules with side effects inside pure packages."""

SHARED = (
    "palclient.connection_settings",
    "palclient.errors",
    "palclient.events",
    "palclient.formats",
    "palclient.licenses",
    "palclient.lmstat",
    "palclient.text",
    "palclient.models",
    "palclient.secrecy",
    "palclient.values",
)
"""What a pure package may import besides the pure packages of its own side."""

CLOCK_READS = frozenset({"now", "utcnow", "today"})
"""The only impure corners of PURE: the class methods of datetime that read the clock."""

IMPURE_MODULES = frozenset(
    "_thread asyncio concurrent ctypes fcntl mmap multiprocessing queue random sched secrets select"
    " selectors signal socket socketserver ssl subprocess threading time".split()
)
"""Modules with access to sockets, threads, loops, processes, the clock or random numbers."""

IMPURE_PARTS = (
    "palclient.platforms",
    "palclient.transport",
    "palclient.runtime",
    "palclient.redirect.worker_pool",
    "palclient.diagnosis.collector",
    # Each engine has threads and loops of its own.
    "palclient.integrations",
)
"""Modules of palclient that may use sockets, threads, clocks and processes."""

ALLOWED_IMPORTS: dict[str, dict[str, frozenset[str]]] = {
    "palclient.client.async_client": {
        "asyncio": frozenset({"sleep"})
    },  # sleep(0), to deliver the last events
    "palclient.atomic_write": {
        # The default for the pauses of ``file_in_use``.
        "time": frozenset({"sleep"}),
    },
    "palclient.file_in_use": {"time": frozenset({"sleep"})},
    # Recognizes the renewal thread, which must not block on standard error.
    "palclient.logs": {"_thread": frozenset({"get_ident"})},
    # Parses an address without network access.
    "palclient.text.lexical": {"socket": frozenset({"AF_INET6", "inet_pton"})},
    # A condition wakes waiting threads.
    "palclient.client.sessions.event_bus": {"threading": frozenset({"Condition"})},
    # The host name in the server's usage report.
    "palclient.client.arguments": {"socket": frozenset({"gethostname"})},
}
"""What a module outside IMPURE_PARTS may import from IMPURE_MODULES, name by name."""

STDLIB_ONLY = (
    "palclient.atomic_write",
    "palclient.connection_settings",
    "palclient.errors",
    "palclient.file_in_use",
    "palclient.platforms",
    "palclient.formats",
    "palclient.licenses",
    "palclient.lmstat",
    "palclient.text",
    "palclient.models",
    "palclient.redirect",
    "palclient.secrecy",
    "palclient.translation",
    "palclient.values",
)
"""Modules that read and edit files, without the network stack."""


# ---------------------------------------------------------------------------------- reading sources


@dataclass(frozen=True, slots=True, kw_only=True)
class Module:
    """A source file: its dotted name, its text, its syntax tree and all nodes of that."""

    name: str
    path: Path
    text: str
    tree: ast.Module
    nodes: tuple[ast.AST, ...]

    def at(self, node: ast.AST, what: str) -> str:
        """Return ``what`` with its file and line, in a form that editors recognize."""
        return f"{self.path.relative_to(ROOT).as_posix()}:{getattr(node, 'lineno', 1)} {what}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Import:
    """One imported module; ``names`` are those imported from it (empty: the module itself)."""

    node: ast.stmt
    module: str
    names: tuple[str, ...]
    in_function: bool

    @property
    def top(self) -> str:
        """Return the name of the package to install."""
        return self.module.partition(".")[0]


@cache
def modules(package: str) -> tuple[Module, ...]:
    """Return all modules of ``package``."""
    # The trees stay in memory, and scanning them for garbage takes longer than parsing them.
    gc.disable()
    try:
        return tuple(_read(path) for path in sorted((ROOT / package).rglob("*.py")))
    finally:
        gc.freeze()
        gc.enable()


def _read(path: Path) -> Module:
    parts = path.relative_to(ROOT).with_suffix("").parts
    name = ".".join(parts[:-1] if parts[-1] == "__init__" else parts)
    text = path.read_text(encoding="utf-8")
    tree = ast.parse(text, filename=str(path))
    return Module(name=name, path=path, text=text, tree=tree, nodes=tuple(ast.walk(tree)))


def everything() -> tuple[Module, ...]:
    """Return the modules of all packages."""
    return modules("palclient") + modules("palserver") + modules("fakeserver")


def sdk() -> list[Module]:
    """Return the modules of palclient without its command line."""
    command_line = ("palclient.cli", "palclient.__main__")
    return [
        module
        for module in modules("palclient")
        if not any(within(module.name, each) for each in command_line)
    ]


def within(name: str, package: str) -> bool:
    """Return whether ``name`` is ``package`` or inside it."""
    return name == package or name.startswith(f"{package}.")


def imports(tree: ast.AST, *, in_function: bool = False) -> Iterator[Import]:
    """Return the modules imported at run time, without those of ``if TYPE_CHECKING`` blocks."""
    for node in ast.iter_child_nodes(tree):
        if isinstance(node, ast.If) and _name(node.test) == "TYPE_CHECKING":
            for other in node.orelse:
                yield from imports(other, in_function=in_function)
        elif isinstance(node, ast.Import):
            for alias in node.names:
                yield Import(node=node, module=alias.name, names=(), in_function=in_function)
        elif isinstance(node, ast.ImportFrom):
            yield Import(
                node=node,
                module=node.module or "",
                names=tuple(alias.name for alias in node.names),
                in_function=in_function,
            )
        elif not isinstance(node, ast.expr):
            yield from imports(
                node,
                in_function=in_function or isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef),
            )


def calls(module: Module) -> Iterator[ast.Call]:
    """Return every call in ``module``."""
    return (node for node in module.nodes if isinstance(node, ast.Call))


def _name(node: ast.AST | None) -> str:
    """Return the last name of a dotted expression, or an empty string.

    It is ``x`` for ``x``, ``a.b.x``, ``a.x[T]`` and ``a.x(...)``.
    """
    if isinstance(node, ast.Name):
        return node.id
    if isinstance(node, ast.Attribute):
        return node.attr
    if isinstance(node, ast.Subscript):
        return _name(node.value)
    if isinstance(node, ast.Call):
        return _name(node.func)
    return ""


def _dotted(node: ast.AST) -> str:
    if isinstance(node, ast.Attribute):
        return f"{_dotted(node.value) or ast.unparse(node.value)}.{node.attr}"
    return node.id if isinstance(node, ast.Name) else ""


def _check_none(offences: list[str], rule: str) -> None:
    assert not offences, f"{rule}:\n  " + "\n  ".join(offences)


# --------------------------------------------------------------------------------- who touches what


def _impure(module: Module, own: tuple[str, ...]) -> Iterator[str]:
    """Return the reasons why ``module`` is not pure.

    It may import PURE and the modules that ``own`` names.
    """
    for found in imports(module.tree):
        targets = [f"{found.module}.{name}" for name in found.names] or [found.module]
        ours = all(any(within(target, package) for package in own) for target in targets)
        is_allowed = found.in_function and LAZY_PURE_IMPORTS.get(module.name) == found.top
        # Wait strategies only compute.
        is_allowed |= (module.name, found.top) == ("palclient.core.retry", "tenacity")
        if found.top not in PURE and not ours and not is_allowed:
            yield module.at(found.node, f"imports {found.module}")
    for call in calls(module):
        if _name(call.func) in CLOCK_READS and _name(getattr(call.func, "value", None)) in {
            "datetime",
            "date",
        }:
            yield module.at(call, f"reads the clock: {_dotted(call.func)}()")
        if _dotted(call.func) in {"open", "input", "print", "__import__"}:
            yield module.at(call, f"calls {_dotted(call.func)}()")


@pytest.mark.parametrize("package", PURE_PACKAGES)
def test_pure_packages_have_no_side_effects(package: str) -> None:
    """architecture: decision code uses no socket, file, clock, thread, random number or log."""
    root = package.partition(".")[0]
    sides = (root, "palserver") if root == "fakeserver" else (root,)
    own = SHARED + tuple(each for each in PURE_PACKAGES if each.startswith(sides))
    parts = [
        module
        for module in modules(root)
        if within(module.name, package) and module.name not in ACTING
    ]
    assert parts, f"{package} is gone"
    _check_none(
        [offence for module in parts for offence in _impure(module, own)],
        f"{package} takes what it needs as arguments",
    )


def test_only_the_runtime_and_the_transport_do_io() -> None:
    """Few modules use sockets, threads, loops or the clock."""
    offences = []
    for module in sdk():
        if any(within(module.name, part) for part in IMPURE_PARTS):
            continue
        allowed = ALLOWED_IMPORTS.get(module.name, {})
        for found in imports(module.tree):
            taken = set(found.names) or _attributes_taken(module, found.module)
            if found.top in IMPURE_MODULES and not (
                found.module in allowed and taken <= allowed[found.module]
            ):
                offences.append(
                    module.at(
                        found.node, f"takes {', '.join(sorted(taken)) or 'all'} from {found.module}"
                    )
                )
    _check_none(
        offences,
        f"Only {', '.join(sorted(IMPURE_PARTS))} use sockets, threads, clocks or processes",
    )


def _attributes_taken(module: Module, name: str) -> set[str]:
    return {
        node.attr
        for node in module.nodes
        if isinstance(node, ast.Attribute) and _dotted(node.value) == name
    }


def test_the_formats_need_only_the_standard_library() -> None:
    """Files are read and edited with the standard library; tenacity waits for one in use."""
    offences = [
        module.at(found.node, f"imports {found.module}")
        for module in modules("palclient")
        if any(within(module.name, each) for each in STDLIB_ONLY)
        for found in imports(module.tree)
        if found.top not in {*sys.stdlib_module_names, "tenacity"} and not _own_kind(found)
        if module.name != "palclient.licenses.file.signing"  # imports its extra inside functions
        if module.name != "palclient.platforms.windows.services"  # only palserver imports it
    ]
    _check_none(offences, "These may import only the standard library")


def _own_kind(found: Import) -> bool:
    targets = [f"{found.module}.{name}" for name in found.names] or [found.module]
    return all(any(within(target, each) for each in STDLIB_ONLY) for target in targets)


def test_only_the_table_changes_a_lease() -> None:
    """A change elsewhere could miss the lock, or a rule that keeps a seat from being used twice."""
    from palclient.core.lease_record import LeaseRecord

    owners = {"palclient.core.lease_record", "palclient.core.lease_table"}
    guarded = {*LeaseRecord.__slots__} - {"touched_at", "busy_count"}
    methods = (LeaseRecord.transition, LeaseRecord.set_grant, LeaseRecord.confirm)
    mutators = {method.__name__ for method in methods}
    offences = []
    for module in (*modules("palclient"), *modules("fakeserver")):
        if module.name in owners or not re.search(r"LeaseRecord|\b_?record\b", module.text):
            continue
        for node in module.nodes:
            if isinstance(node, ast.Attribute) and _name(node.value) != "self":
                is_record = _name(node.value).lstrip("_") == "record"
                is_set = not isinstance(node.ctx, ast.Load) and node.attr in guarded
                is_telling = is_record or "LeaseRecord" in module.text
                if (is_set and is_telling) or (is_record and node.attr in mutators):
                    offences.append(module.at(node, f"changes {_dotted(node)}"))
    _check_none(offences, "Add a method to LeaseTable")


def test_only_the_command_line_prints() -> None:
    """Only ``cli`` prints, apart from the visible warnings of ``logs``."""
    offences = []
    for module in sdk():
        for node in module.nodes:
            spoken = isinstance(node, ast.Call) and _dotted(node.func) in {
                "print",
                "pprint.pprint",
                "pprint",
                "logging.basicConfig",
            }
            stream = isinstance(node, ast.Attribute) and _dotted(node) in {
                "sys.stdout",
                "sys.stderr",
                "sys.__stdout__",
                "sys.__stderr__",
            }
            if spoken or (stream and module.name != "palclient.logs"):
                offences.append(
                    module.at(
                        node, f"uses {_dotted(node.func if isinstance(node, ast.Call) else node)}"
                    )
                )
    _check_none(offences, "The SDK logs or raises; only the command line prints")


def test_only_the_command_line_ends_the_process() -> None:
    """The SDK never ends the process."""
    endings = {"sys.exit", "os._exit", "os.abort", "exit", "quit", "SystemExit"}
    offences = [
        module.at(call, f"calls {_dotted(call.func)}()")
        for module in sdk()
        for call in calls(module)
        if _dotted(call.func) in endings
    ]
    _check_none(offences, "The SDK must not end the process")


def test_lazy_imports_are_plain_statements() -> None:
    """Tools that freeze an application find ``import`` statements.

    They cannot find computed module names.
    """
    hidden = {"__import__", "import_module", "importlib.import_module", "importlib.__import__"}
    offences = [
        module.at(call, f"calls {_dotted(call.func)}()")
        for module in modules("palclient")
        for call in calls(module)
        if _dotted(call.func) in hidden
        if module.name != "palclient"  # it has the statements too, for type checkers
    ]
    _check_none(offences, "Write `import name` inside the function")


def test_formats_and_core_catch_only_named_exceptions() -> None:
    """No broad ``except`` in these packages.

    (Elsewhere ruff's BLE001 asks for a log line or a reason.)
    """
    offences = []
    for module in modules("palclient"):
        if not any(within(module.name, each) for each in ("palclient.formats", "palclient.core")):
            continue
        for node in module.nodes:
            if isinstance(node, ast.ExceptHandler):
                caught = node.type.elts if isinstance(node.type, ast.Tuple) else [node.type]
                if any(
                    kind is None or _name(kind) in {"Exception", "BaseException"} for kind in caught
                ):
                    offences.append(module.at(node, "catches everything"))
    _check_none(offences, "Catch named exceptions only")


# ------------------------------------------------------------------------------------------- values


def _classes() -> list[tuple[Module, ast.ClassDef]]:
    return [
        (module, node)
        for module in everything()
        for node in module.nodes
        if isinstance(node, ast.ClassDef)
    ]


def test_dataclasses_are_frozen_slotted_and_keyword_only() -> None:
    """Frozen, slotted, keyword-only. mypy checks `fast_dataclass`."""
    wanted = {"frozen", "slots", "kw_only"}
    loose: dict[str, str] = {}
    for module, node in _classes():
        for decorator in node.decorator_list:
            if _name(decorator) == "dataclass":
                keywords = decorator.keywords if isinstance(decorator, ast.Call) else []
                said = {
                    word.arg
                    for word in keywords
                    if isinstance(word.value, ast.Constant) and word.value.value is True
                }
                if not wanted <= said:
                    loose[f"{module.name}.{node.name}"] = module.at(
                        node, f"{node.name} lacks {', '.join(sorted(wanted - said))}"
                    )
    _check_none(list(loose.values()), "A value does not change, and names its parts")


def test_no_exception_to_a_rule_is_unused() -> None:
    """Delete exceptions that are no longer used."""
    used = {module.name: {found.module for found in imports(module.tree)} for module in sdk()}
    unused = [
        f"{name}: {imported}"
        for name, allowed in ALLOWED_IMPORTS.items()
        for imported in allowed
        if name in used and imported not in used[name]
    ]
    _check_none(unused, "Allowed imports that are not used")


# ----------------------------------------------------------------------------- what importing costs

IMPORT_AND_LOOK = """
import sys
root, site_packages = sys.argv[1:]
sys.path[:0] = [root]
sys.path.append(site_packages)
import _thread, json, os

def open_files():
    return {fd for fd in range(256) if is_open(fd)}

def is_open(fd):
    try:
        os.fstat(fd)
    except OSError:
        return False
    return True

side_effects = []
def record(event, args):
    if event.startswith(("socket.", "subprocess.")):
        side_effects.append(event)
sys.addaudithook(record)
# Before Python 3.12, no audit event reports the start of a thread.
for name in ("start_new_thread", "start_new", "start_joinable_thread"):
    setattr(_thread, name, lambda *args, **kwargs: side_effects.append("a thread"))
modules, files = set(sys.modules), open_files()
from palclient import checkout
logging = sys.modules.get("logging")
loggers = [logging.root, *logging.root.manager.loggerDict.values()] if logging else []
report = {
    "callable": callable(checkout),
    "from": sys.modules["palclient"].__file__,
    "loaded": sorted(set(sys.modules) - modules),
    "files": sorted(open_files() - files),
    "side_effects": side_effects,
    "log_handlers": sum(len(getattr(logger, "handlers", ())) for logger in loggers),
}
print(json.dumps(report))
"""


def test_importing_loads_little() -> None:
    """An import loads no third-party module.

    Nor does it load ssl, asyncio, dataclasses or typing, or open a thread, file or log handler.
    """
    # -S: no .pth file of this environment may have loaded something before we look; -I: nor may its
    # variables.
    command = [
        sys.executable,
        "-I",
        "-S",
        "-c",
        IMPORT_AND_LOOK,
        str(ROOT),
        sysconfig.get_path("purelib"),
    ]
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=30)
    assert done.returncode == 0, done.stderr
    assert done.stderr == "", done.stderr
    report = json.loads(done.stdout)
    assert Path(report["from"]).parent == ROOT / "palclient"
    assert report["callable"]
    tops = {name.partition(".")[0] for name in report["loaded"]}
    assert {top for top in tops if top not in sys.stdlib_module_names} == {"palclient"}
    assert not tops & {"ssl", "asyncio", "dataclasses", "typing", "socket", "threading", "logging"}
    assert report["files"] == []
    assert report["side_effects"] == []
    assert report["log_handlers"] == 0


# --------------------------------------------------------------------------------- the requirements


def _pins() -> list[tuple[str, str]]:
    """Return names and versions. A package may have one version for some systems only."""
    text = (ROOT / "requirements" / "dev.txt").read_text(encoding="utf-8")
    return [
        (canonicalize_name(name), version)
        for name, version in re.findall(r"^([\w.-]+)==(\S+)", text, flags=re.MULTILINE)
    ]


@pytest.mark.parametrize("extra", ["signing", "server"])
@pytest.mark.parametrize(
    "system, machine, has_wheel",
    [
        ("darwin", "x86_64", False),
        ("win32", "x86", False),
        ("darwin", "arm64", True),
        ("win32", "AMD64", True),
        ("linux", "x86_64", True),
    ],
)
def test_cryptography_49_is_taken_only_where_it_has_a_wheel(extra, system, machine, has_wheel):
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    there = {"sys_platform": system, "platform_machine": machine}
    allowed = [
        need.specifier.contains("49.0.0")
        for need in map(Requirement, project["optional-dependencies"][extra])
        if need.name == "cryptography" and (need.marker is None or need.marker.evaluate(there))
    ]
    assert all(allowed) is has_wheel


def test_the_lock_file_satisfies_the_requirements() -> None:
    """README, `make lock`: each dependency is pinned to a version within its declared range."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    asked = [
        *project["dependencies"],
        *(entry for extra in project["optional-dependencies"].values() for entry in extra),
    ]
    asked += [
        line
        for line in (ROOT / "requirements" / "dev.in").read_text(encoding="utf-8").splitlines()
        if line and not line.startswith("#")
    ]
    pins = _pins()
    wrong = [
        str(need)
        for need in map(Requirement, asked)
        if not any(
            name == canonicalize_name(need.name) and need.specifier.contains(version)
            for name, version in pins
        )
    ]
    _check_none(wrong, "Run `make lock`: not pinned, or outside their range")


def test_the_lock_file_names_no_registry() -> None:
    """The lock file has hashes and names no registry.

    The pip settings of the machine choose the registry.
    """
    offences = [
        f"{path.name}:{number} {line}"
        for path in sorted((ROOT / "requirements").iterdir())
        for number, line in enumerate(path.read_text(encoding="utf-8").splitlines(), start=1)
        if "://" in line
        or re.match(r"\s*(-i\b|--(extra-)?index|--find-links|--trusted-host)", line)
    ]
    _check_none(offences, "Remove this address")


def test_no_pattern_has_a_possessive_group() -> None:
    """Python up to 3.11.4 keeps half of a possessive group that fails to match.

    `a.` was then read as `a`.
    """
    offences = [
        f"{path.relative_to(ROOT)}:{number}"
        for package in ("palclient", "palserver", "fakeserver")
        for path in sorted((ROOT / package).rglob("*.py"))
        for number, line in enumerate(path.read_text(encoding="utf-8").splitlines(), 1)
        if re.search(r"\)(?:[*+?]|\{[0-9,]+\})\+", line.partition("  #")[0])
        and ("re." in line or 'r"' in line or "r'" in line)
    ]
    _check_none(offences, "No pattern has a possessive group")

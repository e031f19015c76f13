"""Examples on the pages run, links work, and signatures and commands match the code.

sybil runs a ``python`` block as a program in its own folder, or with pytest if it contains tests.
An INI file in that folder names a running triad. A ``text`` block right after it is the expected
output. Other blocks with code are run by a test of their page, or a comment above says why no test
runs them: ``<!-- skip: next "needs Windows" -->``.
"""

from __future__ import annotations

import ast
import dataclasses
import inspect
import os
import re
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from pathlib import Path
from typing import Any, get_args

import pytest

import fakeserver
import palclient
from fakeserver import FakeTriad
from fakeserver.pytest_plugin import STATE_VARIABLE
from palclient import cli, events, models
from tests.support.processes.children import (
    SLOW_HEARTBEAT_S,
    WAIT_TIMEOUT_S,
    pytest_basetemp_option,
)
from tests.support.systems import IS_WINDOWS
from tools.markdown import PAGES, ROOT, CodeBlock, anchors, blocks, links, run_blocks

CORE, DIALOG, KEYS, TOOLS, FAKE, CLI, REDIRECT = (
    (ROOT / "docs" / "reference" / f"{name}.md").read_text(encoding="utf-8")
    for name in ("api", "dialog", "license-keys", "tools-api", "fake-triad", "cli", "redirect")
)
API = CORE + DIALOG + KEYS
RUN_LIMIT_S = 120.0
BUILD = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["tool"]["hatch"]["build"]
SHIPPED = ["pyproject.toml", *BUILD["targets"]["sdist"]["include"]]

# The README's example calls a function of the reader's program.
PRELUDE = "import builtins\nbuiltins.run_the_application = lambda lease: lease.ensure_held()\n"


def all_blocks(*kinds: str) -> list[CodeBlock]:
    """Return all blocks of these kinds."""
    return [block for page in PAGES for block in blocks(page) if block.kind in kinds]


PYTHON = all_blocks("python")
PYTHON_PAGES = sorted({block.location.partition(":")[0] for block in PYTHON})

SHELLS = {"sh", "console", "bat", "powershell"}
RUN_BY = {
    (
        "docs/howto/failover-with-curl.md",
        "sh",
    ): "tests/integration/fakeserver/test_triad_command.py",
    ("docs/howto/redirect-clients.md", "sh"): "tests/project/docs/test_redirect_page.py",
    ("docs/howto/windows-deployment.md", "powershell"): "tests/project/docs/test_windows_page.py",
    ("docs/howto/run-a-triad.md", "sh"): "tests/system/hosts/test_triad_guides.py",
    ("docs/howto/external-etcd.md", "sh"): "tests/system/hosts/test_triad_guides.py",
    ("docs/howto/ship-an-application.md", "sh"): "tests/support/processes/guides.py",
    ("docs/howto/ship-an-application.md", "py"): "tests/support/processes/guides.py",
    ("docs/howto/manage-licenses.md", "sh"): "tests/project/docs/test_server_guides.py",
    ("docs/howto/manage-licenses.md", "py"): "tests/project/docs/test_server_guides.py",
    ("docs/howto/web-shop.md", "sh"): "tests/project/docs/test_server_guides.py",
    ("docs/howto/run-a-server.md", "sh"): "tests/support/processes/guides.py",
    ("docs/howto/clusters.md", "py"): "tests/system/clusters/recipes.py",
    ("docs/howto/desktop.md", "py"): "tests/project/examples/test_desktop.py",
    (
        "docs/howto/test-your-application.md",
        "py",
    ): "tests/integration/fakeserver/test_pytest_plugin.py",
}
"""Blocks that are run in order, by the test of their page."""

PLUGINS = {
    "local_license": "fakeserver.pytest_plugin",
    "pytest.mark.triad": "fakeserver.pytest_plugin",
    "pytest_httpx": "pytest_httpx",
    "pytest_httpserver": "pytest_httpserver.pytest_plugin",
}
"""The plugins of pytest that examples need, by the module that they import."""


# ----------------------------------------------------------------------------------------- programs


@pytest.fixture(scope="module")
def triad() -> Iterator[FakeTriad]:
    """Start the servers that the INI file of an example names."""
    with FakeTriad(features={"RISK_IND80": 5}, heartbeat_s=SLOW_HEARTBEAT_S) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        yield triad


@pytest.mark.real
@pytest.mark.long
@pytest.mark.parametrize("page", PYTHON_PAGES)
def test_the_examples_run(page: str, triad: FakeTriad, tmp_path: Path) -> None:
    """Examples run and print what the page says."""
    run_blocks(ROOT / page, lambda block: run_python(block, triad, tmp_path))


def run_python(block: CodeBlock, triad: FakeTriad, parent: Path) -> None:
    """Run a block in a new folder, if it is Python."""
    if block.kind != "python":
        return
    folder = parent / block.location.partition(":")[2]
    folder.mkdir()
    is_test = "import pytest" in block.text
    program = folder / ("test_example.py" if is_test else "example.py")
    program.write_text(block.text if is_test else PRELUDE + block.text, encoding="utf-8")
    triad.write_ini(folder / "palclient.ini")
    environment = {
        name: value for name, value in os.environ.items() if not name.startswith("PALCLIENT_")
    }
    environment |= {
        "PYTHONPATH": str(ROOT),
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
    }  # loading all plugins takes seconds
    # A trial that an example began in the developer's home would end, and fail it from then on.
    environment[STATE_VARIABLE] = str(folder / "state")
    plugins = [f"-p{plugin}" for module, plugin in PLUGINS.items() if module in block.text]
    places = ["--rootdir", str(folder), pytest_basetemp_option(folder)]
    how = (
        ["-m", "pytest", "-q", "-p", "no:cacheprovider", *plugins, *places]
        if is_test
        else ["-W", "error"]
    )
    done = subprocess.run(
        [sys.executable, *how, program.name],
        cwd=folder,
        env=environment,
        capture_output=True,
        text=True,
        timeout=RUN_LIMIT_S,
        check=False,
    )
    assert done.returncode == 0, f"{block.location}\n{done.stdout}{done.stderr}"
    assert done.stderr == "", f"{block.location}\n{done.stdout}{done.stderr}"
    if block.expected_output is not None:
        assert done.stdout == block.expected_output, block.location


def test_there_are_examples() -> None:
    """The search for examples finds some."""
    assert {"README.md", "docs/tutorial.md", "docs/reference/tools-api.md"} <= set(PYTHON_PAGES)
    assert sum(block.expected_output is not None for block in PYTHON) >= 2


def test_all_code_runs_or_says_why_not() -> None:
    """No example is unchecked by accident."""
    reached: list[CodeBlock] = []
    for path in PAGES:
        run_blocks(path, reached.append)
        text = path.read_text("utf-8")
        assert not re.search(r"^ +```", text, re.MULTILINE), (
            f"{path}: some tests miss indented blocks"
        )
    assert not [
        block.location
        for block in reached
        if block.kind in {"py", "pycon", *SHELLS}
        and (block.location.partition(":")[0], block.kind) not in RUN_BY
    ]
    # sybil also accepts a skip without a reason, and one for many blocks.
    text = "".join(path.read_text("utf-8") for path in PAGES)
    reasons = re.findall(r'<!-- skip: next ".+" -->\n```', text)
    assert len(reasons) == sum(len(blocks(path)) for path in PAGES) - len(reached)
    for (page, _), test in RUN_BY.items():
        assert Path(page).name in (ROOT / test).read_text(encoding="utf-8")


# -------------------------------------------------------------------------------------------- links


@pytest.mark.parametrize("page", PAGES, ids=[page.relative_to(ROOT).as_posix() for page in PAGES])
def test_links_work(page: Path) -> None:
    """Relative links point to files or folders of the source package, anchors to headings."""
    broken = []
    for target in links(page):
        name, _, anchor = target.partition("#")
        path = (page.parent / name).resolve() if name else page
        if (
            not path.exists()
            or not any(path.is_relative_to(ROOT / each.lstrip("/")) for each in SHIPPED)
            or (anchor and anchor not in anchors(path))
        ):
            broken.append(target)
    assert not broken


# ----------------------------------------------------------------------------------------- commands


def test_the_documented_commands_exist(capsys: pytest.CaptureFixture[str]) -> None:
    """Pages show only targets of the Makefile and commands of palclient."""
    makefile = "".join((ROOT / name).read_text("utf-8") for name in ("Makefile", "tools/extra.mk"))
    targets = set(re.findall(r"^([a-z-]+):", makefile, flags=re.MULTILINE))
    shown = "\n".join(block.text for block in all_blocks("sh", "bat", "console"))
    assert (
        {"demo", "test"}
        <= set(re.findall(r"^make ([a-z-]+)", shown, flags=re.MULTILINE))
        <= targets
    )
    commands = {command.__name__.rpartition(".")[2] for command in cli.import_commands()}
    common, *parts = re.split(r"^## palclient ([a-z]+)$", CLI, flags=re.MULTILINE)
    sections = dict(zip(parts[::2], parts[1::2], strict=True))
    assert set(sections) == set(re.findall(r"^\| \[`([a-z]+)`\]", common, re.MULTILINE)) == commands
    sections["redirect"] += REDIRECT
    for command, section in sections.items():
        offered = offered_options(capsys, command)
        assert offered <= set(re.findall(r"--[a-z-]+", common + section)), command
        if command != "license":  # checked in tests/unit/palclient/cli/license/test_docs.py
            assert set(re.findall(r"`(--[a-z-]+)", section)) <= offered, command


def test_the_commands_in_blocks_exist(capsys: pytest.CaptureFixture[str]) -> None:
    """Also where a page only shows a command: its name and its options are real."""
    shown = "\n".join(block.text for block in all_blocks("text", *SHELLS)).replace("\\\n", " ")
    lines = re.findall(r"^(?:\$ )?palclient ((?:license )?[a-z]+)\b(.*)$", shown, re.MULTILINE)
    assert len(lines) > 20
    for command in sorted({command for command, _ in lines}):
        known = offered_options(capsys, *command.split())
        for _, rest in (line for line in lines if line[0] == command):
            options = set(re.findall(r"(?<= )--[a-z-]+", rest.partition(" -- ")[0]))
            assert options <= known, (command, rest)


def offered_options(capsys: pytest.CaptureFixture[str], *command: str) -> set[str]:
    """Return the options in the help of a command."""
    with pytest.raises(SystemExit) as ended:
        cli.main([*command, "--help"])
    assert ended.value.code == 0, command
    return set(re.findall(r"--[a-z-]+", capsys.readouterr().out)) - {"--help"}


# --------------------------------------------------------------------------------------- signatures


METHODS_ON_THE_PAGE = (
    palclient.Client,
    palclient.Lease,
    palclient.AsyncClient,
    palclient.AsyncLease,
)  # with their arguments


def _written(text: str) -> list[tuple[str, Any]]:
    """Return names and defaults of the parameters of a signature on the page."""
    function = ast.parse(f"def _{text.partition(' ->')[0]}: ...").body[0]
    assert isinstance(function, ast.FunctionDef)
    arguments = function.args
    positional = [None] * (len(arguments.args) - len(arguments.defaults)) + list(arguments.defaults)
    pairs = zip(
        [*arguments.args, *arguments.kwonlyargs], [*positional, *arguments.kw_defaults], strict=True
    )
    names = vars(fakeserver) | {"RetryPolicy": palclient.RetryPolicy}

    def value(default: ast.expr) -> Any:
        return eval(ast.unparse(default), dict(names))  # noqa: S307 - the text is our own page

    return [
        (argument.arg, "required" if default is None else value(default))
        for argument, default in pairs
    ]


def _actual(function: Any) -> list[tuple[str, Any]]:
    parameters = [
        parameter
        for parameter in inspect.signature(function).parameters.values()
        if parameter.name != "self"
    ]
    return [
        (
            parameter.name,
            "required" if parameter.default is inspect.Parameter.empty else parameter.default,
        )
        for parameter in parameters
    ]


SIGNATURES = [
    (re.sub(r"\s+", " ", text.removesuffix("\n")), owner)
    for text in re.findall(r"^```text\n(\w+\(.*?)^```$", API + FAKE, re.MULTILINE | re.DOTALL)
    for owner in [palclient if hasattr(palclient, text.partition("(")[0]) else fakeserver]
]


@pytest.mark.parametrize(
    "text, owner", SIGNATURES, ids=[text.partition("(")[0] for text, _ in SIGNATURES]
)
def test_the_documented_signatures_match_the_code(text: str, owner: Any) -> None:
    """api.md and fake-triad.md: checkout, Client, FakeTriad."""
    assert _written(text) == _actual(getattr(owner, text.partition("(")[0]))


@pytest.mark.parametrize("owner", [*METHODS_ON_THE_PAGE, fakeserver.FakeTriad, fakeserver.FakeNode])
def test_each_member_is_documented(owner: type) -> None:
    """api.md: what is public in a class is described, with the arguments that it takes."""
    section = FAKE if owner.__module__.startswith("fakeserver") else API
    for name, member in vars(owner).items():
        if name.startswith("_"):
            continue
        described = re.findall(rf"`{name}(?:\(([^`]*)\))?`|\b{name}=", section)
        assert described, f"{owner.__name__}.{name}"
        if inspect.isfunction(member) and owner in METHODS_ON_THE_PAGE:
            written = [_written(f"{name}({arguments})") for arguments in described]
            if IS_WINDOWS and name == "status" and owner.__module__.startswith("palclient"):
                written = [[("timeout", 2.5)]]  # see platforms.md
            assert _actual(member) in written, f"{owner.__name__}.{name}"


def test_each_public_name_is_documented() -> None:
    """api.md and tools-api.md: what `from palclient import` offers."""
    missing = [
        name
        for name in palclient.__all__
        if not name.startswith("__")
        and not re.search(rf"(`|^ *|^## ){name}\b", API + TOOLS, flags=re.MULTILINE)
    ]
    assert not missing
    assert not [name for name in fakeserver.__all__ if not re.search(rf"`{name}\b", FAKE)]


def test_the_members_of_values_and_events_are_documented() -> None:
    """api.md, Events and Values."""
    for event in get_args(events.Event):
        names = [field.name.removesuffix("_ref") for field in dataclasses.fields(event)]
        fields = ", ".join(names)
        assert f"| `{event.__name__}({fields})` |" in API
    for value in (
        models.Endpoint,
        models.Grant,
        models.TriadStatus,
        models.NodeStatus,
        models.FeatureUsage,
        models.Holder,
        models.Probe,
    ):
        row = re.search(rf"^\| `{value.__name__}` \| (.*) \|$", API, flags=re.MULTILINE)
        assert row, value
        assert {field.name for field in dataclasses.fields(value)} <= set(
            re.findall(r"`(\w+)`", row[1])
        ), value
    for state in models.LeaseState:
        assert f"| `{state.name}` |" in API


def test_the_documented_error_tree_matches_the_code() -> None:
    """api.md, Errors: every class stands under its base."""
    tree = re.search(r"^```text\n(PalError.*?)^```$", API, flags=re.MULTILINE | re.DOTALL)
    assert tree
    path: list[str] = []
    seen = set()
    for line in tree[1].splitlines():
        depth, name = (len(line) - len(line.lstrip())) // 2, line.split()[0].partition("(")[0]
        path[depth:] = [name]
        bases = {base.__name__ for base in getattr(palclient, name).__mro__}
        assert set(path) <= bases
        seen.add(name)
    errors = {
        name
        for name in palclient.__all__
        if isinstance(getattr(palclient, name), type)
        and issubclass(getattr(palclient, name), Exception)
    }
    assert seen == errors

"""Run the scenarios in the ``*.txt`` files of this folder.

Each consists of a command, its input, ``----`` and the expected output.

An empty line separates scenarios; a line that starts with ``#`` before a scenario is a comment.
``<TAB>`` and ``<U+200B>`` stand for invisible characters. Commands:

- ``servername``: the input is one value.
- ``ini [ENCODING]``: the input is an INI file. ENCODING is a Python codec (default ``latin-1``);
  ``bom`` before it adds the codec's BOM.
- ``find``: the input has lines ``variable NAME=VALUE`` and ``file FOLDER/NAME=VALUE``. FOLDER is
  app, user or site.

``PALCLIENT_REWRITE=1`` in the environment rewrites the expected output from the actual output;
review the diff before you commit it.
"""

from __future__ import annotations

import dataclasses
import os
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from palclient.config import find_servername
from palclient.environment import Environment
from palclient.errors import ConfigError, ServerNameError
from palclient.formats.ini import read_ini
from palclient.formats.servername import parse_servername

REWRITE = bool(os.environ.get("PALCLIENT_REWRITE"))
FILES = sorted(Path(__file__).parent.glob("*.txt"))


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Scenario:
    """One scenario of a file: the line of its command, and its parts."""

    line: int
    remarks: str
    command: str
    given: str
    expected: str


def scenarios(path: Path) -> Iterator[Scenario]:
    """Yield the scenarios of a file in order."""
    for match in re.finditer(
        r"(?P<remarks>(?:#.*\n)*)(?P<command>.+)\n(?P<given>(?:.*\n)*?)"
        r"----\n(?P<expected>(?:.+\n)*)",
        path.read_text("utf-8"),
    ):
        line = match.string.count("\n", 0, match.start("command")) + 1
        yield Scenario(
            line=line, **{name: text.removesuffix("\n") for name, text in match.groupdict().items()}
        )


def seen(command: str, given: str, folder: Path) -> str:
    """Return the output that an administrator gets."""
    text = re.sub(
        r"<U\+([0-9A-F]{4,6})>", lambda match: chr(int(match[1], 16)), given.replace("<TAB>", "\t")
    )
    verb, *options = command.split()
    try:
        if verb == "servername":
            return f"{parse_servername(text)}"
        if verb == "ini":
            return _seen_in_ini(text, options)
        return _seen_by_search(text, folder).replace(str(folder), "").replace("\\", "/")
    except ConfigError as error:
        message = str(error).replace(str(folder), "")
        if verb == "find":
            message = message.replace("\\", "/")
        return (
            f"{message}\nsuggestion: {error.suggestion}"
            if isinstance(error, ServerNameError) and error.suggestion
            else message
        )


def _seen_in_ini(text: str, options: list[str]) -> str:
    encoding = options[-1] if options else "latin-1"
    content = (("\ufeff" if options[:1] == ["bom"] else "") + text).encode(encoding)
    document = dataclasses.replace(read_ini(content), path="palclient.ini")
    shown = [f"{document.servername()}  ({document.servername().source})"]
    return "\n".join(
        shown
        + [f"warning, line {w.line}, column {w.column}: {w.message}" for w in document.warnings()]
    )


def _seen_by_search(text: str, folder: Path) -> str:
    environ: dict[str, str] = {}
    for line in text.split("\n"):
        what, _, rest = line.partition(" ")
        name, _, value = rest.partition("=")
        if what == "variable":
            environ[name] = value.replace("FOLDER", str(folder))
        elif what == "file":
            (folder / name).parent.mkdir(exist_ok=True)
            (folder / name).write_text(f"[License]\n{value}\n")
    outside = Environment(
        environ=environ,
        application_directory=lambda: str(folder / "app"),
        config_directories=lambda app: (
            ("config directory of the user", str(folder / "user" / app)),
            ("config directory of the site", str(folder / "site")),
        ),
        registry=lambda: (),
    )
    return "\n".join(
        map(str, find_servername(ini_names=["palclient.ini"], environment=outside).trail)
    )


@pytest.mark.parametrize("path", FILES, ids=lambda path: path.stem)
def test_the_output_matches_the_scenario(path: Path, tmp_path: Path) -> None:
    """N6: each error has the position, the problem, the reason and the correction."""
    before = list(scenarios(path))
    after = []
    for number, scenario in enumerate(before):
        folder = tmp_path / str(number)
        folder.mkdir()
        after.append(
            dataclasses.replace(scenario, expected=seen(scenario.command, scenario.given, folder))
        )
    if REWRITE:
        blocks = [
            "\n".join(filter(None, (s.remarks, s.command, s.given, "----", s.expected)))
            for s in after
        ]
        path.write_text("\n\n".join(blocks) + "\n", "utf-8", newline="\n")
    for scenario, now in zip(before, after, strict=True):
        assert now.expected == scenario.expected, (
            f"{path.name}, line {scenario.line}: {scenario.given!r}"
        )


def test_scenarios_exist() -> None:
    """Guard against a moved folder, for which the test above would pass."""
    assert len(FILES) >= 3
    assert sum(len(list(scenarios(path))) for path in FILES) >= 60

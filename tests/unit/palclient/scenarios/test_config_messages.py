"""Run the scenarios in the ``*.txt`` files of this directory.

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
from palclient.config.environment import Environment
from palclient.errors import ConfigError, ServerNameError
from palclient.formats.ini import read_ini
from palclient.formats.servername import parse_servername

REWRITE = bool(os.environ.get("PALCLIENT_REWRITE"))
SCENARIO_FILES = sorted(Path(__file__).parent.glob("*.txt"))


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Scenario:
    """A command, its input and its expected output, and where they start in the scenario file."""

    line: int
    comments: str
    command: str
    input_text: str
    expected: str


def read_scenarios(path: Path) -> Iterator[Scenario]:
    """Parse blocks of comments, a command, input lines, ``----`` and the expected output."""
    for match in re.finditer(
        r"(?P<comments>(?:#.*\n)*)(?P<command>.+)\n(?P<input_text>(?:.*\n)*?)"
        r"----\n(?P<expected>(?:.+\n)*)",
        path.read_text("utf-8"),
    ):
        line = match.string.count("\n", 0, match.start("command")) + 1
        yield Scenario(
            line=line, **{name: text.removesuffix("\n") for name, text in match.groupdict().items()}
        )


def run_scenario(command: str, input_text: str, directory: Path) -> str:
    """Run a "servername", "ini" or "find" command, and return its output or error message."""
    # Expand the placeholders for invisible characters.
    text = re.sub(
        r"<U\+([0-9A-F]{4,6})>",
        lambda match: chr(int(match[1], 16)),
        input_text.replace("<TAB>", "\t"),
    )
    verb, *options = command.split()
    try:
        if verb == "servername":
            return f"{parse_servername(text)}"
        if verb == "ini":
            return _run_ini_scenario(text, options)
        return _run_find_scenario(text, directory).replace(str(directory), "").replace("\\", "/")
    except ConfigError as error:
        message = str(error).replace(str(directory), "")
        if verb == "find":
            message = message.replace("\\", "/")
        return (
            f"{message}\nsuggestion: {error.suggestion}"
            if isinstance(error, ServerNameError) and error.suggestion
            else message
        )


def _run_ini_scenario(text: str, options: list[str]) -> str:
    """Parse ``text`` as an INI file, and return its SERVERNAME and warnings as text.

    ``options`` is empty, ``[ENCODING]`` or ``["bom", ENCODING]``.
    """
    encoding = options[-1] if options else "latin-1"
    content = (("\ufeff" if options[:1] == ["bom"] else "") + text).encode(encoding)
    document = dataclasses.replace(read_ini(content), path="palclient.ini")
    lines = [f"{document.servername()}  ({document.servername().source})"]
    return "\n".join(
        lines
        + [
            f"warning, line {warning.line}, column {warning.column}: {warning.message}"
            for warning in document.warnings()
        ]
    )


def _run_find_scenario(text: str, directory: Path) -> str:
    """Search for SERVERNAME, and return the list of places searched as text.

    Each line of ``text`` sets up ``variable NAME=VALUE`` or ``file PATH=CONTENT``. In a VALUE,
    "FOLDER" stands for ``directory``. The registry is empty.
    """
    environ: dict[str, str] = {}
    for line in text.split("\n"):
        kind, _, rest = line.partition(" ")
        name, _, value = rest.partition("=")
        if kind == "variable":
            environ[name] = value.replace("FOLDER", str(directory))
        elif kind == "file":
            (directory / name).parent.mkdir(exist_ok=True)
            (directory / name).write_text(f"[License]\n{value}\n")
    environment = Environment(
        environ=environ,
        application_directory=lambda: str(directory / "app"),
        config_directories=lambda app: (
            ("config directory of the user", str(directory / "user" / app)),
            ("config directory of the site", str(directory / "site")),
        ),
        registry=lambda: (),
    )
    return "\n".join(
        map(str, find_servername(ini_names=["palclient.ini"], environment=environment).trail)
    )


@pytest.mark.parametrize("path", SCENARIO_FILES, ids=lambda path: path.stem)
def test_config_parser_output_matches_scenario_file(path: Path, tmp_path: Path) -> None:
    """Compare results and error messages with a golden file, which REWRITE mode updates."""
    recorded = list(read_scenarios(path))
    regenerated = []
    for number, scenario in enumerate(recorded):
        directory = tmp_path / str(number)
        directory.mkdir()
        regenerated.append(
            dataclasses.replace(
                scenario, expected=run_scenario(scenario.command, scenario.input_text, directory)
            )
        )
    if REWRITE:
        blocks = [
            "\n".join(
                filter(
                    None, (entry.comments, entry.command, entry.input_text, "----", entry.expected)
                )
            )
            for entry in regenerated
        ]
        path.write_text("\n\n".join(blocks) + "\n", "utf-8", newline="\n")
    for scenario, actual in zip(recorded, regenerated, strict=True):
        assert actual.expected == scenario.expected, (
            f"{path.name}, line {scenario.line}: {scenario.input_text!r}"
        )


def test_scenario_files_exist() -> None:
    """If the scenario files were moved, the test that runs them would check nothing."""
    assert len(SCENARIO_FILES) >= 3
    assert sum(len(list(read_scenarios(path))) for path in SCENARIO_FILES) >= 60

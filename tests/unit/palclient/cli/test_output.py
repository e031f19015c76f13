"""Tables, colors and progress bars: drawn by rich on a terminal, plain everywhere else."""

from __future__ import annotations

import io
import re
import subprocess
import sys
from contextlib import redirect_stderr, redirect_stdout

import pytest

from palclient.cli import output

ROWS = [("ann\x1b[2J", 2, "since\nMonday"), ("bob", 1, "")]
PLAIN = "ann\\x1b[2J holds 2 since\nMonday\nbob holds 1\n"


class Terminal(io.StringIO):
    """A stream that claims to be a terminal."""

    encoding = "utf-8"

    def isatty(self) -> bool:
        """Claim it."""
        return True


@pytest.fixture
def terminal(monkeypatch: pytest.MonkeyPatch) -> Terminal:
    """A terminal that shows colors."""
    monkeypatch.delenv("NO_COLOR", raising=False)
    monkeypatch.setenv("TERM", "xterm-256color")
    monkeypatch.setenv("COLUMNS", "80")
    return Terminal()


def print_rows(terminal: Terminal) -> None:
    """Print `ROWS`."""
    with redirect_stdout(terminal):
        output.print_table(ROWS, columns=("user", "seats", "note"), line="{} holds {} {}")


def test_a_terminal_with_rich_shows_a_table(terminal: Terminal) -> None:
    """Api, the command line: rich is used where the extra ``cli`` is installed."""
    print_rows(terminal)
    shown = terminal.getvalue()
    plain = re.sub(r"\x1b\[[0-9;]*m", "", shown)
    assert shown != plain  # headings are bold
    assert re.search(r"user +seats +note", plain)
    assert re.search(r"ann\\x1b\[2J +2 +since *\n +Monday", plain)


def test_no_color_leaves_the_table_without_any_escape_sequence(
    terminal: Terminal, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Api, the command line: ``NO_COLOR``."""
    monkeypatch.setenv("NO_COLOR", "1")
    print_rows(terminal)
    assert re.search(r"user +seats +note", terminal.getvalue())
    assert "\x1b" not in terminal.getvalue()


@pytest.mark.parametrize("reason", ["a pipe", "a dumb terminal", "no rich"])
def test_everything_else_gets_plain_lines(
    reason: str, terminal: Terminal, monkeypatch: pytest.MonkeyPatch
) -> None:
    """R9: the one-file tool has no rich; scripts read lines."""
    if reason == "a pipe":
        monkeypatch.setattr(terminal, "isatty", lambda: False)
    elif reason == "a dumb terminal":
        monkeypatch.setenv("TERM", "dumb")
    else:
        monkeypatch.setitem(sys.modules, "rich.console", None)
    print_rows(terminal)
    assert terminal.getvalue() == PLAIN


def test_a_progress_bar_is_removed_at_the_end(terminal: Terminal) -> None:
    """R6: drawn by rich."""
    with redirect_stderr(terminal), output.progress_bar("writing") as on_progress:
        on_progress(3, 7)
        on_progress(7, 7)
    assert "3/7" in terminal.getvalue()
    assert "7/7" in terminal.getvalue()
    assert terminal.getvalue().endswith("\x1b[2K")


def test_a_terminal_without_rich_shows_a_counter(
    terminal: Terminal, monkeypatch: pytest.MonkeyPatch
) -> None:
    """R6, R9."""
    monkeypatch.setitem(sys.modules, "rich.console", None)
    with redirect_stderr(terminal), output.progress_bar("writing") as on_progress:
        on_progress(7, 7)
    first, last = terminal.getvalue().split("\r")[1::2]
    assert first.strip() == "writing 7/7"
    assert last.strip() == ""
    assert len(first) == len(last)


def test_nothing_but_a_terminal_gets_a_progress_bar(capsys: pytest.CaptureFixture[str]) -> None:
    """R6."""
    with output.progress_bar("writing") as on_progress:
        on_progress(7, 7)
    assert capsys.readouterr() == ("", "")


@pytest.mark.parametrize(
    "text, shown",
    [
        ("argument servers=, column 2: no", "--servers, column 2: no"),
        ("argument ini=, file x.ini", "--ini, file x.ini"),
        ("ttl_s=1 is too short for heartbeat_s=2", "--ttl 1 is too short for --heartbeat 2"),
        ("latency_s=1", "latency_s=1"),
    ],
)
def test_arguments_of_the_python_api_are_shown_as_options(
    text: str, shown: str, capsys: pytest.CaptureFixture[str]
) -> None:
    """They never see the Python API."""
    output.print_message(text)
    output.print_json([text])
    said = capsys.readouterr()
    assert said.err == f"{shown}\n"
    assert shown in said.out


@pytest.mark.skipif(sys.platform == "win32", reason="POSIX only: sh")
@pytest.mark.parametrize(
    "path", ["/a/b-1.jsonl", "a b", "o'brien", "a(1)", "a&b", "$HOME", "a\\b", 'a"b', "`id`", "a*"]
)
def test_a_shell_reads_a_printed_path_as_it_is(path: str) -> None:
    """The command that undoes a run is copied to a shell."""
    command = f"printf %s {output.quote_argument(path)}"
    assert subprocess.check_output(["sh", "-c", command], text=True) == path

"""Tables, colors and progress bars: drawn by rich on a terminal, plain everywhere else."""

from __future__ import annotations

import io
import re
import subprocess
import sys
from contextlib import redirect_stderr, redirect_stdout

import pytest

from palclient.cli import output
from palclient.messages.commands import quote_argument

ROWS = [("ann\x1b[2J", 2, "since\nMonday"), ("bob", 1, "")]
PLAIN_TABLE = "ann\\x1b[2J holds 2 since\nMonday\nbob holds 1\n"


class FakeTerminal(io.StringIO):
    """An in-memory stream that reports itself as a terminal."""

    encoding = "utf-8"

    def isatty(self) -> bool:
        """Return True, so that the output is formatted for a terminal."""
        return True


@pytest.fixture
def terminal(monkeypatch: pytest.MonkeyPatch) -> FakeTerminal:
    """Return a fake 80-column terminal, with colors enabled."""
    monkeypatch.delenv("NO_COLOR", raising=False)
    monkeypatch.setenv("TERM", "xterm-256color")
    monkeypatch.setenv("COLUMNS", "80")
    return FakeTerminal()


def print_sample_table(terminal: FakeTerminal) -> None:
    """Print a table whose cells include an escape sequence and a newline."""
    with redirect_stdout(terminal):
        output.print_table(ROWS, columns=("user", "seats", "note"), line="{} holds {} {}")


def test_terminal_gets_styled_table_with_escaped_cells(terminal: FakeTerminal) -> None:
    print_sample_table(terminal)
    styled = terminal.getvalue()
    plain = re.sub(r"\x1b\[[0-9;]*m", "", styled)
    assert styled != plain  # headings are bold
    assert re.search(r"user +seats +note", plain)
    # The first row has an escape sequence in its user name, and a note of two lines.
    assert re.search(r"ann\\x1b\[2J +2 +since *\n +Monday", plain)


def test_no_color_table_has_no_escape_sequences(
    terminal: FakeTerminal, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("NO_COLOR", "1")
    print_sample_table(terminal)
    assert re.search(r"user +seats +note", terminal.getvalue())
    assert "\x1b" not in terminal.getvalue()


@pytest.mark.parametrize("scenario", ["a pipe", "a dumb terminal", "no rich"])
def test_table_is_plain_without_capable_terminal_or_rich(
    scenario: str, terminal: FakeTerminal, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Scripts parse the lines, and the single-file tool does not include rich."""
    if scenario == "a pipe":
        monkeypatch.setattr(terminal, "isatty", lambda: False)
    elif scenario == "a dumb terminal":
        monkeypatch.setenv("TERM", "dumb")
    else:
        monkeypatch.setitem(sys.modules, "rich.console", None)
    print_sample_table(terminal)
    assert terminal.getvalue() == PLAIN_TABLE


def test_progress_bar_is_erased_when_finished(terminal: FakeTerminal) -> None:
    with redirect_stderr(terminal), output.progress_bar("writing") as on_progress:
        on_progress(3, 7)
        on_progress(7, 7)
    assert "3/7" in terminal.getvalue()
    assert "7/7" in terminal.getvalue()
    # The ANSI sequence that erases the line.
    assert terminal.getvalue().endswith("\x1b[2K")


def test_progress_falls_back_to_counter_without_rich(
    terminal: FakeTerminal, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(sys.modules, "rich.console", None)
    with redirect_stderr(terminal), output.progress_bar("writing") as on_progress:
        on_progress(7, 7)
    counter, eraser = terminal.getvalue().split("\r")[1::2]
    assert counter.strip() == "writing 7/7"
    # At the end, the counter is overwritten with spaces.
    assert eraser.strip() == ""
    assert len(counter) == len(eraser)


def test_progress_bar_prints_nothing_without_terminal(capsys: pytest.CaptureFixture[str]) -> None:
    with output.progress_bar("writing") as on_progress:
        on_progress(7, 7)
    assert capsys.readouterr() == ("", "")


@pytest.mark.parametrize(
    "text, expected",
    [
        ("argument servers=, column 2: no", "--servers, column 2: no"),
        ("argument ini=, file x.ini", "--ini, file x.ini"),
        ("ttl_s=1 is too short for heartbeat_s=2", "--ttl 1 is too short for --heartbeat 2"),
        ("latency_s=1", "latency_s=1"),
    ],
)
def test_messages_show_api_argument_names_as_cli_options(
    text: str, expected: str, capsys: pytest.CaptureFixture[str]
) -> None:
    output.print_message(text)
    output.print_json([text])
    captured = capsys.readouterr()
    assert captured.err == f"{expected}\n"
    assert expected in captured.out


@pytest.mark.skipif(sys.platform == "win32", reason="POSIX only: sh")
@pytest.mark.parametrize(
    "path", ["/a/b-1.jsonl", "a b", "o'brien", "a(1)", "a&b", "$HOME", "a\\b", 'a"b', "`id`", "a*"]
)
def test_quoted_argument_round_trips_through_shell(path: str) -> None:
    """Users paste the printed undo command into a shell."""
    command = f"printf %s {quote_argument(path)}"
    assert subprocess.check_output(["sh", "-c", command], text=True) == path


@pytest.mark.skipif(sys.platform == "win32", reason="POSIX only: bash")
def test_quoted_argument_escapes_history_expansion() -> None:
    script = f"set -o history -H\nprintf %s {quote_argument('a b!c')}\n"
    assert subprocess.check_output(["bash"], input=script, text=True) == "a b!c"

"""The progress line of slow commands."""

import io
import sys
import time

import pytest

from palserver import cli
from palserver.cli import progress
from tests.support.processes.children import wait_until


class _Terminal(io.StringIO):
    def isatty(self):
        return True


@pytest.mark.parametrize(
    "command", ["reread", "report", "events", "check", "remove F ann", "password --remove"]
)
def test_slow_command_shows_progress_and_erases_it(monkeypatch, tmp_path, command):
    terminal = _Terminal()
    arguments = command.split()

    def wait_for_progress(*_, **__):
        wait_until(terminal.getvalue, "progress is shown")
        raise KeyboardInterrupt

    monkeypatch.setattr(sys, "stderr", terminal)
    monkeypatch.setattr(progress, "DELAY_S", 0)
    monkeypatch.setattr(cli.import_commands()[arguments[0]], "send_command", wait_for_progress)
    cli.main([*arguments, "--state-dir", str(tmp_path)])
    *_, line, blanks, message = terminal.getvalue().split("\r")
    assert line.endswith(" s")
    assert blanks == " " * len(line)
    assert message == "Interrupted.\n"


@pytest.mark.parametrize("stream_type, delay_s", [(io.StringIO, 0), (_Terminal, 3600)])
def test_redirected_or_fast_command_shows_nothing(monkeypatch, stream_type, delay_s):
    stream = stream_type()
    monkeypatch.setattr(sys, "stderr", stream)
    monkeypatch.setattr(progress, "DELAY_S", delay_s)
    with progress.show_progress("Working"):
        time.sleep(0.05)
    assert stream.getvalue() == ""


def test_command_runs_without_standard_error(monkeypatch, capsys):
    monkeypatch.setattr(sys, "stderr", None)
    with progress.show_progress("Working"):
        assert capsys.readouterr().out == ""

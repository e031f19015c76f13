"""``palclient redirect``: exit codes, output, path lists, ``--verify`` and the zipapp."""

from __future__ import annotations

import csv
import errno
import json
import os
import re
import subprocess
import sys
import zipfile
from dataclasses import dataclass
from pathlib import Path

import pytest

from fakeserver import FakeTriad
from palclient import cli
from palclient.cli.redirect import main as redirect
from palclient.cli.redirect.path_lists import read_path_list
from palclient.errors import ConfigError
from tests.support.ports import unreachable_servername
from tests.support.processes.children import (
    FAST_HEARTBEAT_S,
    SLOW_HEARTBEAT_S,
    WAIT_TIMEOUT_S,
    clean_environment,
)
from tests.support.processes.servers import ServerProcess
from tests.support.stubs import faulty_servers

ROOT = Path(__file__).resolve().parents[3]
OLD_TRIAD = "27000@old1,27000@old2,27000@old3"
NEW_TRIAD = "27000@new1,27000@new2,27000@new3"
OLD_INI = f"[License]\nSERVERNAME={OLD_TRIAD}\n"
posix_only = pytest.mark.skipif(os.name != "posix", reason="POSIX only: make and terminals")


@dataclass(frozen=True, slots=True, kw_only=True)
class CommandResult:
    """The exit code and output of a command."""

    code: int
    out: str
    err: str


class RedirectCommandRunner:
    """Runs ``palclient redirect`` in this process, and writes INI files for it."""

    def __init__(self, directory: Path, capsys: pytest.CaptureFixture[str]) -> None:
        self.directory = directory
        self._capsys = capsys

    def __call__(self, *arguments: str) -> CommandResult:
        """Run ``palclient redirect``, and return its exit code and output."""
        try:
            exit_code = redirect(list(arguments))
        except SystemExit as system_exit:  # argparse
            exit_code = int(str(system_exit.code))
        captured = self._capsys.readouterr()
        return CommandResult(code=exit_code, out=captured.out, err=captured.err)

    def write_ini(self, name: str = "x.ini", text: str = OLD_INI) -> Path:
        """Write an INI file in the working directory. By default, it lists the old servers."""
        path = self.directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text, encoding="utf-8", newline="")
        return path


@pytest.fixture
def redirect_cli(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> RedirectCommandRunner:
    """Return a runner for ``palclient redirect``, with temporary working and state directories."""
    monkeypatch.chdir(tmp_path)
    for name in ("XDG_STATE_HOME", "LOCALAPPDATA", "HOME"):
        monkeypatch.setenv(name, str(tmp_path / "state"))
    return RedirectCommandRunner(tmp_path, capsys)


# --------------------------------------------------------------------------------------- exit codes


def test_run_prints_summary_and_working_undo_command(redirect_cli: RedirectCommandRunner) -> None:
    path = redirect_cli.write_ini()
    result = redirect_cli("--to", NEW_TRIAD, ".")
    assert result.code == 0
    assert path.read_text() == OLD_INI.replace(OLD_TRIAD, NEW_TRIAD)
    assert result.out.startswith(
        f"replaced: '{OLD_TRIAD}' (1 file, .{os.sep}x.ini)\n"
        "1 file: 1 changed, 0 already right, 0 skipped, 0 failed.\nTo undo: palclient redirect"
        " --undo "
    )
    journal = result.out.partition("--undo ")[2].strip("'\"\n")
    assert result.err == f"Journal: {journal}\n"
    assert journal.startswith(str(redirect_cli.directory / "state"))

    # A second run has nothing to change.
    assert (
        redirect_cli("--to", NEW_TRIAD, ".").out
        == "1 file: 0 changed, 1 already right, 0 skipped, 0 failed.\n"
    )

    undo_result = redirect_cli("--undo", journal)
    assert undo_result.code == 0
    assert undo_result.out == "1 file: 1 restored, 0 already restored, 0 skipped, 0 failed.\n"
    assert path.read_text() == OLD_INI


def test_failed_file_exits_with_1_and_other_files_are_changed(
    redirect_cli: RedirectCommandRunner,
) -> None:
    redirect_cli.write_ini()
    result = redirect_cli("--to", NEW_TRIAD, "x.ini", "missing.ini")
    assert result.code == 1
    assert "1 changed" in result.out
    assert "failed: missing.ini: there is no such file" in result.err


@pytest.mark.parametrize(
    "arguments",
    [
        [],
        ["x.ini"],
        ["--to", "27000@a;27000@b", "x.ini"],
        ["--to", NEW_TRIAD, "--add", "A", "--from", OLD_TRIAD, "x.ini"],
        ["--to", NEW_TRIAD, "--add", "a]b", "x.ini"],
        ["--to", NEW_TRIAD, "--verify=some", "x.ini"],
        ["--to", NEW_TRIAD, "--only-failed", "x.ini"],
        ["--to", NEW_TRIAD, "--make-ini", "x.ini"],
        ["--to", NEW_TRIAD, "--make-ini", "new.ini", "x.ini"],
        ["--port", "1", "--make-ini", "new.ini"],
        ["--journals", "x.ini"],
        ["--to", NEW_TRIAD],
        ["--to", NEW_TRIAD, "--port", "1", "x.ini"],
        ["--port", "65536", "x.ini"],
        ["--port", "many", "x.ini"],
        ["--to", NEW_TRIAD, "--jobs", "0", "x.ini"],
        ["--to", NEW_TRIAD, "--path-timeout", "0", "x.ini"],
        ["--to", NEW_TRIAD, "--list", "missing.txt"],
        ["--to", NEW_TRIAD, "--report", "no/report.csv", "x.ini"],
        ["--to", NEW_TRIAD, "--report", "x.ini", "."],
        ["--to", NEW_TRIAD, "--jobs", "²", "x.ini"],
        ["--to", NEW_TRIAD, "--path-timeout", "soon", "x.ini"],
        ["--to", NEW_TRIAD, "--journal", "x.ini/journal", "x.ini"],
        ["--to", NEW_TRIAD, "--report", "", "x.ini"],
        ["--undo", ""],
        ["--undo", "missing.jsonl"],
        ["--undo", "x.ini"],
        ["--undo", "x.ini", "x.ini"],
        ["--undo", "x.ini", "--verify"],
    ],
)
def test_usage_error_exits_with_2_and_changes_nothing(
    redirect_cli: RedirectCommandRunner, arguments: list[str]
) -> None:
    path = redirect_cli.write_ini()
    result = redirect_cli(*arguments)
    assert result.code == 2  # ExitCode.USAGE
    assert result.out == ""
    assert path.read_text() == OLD_INI
    assert result.err
    # argparse's default message, "invalid <function> value", would expose a function name.
    assert "invalid" not in result.err


def test_invalid_servername_error_points_at_column(redirect_cli: RedirectCommandRunner) -> None:
    result = redirect_cli("--to", "27000@a;27000@b;27000@c", "x.ini")
    assert result.err.splitlines()[:3] == [
        "--to, column 8: servers are separated by semicolons.",
        "    27000@a;27000@b;27000@c",
        "           ^",
    ]


def test_check_exits_with_3_if_files_need_changing(redirect_cli: RedirectCommandRunner) -> None:
    path = redirect_cli.write_ini()
    result = redirect_cli("--to", NEW_TRIAD, "--check", ".")
    assert result.code == 3  # ExitCode.NEEDS_CHANGE
    assert path.read_text() == OLD_INI
    assert (
        result.out == f"needs a change: .{os.sep}x.ini\n"
        f"would replace: '{OLD_TRIAD}' (1 file, .{os.sep}x.ini)\n"
        "1 file: 1 would change, 0 already right, 0 skipped, 0 failed.\n"
    )

    # With nothing to change, the exit code is 0, or 1 if a file is missing.
    assert redirect_cli("--to", OLD_TRIAD, "--check", ".").code == 0
    assert redirect_cli("--to", OLD_TRIAD, "--check", ".", "missing.ini").code == 1
    # A file that failed does not hide one that needs changing.
    assert redirect_cli("--to", NEW_TRIAD, "--check", ".", "missing.ini").code == 3
    # No journal was written.
    assert not (redirect_cli.directory / "state").exists()


def test_run_exits_with_4_if_no_file_has_servername(redirect_cli: RedirectCommandRunner) -> None:
    assert redirect_cli("--to", NEW_TRIAD, ".").code == 4  # ExitCode.NOTHING_FOUND

    redirect_cli.write_ini(text="[A]\nb=1\n")
    result = redirect_cli("--to", NEW_TRIAD, "x.ini")
    assert result.code == 4  # ExitCode.NOTHING_FOUND
    assert result.err == "skipped: x.ini: no section has a SERVERNAME.\n"

    # A SERVERNAME that does not match --from still counts as found.
    path = redirect_cli.write_ini("y.ini", "[A]\nSERVERNAME=27000@z\n")
    assert redirect_cli("--to", NEW_TRIAD, "--from", OLD_TRIAD, str(path)).code == 9


def test_undo_exits_with_1_if_file_was_edited_since(redirect_cli: RedirectCommandRunner) -> None:
    path = redirect_cli.write_ini()
    redirect_cli("--to", NEW_TRIAD, "--journal", "j", ".")
    path.write_text("[mine]\n")
    result = redirect_cli("--undo", "j")
    assert result.code == 1
    assert path.read_text() == "[mine]\n"
    assert "somebody else has changed the file" in result.err
    assert f"its SERVERNAME was {OLD_TRIAD}" in result.err


def test_undo_of_edited_file_says_if_it_had_no_servername(
    redirect_cli: RedirectCommandRunner,
) -> None:
    path = redirect_cli.write_ini(text="[A]\nb=1\n")
    redirect_cli("--to", NEW_TRIAD, "--add", "A", "--journal", "j", str(path))
    path.write_text(path.read_text() + "c=2\n")
    assert "its SERVERNAME was not set" in redirect_cli("--undo", "j").err


# ------------------------------------------------------------------------------------ what is shown


def test_dry_run_prints_diff_and_writes_nothing(redirect_cli: RedirectCommandRunner) -> None:
    """Only the diff goes to stdout, so that it can be piped."""
    path = redirect_cli.write_ini()
    result = redirect_cli("--to", NEW_TRIAD, "--dry-run", "x.ini")
    assert result.code == 0
    assert path.read_text() == OLD_INI
    assert (
        result.out == "--- x.ini\n+++ x.ini\n@@ -1,2 +1,2 @@\n"
        f" [License]\n-SERVERNAME={OLD_TRIAD}\n+SERVERNAME={NEW_TRIAD}\n"
    )
    assert result.err == (
        f"would replace: '{OLD_TRIAD}' (1 file, x.ini)\n"
        "1 file: 1 would change, 0 already right, 0 skipped, 0 failed.\n"
    )


def test_json_output_has_counts_and_details_of_every_file(
    redirect_cli: RedirectCommandRunner,
) -> None:
    redirect_cli.write_ini("a.ini", "[A]\nSERVERNAME=27000@a ; remark\n")
    redirect_cli.write_ini("b.ini", "")

    result = redirect_cli("--to", NEW_TRIAD, "--json", ".")
    document = json.loads(result.out)
    assert document["changed"] == 1
    assert document["right"] == 0
    assert document["skipped"] == 1
    assert document["failed"] == 0
    assert Path(document["journal"]).is_file()

    changed_file, skipped_file = document["files"]
    assert changed_file["status"] == "changed"
    assert changed_file["line"] == 2
    assert changed_file["old"] == "27000@a ; remark"
    assert changed_file["new"] == NEW_TRIAD
    assert len(changed_file["warnings"]) == 1
    assert skipped_file["status"] == "skipped"
    assert skipped_file["why"] == "no-servername"
    assert skipped_file["reason"] == "the file is empty"

    # A dry run also includes the diff.
    dry_run = redirect_cli("--to", "27000@a", "--json", "--dry-run", ".")
    assert "+SERVERNAME=27000@a" in json.loads(dry_run.out)["diff"]


@posix_only
def test_undo_hint_is_omitted_if_no_file_was_written(
    redirect_cli: RedirectCommandRunner, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = redirect_cli.write_ini()
    flushed: list[int] = []

    def fsync_with_full_disk(descriptor: int) -> None:
        flushed.append(descriptor)
        if len(flushed) > 1:  # the first call is for the journal
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr(os, "fsync", fsync_with_full_disk)
    result = redirect_cli("--to", NEW_TRIAD, path.name)
    assert result.code == 1
    assert path.read_text() == OLD_INI
    assert "To undo" not in result.out


@posix_only
def test_csv_report_handles_commas_and_non_utf8_file_names(
    redirect_cli: RedirectCommandRunner,
) -> None:
    redirect_cli.write_ini()
    redirect_cli.write_ini("with,comma.ini")
    non_utf8_path = os.fsencode(redirect_cli.directory) + b"/\xff.ini"
    try:
        Path(os.fsdecode(non_utf8_path)).write_text(OLD_INI)
    except OSError as error:
        assert error.errno == errno.EILSEQ  # noqa: PT017  # the file system allows only UTF-8

    result = redirect_cli("--to", NEW_TRIAD, "--report", "report.csv", ".")
    assert result.code == 0
    with (redirect_cli.directory / "report.csv").open(encoding="utf-8-sig", newline="") as file:
        rows = list(csv.DictReader(file))
    assert {row["status"] for row in rows} == {"changed"}
    assert {row["machine"] for row in rows} == {str(redirect_cli.directory)}
    assert "with,comma.ini" in " ".join(row["path"] for row in rows)

    # A second run replaces the report with a header and one row.
    assert redirect_cli("--to", NEW_TRIAD, "--report", "report.csv", "with,comma.ini").code == 0
    assert len((redirect_cli.directory / "report.csv").read_bytes().splitlines()) == 2


def test_only_first_20_failures_are_printed(redirect_cli: RedirectCommandRunner) -> None:
    # None of these files exists.
    result = redirect_cli("--to", NEW_TRIAD, *(f"{number}.ini" for number in range(100)))
    assert len(result.err.splitlines()) == 21
    assert "failed: 80 more: " in result.err


def test_only_first_20_warnings_are_printed_but_report_has_all(
    redirect_cli: RedirectCommandRunner,
) -> None:
    # Each file causes one warning, for its second SERVERNAME line.
    for number in range(30):
        redirect_cli.write_ini(f"{number:02}.ini", "[A]\nSERVERNAME=@a\nSERVERNAME=b\n")
    result = redirect_cli("--to", NEW_TRIAD, "--check", ".", "--report", "r.csv")
    assert [line.partition(":")[0] for line in result.err.splitlines()] == ["warning"] * 21
    assert result.err.endswith(
        "warning: 10 more: use --report FILE.csv or --json for the full list\n"
    )
    assert (redirect_cli.directory / "r.csv").read_text(encoding="utf-8").count("is ignored") == 30


def open_pty() -> tuple[int, int]:
    """Open a pseudoterminal, and return the (controller, terminal) descriptors. POSIX only."""
    if sys.platform != "win32":
        return os.openpty()
    raise NotImplementedError


@posix_only
def test_progress_bar_is_shown_if_stderr_is_terminal(redirect_cli: RedirectCommandRunner) -> None:
    redirect_cli.write_ini()
    controller_fd, terminal_fd = open_pty()
    program = "import sys; from palclient.cli.redirect import main; sys.exit(main())"
    command = [sys.executable, "-c", program, "--to", NEW_TRIAD, "--journal", "j", "."]
    environment = os.environ | {"PYTHONPATH": str(ROOT), "TERM": "xterm"}
    subprocess.run(
        command, stderr=terminal_fd, stdout=subprocess.PIPE, env=environment, check=True, timeout=30
    )
    os.set_blocking(controller_fd, False)
    output = os.read(controller_fd, 1 << 16).decode()
    os.close(terminal_fd)  # Only now, because macOS discards unread output.
    os.close(controller_fd)
    assert "writing" in output
    assert "1/1" in output


@pytest.mark.parametrize(
    "arguments, status",
    [
        (["--to", NEW_TRIAD, "--check"], "would change"),
        (["--to", NEW_TRIAD, "--dry-run"], "would change"),
        (["--to", NEW_TRIAD, "--journal", "j"], "changed"),
        (["--undo", "j", "--check"], "would be restored"),
        (["--undo", "j"], "restored"),
    ],
)
def test_json_and_csv_use_status_label_of_run_mode(
    redirect_cli: RedirectCommandRunner, arguments: list[str], status: str
) -> None:
    """For example, a dry run reports "would change", and counts no file as changed."""
    redirect_cli.write_ini()
    if "--undo" in arguments:
        redirect_cli("--to", NEW_TRIAD, "--journal", "j", "x.ini")
    files = [] if "--undo" in arguments else ["x.ini"]

    result = redirect_cli(*arguments, "--report", "r.csv", "--json", *files)

    document = json.loads(result.out)
    assert document[status.replace(" ", "_")] == 1
    assert document["changed"] == (1 if status == "changed" else 0)
    assert document["files"][0]["status"] == status
    assert f",{status},," in (redirect_cli.directory / "r.csv").read_text("utf-8")


@pytest.mark.parametrize(
    "arguments, exit_code",
    [
        (["--to", "27000@a;27000@b", "x.ini"], 2),
        (["--to", NEW_TRIAD], 2),
        (["x.ini"], 2),
        (["--to", NEW_TRIAD, "--jobs", "0", "x.ini"], 2),
        (["--undo", "missing"], 2),
        (["--to", "1@127.0.0.1", "--verify", "x.ini"], 5),
    ],
)
def test_json_error_document_is_printed_on_failure(
    redirect_cli: RedirectCommandRunner, arguments: list[str], exit_code: int
) -> None:
    redirect_cli.write_ini()
    result = redirect_cli(*arguments, "--json")
    document = json.loads(result.out)
    assert result.code == exit_code
    assert document["exit_code"] == exit_code
    assert bool(document["error"]) is True
    assert result.err


def test_from_and_from_host_filters_are_combined(redirect_cli: RedirectCommandRunner) -> None:
    for name, servername in {
        "a": "27000@old1;27000@old2",
        "b": "@old1, 27000@OLD2",
        "c": "old9:27000",
        "d": NEW_TRIAD,
        "e": "27000@other",
    }.items():
        redirect_cli.write_ini(f"{name}.ini", f"[A]\nSERVERNAME={servername}\n")
    from_options = ["--from", "27000@old1; 27000@old2", "--from", "old1,27000@old2"]

    result = redirect_cli(
        "--to", NEW_TRIAD, *from_options, "--from-host", "OLD9", "--check", "--json", "."
    )

    document = json.loads(result.out)
    assert document["would_change"] == 3  # a, b and c
    assert document["right"] == 1  # d
    assert document["skipped"] == 1  # e


def test_check_with_from_passes_after_port_change(redirect_cli: RedirectCommandRunner) -> None:
    """A file whose port is already changed must pass --check, although --from has the old port."""
    result = redirect_cli(
        "--port", "5", "--from", OLD_TRIAD, "--check", redirect_cli.write_ini("f.ini").name
    )
    assert result.code == 3  # ExitCode.NEEDS_CHANGE
    redirect_cli("--port", "5", "--from", OLD_TRIAD, "f.ini")
    assert redirect_cli("--port", "5", "--from", OLD_TRIAD, "--check", "f.ini").code == 0


def test_check_exits_with_9_if_no_file_matches_filter(redirect_cli: RedirectCommandRunner) -> None:
    """A typo in --from must not look like a finished migration."""
    redirect_cli.write_ini()
    result = redirect_cli("--to", NEW_TRIAD, "--from", "27000@typo", "--check", ".")
    assert result.code == 9  # ExitCode.NOTHING_MATCHED
    assert "No file matches --from or --from-host" in result.err

    # With a filter that matches, --check reports a pending change (3).
    assert redirect_cli("--to", NEW_TRIAD, "--from-host", "old*", "--check", ".").code == 3


def test_counts_are_grouped_by_machine(redirect_cli: RedirectCommandRunner) -> None:
    """The machine is the first directory in which the paths differ."""
    for name in ("pc1/app/a.ini", "pc1/b/b.ini", "pc2/app/a.ini"):
        redirect_cli.write_ini(name)
    result = redirect_cli("--to", NEW_TRIAD, "--by-machine", ".", "pc3/app/missing.ini")
    assert result.out.startswith(
        "pc1: 2 changed, 0 already right, 0 skipped, 0 failed\n"
        "pc2: 1 changed, 0 already right, 0 skipped, 0 failed\n"
        "pc3: 0 changed, 0 already right, 0 skipped, 1 failed\n"
    )

    document = json.loads(redirect_cli("--to", NEW_TRIAD, "--json", "--check", ".").out)
    counts = {"changed": 0, "would_change": 0, "right": 2, "skipped": 0, "failed": 0}
    assert document["machines"]["pc1"] == counts


def test_make_ini_creates_crlf_file_and_never_overwrites(
    redirect_cli: RedirectCommandRunner,
) -> None:
    result = redirect_cli("--to", NEW_TRIAD.replace(",", " , "), "--make-ini", "client.ini")
    path = redirect_cli.directory / "client.ini"
    assert result.code == 0
    assert path.read_bytes() == f"[License]\r\nSERVERNAME={NEW_TRIAD}\r\n".encode()

    assert redirect_cli("--to", "27000@x", "--make-ini", "client.ini").code == 2  # ExitCode.USAGE
    assert NEW_TRIAD in path.read_text()


# -------------------------------------------------------------------------------------------- lists


@pytest.mark.parametrize(
    "content",
    [
        b"a.ini\nb c.ini\n",
        b'a.ini\r\n\r\n "b c.ini" \r\n',
        b"\xef\xbb\xbfa.ini\nb c.ini",
        "\ufeffa.ini\r\nb c.ini\r\n".encode("utf-16-le"),
        "\ufeffa.ini\r\nb c.ini\r\n".encode("utf-16-be"),
        b"a.ini\0b c.ini\0",
        b"# clients\na.ini\n ; off: c.ini\nb c.ini\n",
        b'path,status,why\r\na.ini,changed,\r\n"b c.ini",failed,system\r\n',
        b'\xef\xbb\xbfpath;status;why;x\r\na.ini;changed;;\r\nb c.ini;failed;system;"1\r\n2"\r\n',
        (
            b'{"files": [{"path": "a.ini", "status": "changed", "why": ""},'
            b' {"path": "b c.ini", "status": "failed", "why": "system"}]}'
        ),
    ],
)
def test_list_option_accepts_common_file_formats(
    redirect_cli: RedirectCommandRunner, content: bytes
) -> None:
    """The inputs imitate editors, cmd, PowerShell, ``find -print0`` and earlier reports."""
    (redirect_cli.directory / "list.txt").write_bytes(content)
    assert list(read_path_list("list.txt")) == ["a.ini", "b c.ini"]
    redirect_cli.write_ini("a.ini")
    redirect_cli.write_ini("b c.ini")
    assert "2 changed" in redirect_cli("--to", NEW_TRIAD, "--list", "list.txt").out


def test_only_failed_retries_failures_and_can_overwrite_its_report(
    redirect_cli: RedirectCommandRunner,
) -> None:
    redirect_cli.write_ini()
    # The first run fails for late.ini, which does not exist yet.
    assert redirect_cli("--to", NEW_TRIAD, "--report", "r.csv", "x.ini", "late.ini").code == 1

    previously_missing = redirect_cli.write_ini("late.ini")
    result = redirect_cli("--to", NEW_TRIAD, "--only-failed", "r.csv", "--report", "r.csv")
    assert result.code == 0
    assert (
        result.out.splitlines()[1].partition(".")[0]
        == "1 file: 1 changed, 0 already right, 0 skipped, 0 failed"
    )
    assert previously_missing.read_text() == OLD_INI.replace(OLD_TRIAD, NEW_TRIAD)
    # The new report lists no failures, which is not an error.
    assert redirect_cli("--to", NEW_TRIAD, "--only-failed", "r.csv").code == 0


def test_aborted_run_keeps_previous_report(redirect_cli: RedirectCommandRunner) -> None:
    """The report may be the only list of the files that failed."""
    # Create a report that lists one failure, a missing file.
    redirect_cli("--to", NEW_TRIAD, "--report", "r.csv", "late.ini")
    before = (redirect_cli.directory / "r.csv").read_bytes()

    with unreachable_servername() as servers:
        arguments = ["--only-failed", "r.csv", "--report", "r.csv", "--verify"]
        assert redirect_cli("--to", servers, *arguments).code == 5  # ExitCode.UNREACHABLE
    assert (redirect_cli.directory / "r.csv").read_bytes() == before

    # A completed run replaces the report with a header and one row.
    assert (
        redirect_cli("--to", NEW_TRIAD, "--report", "r.csv", redirect_cli.write_ini().name).code
        == 0
    )
    assert len((redirect_cli.directory / "r.csv").read_bytes().splitlines()) == 2


@pytest.mark.parametrize(
    "name",
    ["=1+1.ini", "-x.ini", "+x.ini", "@x.ini", "'=x.ini", "'x.ini", " =x.ini", "a;=x;' -y;'.ini"],
)
def test_csv_report_escapes_spreadsheet_formulas(
    redirect_cli: RedirectCommandRunner, name: str
) -> None:
    redirect_cli.write_ini(name, "[A]\nSERVERNAME==HYPERLINK(1)\n")
    redirect_cli("--to", "@new", "--report", "r.csv", "--", name)
    with (redirect_cli.directory / "r.csv").open(encoding="utf-8-sig", newline="") as file:
        cells = [cell for row in csv.reader(file) for cell in row]
    assert {"'=HYPERLINK(1)", "'@new"} <= set(cells)
    # In many locales, spreadsheets also split cells at semicolons.
    parts = [part.lstrip() for cell in cells for part in cell.split(";")]
    assert not [part for part in parts if part[:1] in set("=+-@")]
    # Reading the report as a path list removes the escaping.
    assert list(read_path_list("r.csv")) == [name]


def test_nul_separated_paths_are_read_verbatim(redirect_cli: RedirectCommandRunner) -> None:
    """``find -print0`` writes such lists."""
    (redirect_cli.directory / "list.txt").write_bytes(b' "a".ini \0new\nline.ini\0')
    assert list(read_path_list("list.txt")) == [' "a".ini ', "new\nline.ini"]


@pytest.mark.parametrize(
    "arguments, option",
    [
        (["redirect", "--to", NEW_TRIAD, "--from-host", ",", "x.ini"], "--from-host"),
        (["borrow", "F", "--for", "9999w", "--servers", "1@a"], "--for"),
        (["borrow", "F", "--for", "1d", "--count", "0", "--servers", "1@a"], "--count"),
        (["exec", "F", "--ttl", "999999", "--servers", "1@a", "--", "x"], "--ttl"),
    ],
)
def test_error_names_cli_option_instead_of_api_argument(
    capsys: pytest.CaptureFixture[str], arguments: list[str], option: str
) -> None:
    assert cli.main(arguments) == 2  # ExitCode.USAGE
    assert capsys.readouterr().err.startswith(f"{option} must be ")


INTERRUPT_AT_IMPORT_SCRIPT = """
import sys
from palclient.__main__ import main

imports_left = int(sys.argv.pop(1))
is_tool = sys.argv.pop(1) == "tool"

def interrupt(event, _):
    global imports_left
    imports_left -= event == "import"
    if imports_left == 0:
        imports_left = -1
        raise KeyboardInterrupt

sys.addaudithook(interrupt)
sys.exit(main(is_redirect_tool=is_tool))
"""


@pytest.mark.parametrize("import_number", [1, 3, 10, 30, 60, 90, 120])
@pytest.mark.parametrize("entry_point", [["tool"], ["palclient", "redirect"]])
def test_ctrl_c_during_imports_still_prints_one_json_document(
    redirect_cli: RedirectCommandRunner, entry_point: list[str], import_number: int
) -> None:
    """A short run spends most of its time on imports, so Ctrl-C is likely to arrive there."""
    redirect_cli.write_ini()
    result = subprocess.run(
        [
            sys.executable,
            "-c",
            INTERRUPT_AT_IMPORT_SCRIPT,
            str(import_number),
            *entry_point,
            "--to",
            NEW_TRIAD,
            "--json",
            ".",
        ],
        cwd=redirect_cli.directory,
        env=clean_environment(),
        capture_output=True,
        text=True,
        check=False,
        timeout=60,
    )

    document = json.loads(result.stdout)
    assert "Traceback" not in result.stderr
    if result.returncode == 130:  # ExitCode.INTERRUPTED
        assert document.get("exit_code", 130) == 130
        assert result.stderr.endswith("Interrupted.\n")
    else:
        # The run finished before it reached that import.
        assert result.returncode == 0
        assert document["changed"] == 1


@pytest.mark.skipif(not Path("/dev/full").exists(), reason="Linux only: /dev/full")
def test_summary_is_printed_even_if_report_cannot_be_written(
    redirect_cli: RedirectCommandRunner,
) -> None:
    """The files have been changed, so the user still needs the undo command."""
    path = redirect_cli.write_ini()
    program = "import sys; from palclient.cli.redirect import main; sys.exit(main())"
    command = [
        sys.executable,
        "-c",
        program,
        "--to",
        NEW_TRIAD,
        "--journal",
        "j",
        "--report",
        "/dev/full",
        path.name,
    ]

    result = subprocess.run(
        command,
        cwd=redirect_cli.directory,
        env=os.environ | {"PYTHONPATH": str(ROOT)},
        capture_output=True,
        text=True,
        check=False,
        timeout=30,
    )

    assert result.returncode == 1
    assert path.read_text() == OLD_INI.replace(OLD_TRIAD, NEW_TRIAD)
    assert "1 changed" in result.stdout
    assert "To undo" in result.stdout
    assert f"/dev/full: the report is incomplete: {os.strerror(errno.ENOSPC)}." in result.stderr


def test_unreadable_list_raises_config_error(redirect_cli: RedirectCommandRunner) -> None:
    with pytest.raises(ConfigError, match="cannot read the list"):
        read_path_list(str(redirect_cli.directory))


# ---------------------------------------------------------------------------------------- verifying


def test_verify_rejects_unreachable_servers_unless_forced(
    redirect_cli: RedirectCommandRunner,
) -> None:
    path = redirect_cli.write_ini()
    with unreachable_servername() as servers:
        result = redirect_cli("--to", servers, "--verify", ".")
        assert result.code == 5  # ExitCode.UNREACHABLE
        assert path.read_text() == OLD_INI
        assert "none of these servers responded" in result.err
        assert result.err.count("(refused: ") == 3

        forced = redirect_cli("--to", servers, "--verify", "--force", ".")
        assert forced.code == 0
        assert path.read_text() == OLD_INI.replace(OLD_TRIAD, servers)
        assert "Writing anyway" in forced.err


@pytest.mark.real
def test_verify_rejects_triad_without_master(redirect_cli: RedirectCommandRunner) -> None:
    path = redirect_cli.write_ini()
    with FakeTriad(features={"X": 1}, heartbeat_s=FAST_HEARTBEAT_S) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        assert redirect_cli("--to", triad.servername, "--verify", ".").code == 0
        assert path.read_text() == OLD_INI.replace(OLD_TRIAD, triad.servername)

        triad.primary.kill()
        triad.secondary.kill()
        # Use another name for the same servers, so that the file would change.
        result = redirect_cli(
            "--to", triad.servername.replace("127.0.0.1", "localhost"), "--verify", "."
        )
        assert result.code == 6  # ExitCode.NO_QUORUM
        assert path.read_text() == OLD_INI.replace(OLD_TRIAD, triad.servername)
        assert "none of these servers is the master" in result.err


def test_verify_uses_ca_file_from_environment(
    redirect_cli: RedirectCommandRunner, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = redirect_cli.write_ini()
    with FakeTriad(in_process=True, tls=True, heartbeat_s=FAST_HEARTBEAT_S) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        result = redirect_cli("--to", triad.servername, "--verify", ".")
        assert result.code == 5  # ExitCode.UNREACHABLE
        assert path.read_text() == OLD_INI
        assert "PALCLIENT_CAFILE" in result.err

        monkeypatch.setenv("PALCLIENT_CAFILE", str(triad.ca_file))
        path.write_text(f"{OLD_INI}\nTLS=yes\n")
        assert redirect_cli("--to", triad.servername, "--verify", ".").code == 0


def test_verify_reports_server_with_mismatched_certificate(
    redirect_cli: RedirectCommandRunner, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = redirect_cli.write_ini()
    with FakeTriad(in_process=True, tls=True, heartbeat_s=FAST_HEARTBEAT_S) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        monkeypatch.setenv("PALCLIENT_CAFILE", str(triad.ca_file))
        # The tertiary presents a certificate for another host name.
        triad.tertiary.play("other_name")
        result = redirect_cli("--to", triad.servername, "--verify", ".")
    assert result.code == 5  # ExitCode.UNREACHABLE
    assert path.read_text() == OLD_INI
    assert "its certificate is for other.example, not 127.0.0.1" in result.err
    assert "Fix that server's certificate" in result.err


def test_verify_rejects_servername_that_does_not_match_triad(
    redirect_cli: RedirectCommandRunner,
) -> None:
    path = redirect_cli.write_ini()
    with (
        FakeTriad(features={"X": 1}, in_process=True, heartbeat_s=SLOW_HEARTBEAT_S) as triad,
        FakeTriad(features={"X": 1}, in_process=True, heartbeat_s=SLOW_HEARTBEAT_S) as other_triad,
    ):
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        other_triad.wait_until_serving(WAIT_TIMEOUT_S)
        primary, secondary, tertiary = triad.servername.split(",")
        alias = primary.replace("127.0.0.1", "localhost")

        # Exit code 2 is a usage error, and 5 means that a server is unreachable.
        for servers, exit_code, reason in (
            (
                (secondary, primary, tertiary),
                2,
                f"{secondary} is the secondary, but SERVERNAME lists it first",
            ),
            ((primary, secondary, alias), 2, f"{primary} and {alias} are the same server"),
            (
                (primary, secondary, other_triad.servername.split(",")[2]),
                2,
                "belongs to another triad",
            ),
            ((primary,), 2, "is one of three servers"),
            ((primary, secondary, "1@127.0.0.1"), 5, f"the triad's third server is {tertiary}"),
        ):
            result = redirect_cli("--to", ",".join(servers), "--verify", ".")
            assert result.code == exit_code
            assert path.read_text() == OLD_INI
            assert result.out == ""
            assert reason in result.err
            # --verify=master accepts the list, so --check goes on to report a pending change (3).
            assert (
                redirect_cli("--to", ",".join(servers), "--verify=master", "--check", ".").code == 3
            )

        assert (
            redirect_cli(
                "--to", f"{secondary},{primary},{tertiary}", "--verify", "--force", "."
            ).code
            == 0
        )
        assert redirect_cli("--to", triad.servername, "--verify", ".").code == 0
        assert path.read_text() == OLD_INI.replace(OLD_TRIAD, triad.servername)


def test_non_utf8_list_on_windows_is_rejected_with_advice(
    redirect_cli: RedirectCommandRunner, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Set-Content and spreadsheets write legacy code pages, whose bytes are no valid file name."""
    (redirect_cli.directory / "list").write_bytes(b"M\xfcller.ini\r\n")
    # Imitate how Windows decodes file names.
    monkeypatch.setattr(sys, "getfilesystemencodeerrors", lambda: "surrogatepass")
    with pytest.raises(ConfigError, match="Save it as UTF-8"):
        read_path_list("list")


def test_only_failed_accepts_report_with_deleted_columns(
    redirect_cli: RedirectCommandRunner,
) -> None:
    redirect_cli.write_ini(
        "report.csv", "path,status,machine\na.ini,failed,pc1\nb.ini,changed,pc2\n"
    )
    assert list(read_path_list("report.csv", only_failed=True)) == ["a.ini"]


# ----------------------------------------------------------------------------------------- one file


def test_undo_hint_quotes_paths_of_zipapp_and_journal(
    redirect_cli: RedirectCommandRunner, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys, "argv", ["../my tools/one.pyz"])
    redirect_cli.write_ini()
    result = redirect_cli("--to", NEW_TRIAD, "--journal", "a b", "x.ini")
    assert re.search(
        r'To undo: (python3|py -3) "../my tools/one.pyz" --undo "[^"]+a b"\n', result.out
    )


@pytest.mark.long
@posix_only
def test_zipapp_runs_commands_without_installed_packages(
    redirect_cli: RedirectCommandRunner,
) -> None:
    """Build the single-file tool, and run its commands in a Python without site-packages.

    A failure usually means that the archive is missing a module. It is slow to build, so one test
    also covers its license files and help text.
    """
    subprocess.run(
        [sys.executable, ROOT / "tools" / "pyz.py", redirect_cli.directory / "one.pyz"], check=True
    )

    # Every bundled package comes with its license.
    with zipfile.ZipFile(redirect_cli.directory / "one.pyz") as archive:
        names = archive.namelist()
    packages = {name.partition("/")[0] for name in names if name.endswith("/__init__.py")}
    packages_with_license = {name.partition("-")[0] for name in names if "/LICENSE" in name}
    assert (
        packages_with_license == packages - {"palclient"} >= {"httpx", "platformdirs", "tenacity"}
    )
    assert "LICENSE" in names
    path = redirect_cli.write_ini()

    def run_zipapp(*arguments: str) -> subprocess.CompletedProcess[str]:
        """Run the archive in an isolated Python (-I) without site-packages (-S)."""
        command = [sys.executable, "-I", "-S", "one.pyz", *arguments]
        return subprocess.run(
            command,
            cwd=redirect_cli.directory,
            env={"HOME": str(redirect_cli.directory)},
            capture_output=True,
            text=True,
            check=False,
            timeout=30,
        )

    # Commands besides redirect find all their imports, even when no server is reachable.
    assert run_zipapp("config", "--ini", "x.ini").stdout.startswith(
        f"SERVERNAME={OLD_TRIAD}\nfrom --ini, file "
    )
    assert run_zipapp("--version").stdout.startswith("palclient ")
    assert run_zipapp("status", "--servers", "1@127.0.0.1").returncode == 5  # ExitCode.UNREACHABLE
    assert "PAL-D04 failure" in run_zipapp("doctor", "--servers", "1@127.0.0.1").stdout
    with faulty_servers.StubServer(faulty_servers.sends_ssh_banner) as ssh_server:
        assert run_zipapp("status", "--servers", f"{ssh_server.port}@127.0.0.1").returncode == 5
    exec_result = run_zipapp(
        "exec", "--servers", "1@127.0.0.1", "--timeout", "1", "F", "--", "true"
    )
    assert "Internal error" not in exec_result.stderr
    assert "Internal error" not in run_zipapp("borrow", "--list").stderr
    redirect_cli.write_ini("palclient.ini")
    assert run_zipapp("config").stdout.startswith(f"SERVERNAME={OLD_TRIAD}\n")
    (redirect_cli.directory / "x.lic").write_text("SERVER a ANY\nUSE_SERVER\n")
    assert "problems" in json.loads(run_zipapp("license", "lint", "--json", "x.lic").stdout)

    # Redirect, undo and verify.
    result = run_zipapp("--to", NEW_TRIAD, "--journal", "j", "x.ini")
    assert result.returncode == 0, result.stderr
    assert path.read_text() == OLD_INI.replace(OLD_TRIAD, NEW_TRIAD), result.stderr
    assert "To undo: python3 one.pyz --undo " in result.stdout  # palclient is not installed there
    assert run_zipapp("redirect", "--undo", "j").returncode == 0
    assert path.read_text() == OLD_INI
    with unreachable_servername() as servers:
        assert run_zipapp("--to", servers, "--verify", "x.ini").returncode == 5

    help_text = run_zipapp("--help").stdout
    assert "usage: python3 one.pyz" in help_text
    assert "Other commands: " in " ".join(help_text.split())


@pytest.mark.parametrize("flags", [(), ("--check",)])
def test_unselected_values_are_listed(redirect_cli: RedirectCommandRunner, flags) -> None:
    """A client that names the old server by its address fails when that server stops."""
    redirect_cli.write_ini("done.ini", OLD_INI.replace(OLD_TRIAD, NEW_TRIAD))
    for name in ("a.ini", "b.ini"):
        redirect_cli.write_ini(name, OLD_INI.replace(OLD_TRIAD, "27000@192.0.2.7"))
    result = redirect_cli("--from-host", "old1", "--to", NEW_TRIAD, *flags, ".")
    assert result.code == 0
    [line] = [line for line in result.out.splitlines() if line.startswith("not selected")]
    assert re.fullmatch(r"not selected: '27000@192.0.2.7' \(2 files, such as .*[ab].ini\)", line)


@pytest.mark.real
@pytest.mark.long
def test_verify_prints_server_warning_once(redirect_cli: RedirectCommandRunner, tmp_path) -> None:
    redirect_cli.write_ini()
    with ServerProcess(tmp_path / "server") as server:
        server.write_license(F="permanent 2 USER_BASED")
        result = redirect_cli("--to", server.start().servername, "--verify", "x.ini")
    assert result.code == 0
    assert result.out.count("lists no named users of F") == 1

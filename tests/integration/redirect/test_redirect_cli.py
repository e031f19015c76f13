"""Test ``palclient redirect``: exit codes, output, ``--verify`` and the one-file tool."""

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
from tests.support.ports import (
    unreachable_servername,
)
from tests.support.processes.children import (
    FAST_HEARTBEAT_S,
    SLOW_HEARTBEAT_S,
    WAIT_TIMEOUT_S,
    clean_environment,
)
from tests.support.stubs import faulty_servers

ROOT = Path(__file__).resolve().parents[3]
OLD, NEW = "27000@old1,27000@old2,27000@old3", "27000@new1,27000@new2,27000@new3"
TEXT = f"[License]\nSERVERNAME={OLD}\n"
posix = pytest.mark.skipif(os.name != "posix", reason="POSIX only: make and terminals")


@dataclass(frozen=True, slots=True, kw_only=True)
class Said:
    """Exit code and output of a run."""

    code: int
    out: str
    err: str


class Tool:
    """Run the command in this process, in its own folder."""

    def __init__(self, folder: Path, capsys: pytest.CaptureFixture[str]) -> None:
        self.folder = folder
        self._capsys = capsys

    def __call__(self, *words: str) -> Said:
        """Run the command."""
        try:
            code = redirect(list(words))
        except SystemExit as end:  # argparse
            code = int(str(end.code))
        said = self._capsys.readouterr()
        return Said(code=code, out=said.out, err=said.err)

    def ini(self, name: str = "x.ini", text: str = TEXT) -> Path:
        """Write an INI file."""
        path = self.folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text, encoding="utf-8", newline="")
        return path


@pytest.fixture
def tool(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> Tool:
    """Return a runner with its own state directory."""
    monkeypatch.chdir(tmp_path)
    for name in ("XDG_STATE_HOME", "LOCALAPPDATA", "HOME"):
        monkeypatch.setenv(name, str(tmp_path / "state"))
    return Tool(tmp_path, capsys)


# --------------------------------------------------------------------------------------- exit codes


def test_a_run_can_be_undone(tool: Tool) -> None:
    """R5, R6, R8: the journal is named before and after the run."""
    path = tool.ini()
    said = tool("--to", NEW, ".")
    assert said.code == 0
    assert path.read_text() == TEXT.replace(OLD, NEW)
    assert said.out.startswith(
        f"replaced: '{OLD}' (1 file, .{os.sep}x.ini)\n"
        "1 file: 1 changed, 0 already right, 0 skipped, 0 failed.\nTo undo: palclient redirect"
        " --undo "
    )
    journal = said.out.split()[-1]
    assert said.err == f"Journal: {journal}\n"
    assert journal.startswith(str(tool.folder / "state"))
    assert (
        tool("--to", NEW, ".").out == "1 file: 0 changed, 1 already right, 0 skipped, 0 failed.\n"
    )
    undone = tool("--undo", journal)
    assert undone.code == 0
    assert undone.out == "1 file: 1 restored, 0 already restored, 0 skipped, 0 failed.\n"
    assert path.read_text() == TEXT


def test_a_failure_exits_with_1_and_the_others_are_changed(tool: Tool) -> None:
    """R6."""
    tool.ini()
    said = tool("--to", NEW, "x.ini", "missing.ini")
    assert said.code == 1
    assert "1 changed" in said.out
    assert "failed: missing.ini: there is no such file" in said.err


@pytest.mark.parametrize(
    "words",
    [
        [],
        ["x.ini"],
        ["--to", "27000@a;27000@b", "x.ini"],
        ["--to", NEW, "--add", "A", "--from", OLD, "x.ini"],
        ["--to", NEW, "--add", "a]b", "x.ini"],
        ["--to", NEW, "--verify=some", "x.ini"],
        ["--to", NEW, "--only-failed", "x.ini"],
        ["--to", NEW, "--make-ini", "x.ini"],
        ["--to", NEW, "--make-ini", "new.ini", "x.ini"],
        ["--port", "1", "--make-ini", "new.ini"],
        ["--journals", "x.ini"],
        ["--to", NEW],
        ["--to", NEW, "--port", "1", "x.ini"],
        ["--port", "65536", "x.ini"],
        ["--port", "many", "x.ini"],
        ["--to", NEW, "--jobs", "0", "x.ini"],
        ["--to", NEW, "--path-timeout", "0", "x.ini"],
        ["--to", NEW, "--list", "missing.txt"],
        ["--to", NEW, "--report", "no/report.csv", "x.ini"],
        ["--to", NEW, "--report", "x.ini", "."],
        ["--to", NEW, "--jobs", "²", "x.ini"],
        ["--to", NEW, "--path-timeout", "soon", "x.ini"],
        ["--to", NEW, "--journal", "x.ini/journal", "x.ini"],
        ["--to", NEW, "--report", "", "x.ini"],
        ["--undo", ""],
        ["--undo", "missing.jsonl"],
        ["--undo", "x.ini"],
        ["--undo", "x.ini", "x.ini"],
        ["--undo", "x.ini", "--verify"],
    ],
)
def test_wrong_usage_exits_with_2_and_changes_nothing(tool: Tool, words: list[str]) -> None:
    """R6: with a message."""
    path = tool.ini()
    said = tool(*words)
    assert said.code == 2
    assert said.out == ""
    assert path.read_text() == TEXT
    assert said.err
    assert "invalid" not in said.err  # argparse would print the name of a function


def test_an_invalid_spec_is_shown_with_a_caret(tool: Tool) -> None:
    """R2, N6: as the parser shows it."""
    said = tool("--to", "27000@a;27000@b;27000@c", "x.ini")
    assert said.err.splitlines()[:3] == [
        "--to, column 8: servers are separated by semicolons.",
        "    27000@a;27000@b;27000@c",
        "           ^",
    ]


def test_check_exits_with_3_if_files_need_changing(tool: Tool) -> None:
    """R6."""
    path = tool.ini()
    said = tool("--to", NEW, "--check", ".")
    assert said.code == 3
    assert path.read_text() == TEXT
    assert (
        said.out
        == f"needs a change: .{os.sep}x.ini\nwould replace: '{OLD}' (1 file, .{os.sep}x.ini)\n"
        "1 file: 1 would change, 0 already right, 0 skipped, 0 failed.\n"
    )
    assert tool("--to", OLD, "--check", ".").code == 0
    assert tool("--to", OLD, "--check", ".", "missing.ini").code == 1
    # A file that failed does not hide one that needs changing.
    assert tool("--to", NEW, "--check", ".", "missing.ini").code == 3
    assert not (tool.folder / "state").exists()


def test_files_without_servername_exit_with_4(tool: Tool) -> None:
    """R6, R7: no file at all, or one without."""
    assert tool("--to", NEW, ".").code == 4
    tool.ini(text="[A]\nb=1\n")
    said = tool("--to", NEW, "x.ini")
    assert said.code == 4
    assert said.err == "skipped: x.ini: no section has a SERVERNAME.\n"
    assert (
        tool("--to", NEW, "--from", OLD, str(tool.ini("y.ini", "[A]\nSERVERNAME=27000@z\n"))).code
        == 0
    )


def test_undo_exits_with_1_if_somebody_has_changed_a_file(tool: Tool) -> None:
    """R5, R6."""
    path = tool.ini()
    tool("--to", NEW, "--journal", "j", ".")
    path.write_text("[mine]\n")
    said = tool("--undo", "j")
    assert said.code == 1
    assert path.read_text() == "[mine]\n"
    assert "somebody else has changed the file" in said.err


# ------------------------------------------------------------------------------------ what is shown


def test_a_dry_run_shows_a_diff_and_writes_nothing(tool: Tool) -> None:
    """R3: the diff alone on stdout, for a pipe."""
    path = tool.ini()
    said = tool("--to", NEW, "--dry-run", "x.ini")
    assert said.code == 0
    assert path.read_text() == TEXT
    assert (
        said.out == "--- x.ini\n+++ x.ini\n@@ -1,2 +1,2 @@\n"
        f" [License]\n-SERVERNAME={OLD}\n+SERVERNAME={NEW}\n"
    )
    assert said.err == (
        f"would replace: '{OLD}' (1 file, x.ini)\n"
        "1 file: 1 would change, 0 already right, 0 skipped, 0 failed.\n"
    )


def test_json_has_every_file(tool: Tool) -> None:
    """R6."""
    tool.ini("a.ini", "[A]\nSERVERNAME=27000@a ; remark\n")
    tool.ini("b.ini", "")
    said = tool("--to", NEW, "--json", ".")
    value = json.loads(said.out)
    assert value["changed"] == 1
    assert value["right"] == 0
    assert value["skipped"] == 1
    assert value["failed"] == 0
    assert Path(value["journal"]).is_file()
    first, second = value["files"]
    assert first["status"] == "changed"
    assert first["line"] == 2
    assert first["old"] == "27000@a ; remark"
    assert first["new"] == NEW
    assert len(first["warnings"]) == 1
    assert second["status"] == "skipped"
    assert second["why"] == "no-servername"
    assert second["reason"] == "the file is empty"
    assert (
        "+SERVERNAME=27000@a"
        in json.loads(tool("--to", "27000@a", "--json", "--dry-run", ".").out)["diff"]
    )


@posix
def test_a_run_that_wrote_nothing_does_not_mention_undo(
    tool: Tool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """R6: every file failed."""
    path = tool.ini()
    flushed: list[int] = []

    def flush(descriptor: int) -> None:
        flushed.append(descriptor)
        if len(flushed) > 1:  # the first call is for the journal
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr(os, "fsync", flush)
    said = tool("--to", NEW, path.name)
    assert said.code == 1
    assert path.read_text() == TEXT
    assert "To undo" not in said.out


@posix
def test_the_report_lists_files_with_any_name(tool: Tool) -> None:
    """R6: for spreadsheets."""
    tool.ini()
    tool.ini("with,comma.ini")
    strange = os.fsencode(tool.folder) + b"/\xff.ini"
    try:
        Path(os.fsdecode(strange)).write_text(TEXT)
    except OSError as error:
        assert error.errno == errno.EILSEQ  # noqa: PT017  # a file system that has UTF-8 alone
    said = tool("--to", NEW, "--report", "report.csv", ".")
    assert said.code == 0
    with (tool.folder / "report.csv").open(encoding="utf-8-sig", newline="") as file:
        rows = list(csv.DictReader(file))
    assert {row["status"] for row in rows} == {"changed"}
    assert {row["machine"] for row in rows} == {str(tool.folder)}
    assert "with,comma.ini" in " ".join(row["path"] for row in rows)
    assert tool("--to", NEW, "--report", "report.csv", "with,comma.ini").code == 0
    assert len((tool.folder / "report.csv").read_bytes().splitlines()) == 2


def test_only_the_first_failures_are_printed(tool: Tool) -> None:
    """R6."""
    said = tool("--to", NEW, *(f"{number}.ini" for number in range(100)))
    assert len(said.err.splitlines()) == 21
    assert "failed: 80 more: " in said.err


def test_only_the_first_warnings_are_printed(tool: Tool) -> None:
    """R6: the table is complete."""
    for number in range(30):
        tool.ini(f"{number:02}.ini", "[A]\nSERVERNAME=a\nSERVERNAME=b\n")
    said = tool("--to", NEW, "--check", ".", "--report", "r.csv")
    assert [line.partition(":")[0] for line in said.err.splitlines()] == ["warning"] * 21
    assert said.err.endswith(
        "warning: 10 more: use --report FILE.csv or --json for the full list\n"
    )
    assert (tool.folder / "r.csv").read_text(encoding="utf-8").count("is ignored") == 30


def terminal() -> tuple[int, int]:
    """Open a pseudoterminal; return both ends.  Not on Windows."""
    if sys.platform != "win32":
        return os.openpty()
    raise NotImplementedError


@posix
def test_a_terminal_gets_a_progress_bar(tool: Tool) -> None:
    """R6: on stderr."""
    tool.ini()
    ours, theirs = terminal()
    program = "import sys; from palclient.cli.redirect import main; sys.exit(main())"
    command = [sys.executable, "-c", program, "--to", NEW, "--journal", "j", "."]
    environment = os.environ | {"PYTHONPATH": str(ROOT), "TERM": "xterm"}
    subprocess.run(
        command, stderr=theirs, stdout=subprocess.PIPE, env=environment, check=True, timeout=30
    )
    os.close(theirs)
    shown = os.read(ours, 1 << 16).decode()
    os.close(ours)
    assert "writing" in shown
    assert "1/1" in shown


@pytest.mark.parametrize(
    "words, status",
    [
        (["--to", NEW, "--check"], "would change"),
        (["--to", NEW, "--dry-run"], "would change"),
        (["--to", NEW, "--journal", "j"], "changed"),
        (["--undo", "j", "--check"], "would be restored"),
        (["--undo", "j"], "restored"),
    ],
)
def test_each_kind_of_run_has_its_word_in_table_summary_and_json(
    tool: Tool, words: list[str], status: str
) -> None:
    """R3, R6: a trial has changed nothing."""
    tool.ini()
    if "--undo" in words:
        tool("--to", NEW, "--journal", "j", "x.ini")
    files = [] if "--undo" in words else ["x.ini"]
    said = tool(*words, "--report", "r.csv", "--json", *files)
    value = json.loads(said.out)
    assert value[status.replace(" ", "_")] == 1
    assert value["changed"] == (status == "changed")
    assert value["files"][0]["status"] == status
    assert f",{status},," in (tool.folder / "r.csv").read_text("utf-8")


@pytest.mark.parametrize(
    "words, code",
    [
        (["--to", "27000@a;27000@b", "x.ini"], 2),
        (["--to", NEW], 2),
        (["x.ini"], 2),
        (["--to", NEW, "--jobs", "0", "x.ini"], 2),
        (["--undo", "missing"], 2),
        (["--to", "1@127.0.0.1", "--verify", "x.ini"], 5),
    ],
)
def test_json_is_printed_for_every_failure(tool: Tool, words: list[str], code: int) -> None:
    """R6: a program that reads it gets a document in any case."""
    tool.ini()
    said = tool(*words, "--json")
    value = json.loads(said.out)
    assert said.code == code
    assert value["exit_code"] == code
    assert bool(value["error"]) is True
    assert said.err


def test_files_are_chosen_by_any_old_value_or_by_host(tool: Tool) -> None:
    """R2: with semicolons, of two servers, by one host; the new value counts as right."""
    for name, value in {
        "a": "27000@old1;27000@old2",
        "b": "@old1, 27000@OLD2",
        "c": "old9:27000",
        "d": NEW,
        "e": "27000@other",
    }.items():
        tool.ini(f"{name}.ini", f"[A]\nSERVERNAME={value}\n")
    sources = ["--from", "27000@old1; 27000@old2", "--from", "old1,27000@old2"]
    said = tool("--to", NEW, *sources, "--from-host", "OLD9", "--check", "--json", ".")
    value = json.loads(said.out)
    assert [(value[key]) for key in ("would_change", "right", "skipped")] == [3, 1, 1]
    said = tool("--port", "5", "--from", OLD, "--check", tool.ini("f.ini").name)
    assert said.code == 3
    tool("--port", "5", "--from", OLD, "f.ini")
    assert tool("--port", "5", "--from", OLD, "--check", "f.ini").code == 0


def test_a_run_in_which_no_file_matches_is_reported(tool: Tool) -> None:
    """R2, R6: a typing error in --from must not look like a finished job."""
    tool.ini()
    said = tool("--to", NEW, "--from", "27000@typo", "--check", ".")
    assert said.code == 9
    assert "No file matches --from or --from-host" in said.err
    assert tool("--to", NEW, "--from-host", "typo", ".").code == 0
    assert tool("--to", NEW, "--from-host", "old*", "--check", ".").code == 3


def test_each_machine_has_its_line(tool: Tool) -> None:
    """R6: the first folder in which the paths differ."""
    for name in ("pc1/app/a.ini", "pc1/b/b.ini", "pc2/app/a.ini"):
        tool.ini(name)
    said = tool("--to", NEW, "--by-machine", ".", "pc3/app/missing.ini")
    assert said.out.startswith(
        "pc1: 2 changed, 0 already right, 0 skipped, 0 failed\n"
        "pc2: 1 changed, 0 already right, 0 skipped, 0 failed\n"
        "pc3: 0 changed, 0 already right, 0 skipped, 1 failed\n"
    )
    value = json.loads(tool("--to", NEW, "--json", "--check", ".").out)
    counts = {"changed": 0, "would_change": 0, "right": 2, "skipped": 0, "failed": 0}
    assert value["machines"]["pc1"] == counts


def test_make_ini_creates_the_file_for_new_clients(tool: Tool) -> None:
    """For installers on Windows; nothing is overwritten."""
    said = tool("--to", NEW.replace(",", " , "), "--make-ini", "client.ini")
    path = tool.folder / "client.ini"
    assert said.code == 0
    assert path.read_bytes() == f"[License]\r\nSERVERNAME={NEW}\r\n".encode()
    assert tool("--to", "27000@x", "--make-ini", "client.ini").code == 2
    assert NEW in path.read_text()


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
def test_lists_are_read_as_common_tools_write_them(tool: Tool, content: bytes) -> None:
    """R1: editors, cmd, PowerShell, find -print0."""
    (tool.folder / "list.txt").write_bytes(content)
    assert list(read_path_list("list.txt")) == ["a.ini", "b c.ini"]
    tool.ini("a.ini")
    tool.ini("b c.ini")
    assert "2 changed" in tool("--to", NEW, "--list", "list.txt").out


def test_only_the_failed_files_of_a_report_are_tried_again(tool: Tool) -> None:
    """R6: the report may be replaced by the new one."""
    tool.ini()
    assert tool("--to", NEW, "--report", "r.csv", "x.ini", "late.ini").code == 1
    late = tool.ini("late.ini")
    said = tool("--to", NEW, "--only-failed", "r.csv", "--report", "r.csv")
    assert said.code == 0
    assert (
        said.out.splitlines()[1].partition(".")[0]
        == "1 file: 1 changed, 0 already right, 0 skipped, 0 failed"
    )
    assert late.read_text() == TEXT.replace(OLD, NEW)
    assert tool("--to", NEW, "--only-failed", "r.csv").code == 0


def test_a_run_that_ends_early_keeps_the_earlier_report(tool: Tool) -> None:
    """R6: it may be the only list of the files that failed."""
    tool("--to", NEW, "--report", "r.csv", "late.ini")
    before = (tool.folder / "r.csv").read_bytes()
    with unreachable_servername() as servers:
        words = ["--only-failed", "r.csv", "--report", "r.csv", "--verify"]
        assert tool("--to", servers, *words).code == 5
    assert (tool.folder / "r.csv").read_bytes() == before
    assert tool("--to", NEW, "--report", "r.csv", tool.ini().name).code == 0
    assert len((tool.folder / "r.csv").read_bytes().splitlines()) == 2


@pytest.mark.parametrize(
    "name",
    ["=1+1.ini", "-x.ini", "+x.ini", "@x.ini", "'=x.ini", "'x.ini", " =x.ini", "a;=x;' -y;'.ini"],
)
def test_no_cell_of_a_report_is_a_formula(tool: Tool, name: str) -> None:
    """R6: a spreadsheet would run it; as a list, the report has the real names."""
    tool.ini(name, "[A]\nSERVERNAME==HYPERLINK(1)\n")
    tool("--to", "@new", "--report", "r.csv", "--", name)
    with (tool.folder / "r.csv").open(encoding="utf-8-sig", newline="") as file:
        cells = [cell for row in csv.reader(file) for cell in row]
    assert {"'=HYPERLINK(1)", "'@new"} <= set(cells)
    # In many languages a semicolon begins a new cell.
    parts = [part.lstrip() for cell in cells for part in cell.split(";")]
    assert not [part for part in parts if part[:1] in set("=+-@")]
    assert list(read_path_list("r.csv")) == [name]


def test_paths_between_nul_bytes_are_exact(tool: Tool) -> None:
    """R1, R6: from find -print0."""
    (tool.folder / "list.txt").write_bytes(b' "a".ini \0new\nline.ini\0')
    assert list(read_path_list("list.txt")) == [' "a".ini ', "new\nline.ini"]


@pytest.mark.parametrize(
    "words, option",
    [
        (["redirect", "--to", NEW, "--from-host", ",", "x.ini"], "--from-host"),
        (["borrow", "F", "--for", "9999w", "--servers", "1@a"], "--for"),
        (["borrow", "F", "--for", "1d", "--count", "0", "--servers", "1@a"], "--count"),
        (["exec", "F", "--ttl", "999999", "--servers", "1@a", "--", "x"], "--ttl"),
    ],
)
def test_errors_name_options_and_not_arguments_of_the_api(
    capsys: pytest.CaptureFixture[str], words: list[str], option: str
) -> None:
    assert cli.main(words) == 2
    assert capsys.readouterr().err.startswith(f"{option} must be ")


INTERRUPTED = """
import sys
from palclient.__main__ import main

left, is_tool = int(sys.argv.pop(1)), sys.argv.pop(1) == "tool"

def interrupt(event, _):
    global left
    left -= event == "import"
    if left == 0:
        left = -1
        raise KeyboardInterrupt

sys.addaudithook(interrupt)
sys.exit(main(is_redirect_tool=is_tool))
"""


@pytest.mark.parametrize("imports", [1, 3, 10, 30, 60, 90, 120])
@pytest.mark.parametrize("words", [["tool"], ["palclient", "redirect"]])
def test_ctrl_c_gives_one_json_document_from_the_first_import_on(
    tool: Tool, words: list[str], imports: int
) -> None:
    """Most of the time of a short run is that of its imports."""
    tool.ini()
    said = subprocess.run(
        [sys.executable, "-c", INTERRUPTED, str(imports), *words, "--to", NEW, "--json", "."],
        cwd=tool.folder,
        env=clean_environment(),
        capture_output=True,
        text=True,
        check=False,
        timeout=60,
    )
    document = json.loads(said.stdout)
    assert "Traceback" not in said.stderr
    if said.returncode == 130:
        assert document.get("exit_code", 130) == 130
        assert said.stderr.endswith("Interrupted.\n")
    else:
        assert said.returncode == 0
        assert document["changed"] == 1


@pytest.mark.skipif(not Path("/dev/full").exists(), reason="Linux only: /dev/full")
def test_a_full_disk_for_the_report_does_not_hide_the_summary(tool: Tool) -> None:
    """R6: the files have been changed, and can be restored."""
    path = tool.ini()
    program = "import sys; from palclient.cli.redirect import main; sys.exit(main())"
    command = [
        sys.executable,
        "-c",
        program,
        "--to",
        NEW,
        "--journal",
        "j",
        "--report",
        "/dev/full",
        path.name,
    ]
    said = subprocess.run(
        command,
        cwd=tool.folder,
        env=os.environ | {"PYTHONPATH": str(ROOT)},
        capture_output=True,
        text=True,
        check=False,
        timeout=30,
    )
    assert said.returncode == 1
    assert path.read_text() == TEXT.replace(OLD, NEW)
    assert "1 changed" in said.stdout
    assert "To undo" in said.stdout
    assert f"/dev/full: the report is incomplete: {os.strerror(errno.ENOSPC)}." in said.stderr


def test_an_unreadable_list_is_an_error(tool: Tool) -> None:
    """R6."""
    with pytest.raises(ConfigError, match="cannot read the list"):
        read_path_list(str(tool.folder))


# ---------------------------------------------------------------------------------------- verifying


def test_verify_writes_nothing_if_no_server_answers_unless_forced(tool: Tool) -> None:
    """R3: exit code 5."""
    path = tool.ini()
    with unreachable_servername() as servers:
        said = tool("--to", servers, "--verify", ".")
        assert said.code == 5
        assert path.read_text() == TEXT
        assert "none of these servers responded" in said.err
        assert said.err.count("(refused: ") == 3
        forced = tool("--to", servers, "--verify", "--force", ".")
        assert forced.code == 0
        assert path.read_text() == TEXT.replace(OLD, servers)
        assert "Writing anyway" in forced.err


@pytest.mark.real
def test_verify_requires_a_master(tool: Tool) -> None:
    """R3: exit code 6 if only one node is left (T1)."""
    path = tool.ini()
    with FakeTriad(features={"X": 1}, heartbeat_s=FAST_HEARTBEAT_S) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        assert tool("--to", triad.servername, "--verify", ".").code == 0
        assert path.read_text() == TEXT.replace(OLD, triad.servername)
        triad.primary.kill()
        triad.secondary.kill()
        said = tool("--to", triad.servername.replace("127.0.0.1", "localhost"), "--verify", ".")
        assert said.code == 6
        assert path.read_text() == TEXT.replace(OLD, triad.servername)
        assert "none of these servers is the master" in said.err


def test_verify_uses_tls_if_the_environment_asks_for_it(
    tool: Tool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """R3: the same settings as ``palclient status --servers``."""
    path = tool.ini()
    with FakeTriad(in_process=True, tls=True, heartbeat_s=FAST_HEARTBEAT_S) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        said = tool("--to", triad.servername, "--verify", ".")
        assert said.code == 5
        assert path.read_text() == TEXT
        monkeypatch.setenv("PALCLIENT_CAFILE", str(triad.ca_file))
        assert tool("--to", triad.servername, "--verify", ".").code == 0
        assert "PALCLIENT_CAFILE" in said.err


def test_verify_names_the_fault_of_one_certificate(
    tool: Tool, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tool.ini()
    with FakeTriad(in_process=True, tls=True, heartbeat_s=FAST_HEARTBEAT_S) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        monkeypatch.setenv("PALCLIENT_CAFILE", str(triad.ca_file))
        triad.tertiary.play("other_name")
        said = tool("--to", triad.servername, "--verify", ".")
    assert said.code == 5
    assert path.read_text() == TEXT
    assert "its certificate is for other.example, not 127.0.0.1" in said.err
    assert "Fix that server's certificate" in said.err


def test_verify_wants_the_triad_that_servername_names(tool: Tool) -> None:
    """Order, doubles, strangers and silence."""
    path = tool.ini()
    with (
        FakeTriad(features={"X": 1}, in_process=True, heartbeat_s=SLOW_HEARTBEAT_S) as triad,
        FakeTriad(features={"X": 1}, in_process=True, heartbeat_s=SLOW_HEARTBEAT_S) as other,
    ):
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        other.wait_until_serving(WAIT_TIMEOUT_S)
        one, two, three = triad.servername.split(",")
        alias = one.replace("127.0.0.1", "localhost")
        for servers, code, reason in (
            ((two, one, three), 2, f"{two} is the secondary, but SERVERNAME lists it first"),
            ((one, two, alias), 2, f"{one} and {alias} are the same server"),
            ((one, two, other.servername.split(",")[2]), 2, "belongs to another triad"),
            ((one,), 2, "is one of three servers"),
            ((one, two, "1@127.0.0.1"), 5, f"the triad's third server is {three}"),
        ):
            said = tool("--to", ",".join(servers), "--verify", ".")
            assert said.code == code
            assert path.read_text() == TEXT
            assert said.out == ""
            assert reason in said.err
            assert tool("--to", ",".join(servers), "--verify=master", "--check", ".").code == 3
        assert tool("--to", f"{two},{one},{three}", "--verify", "--force", ".").code == 0
        assert tool("--to", triad.servername, "--verify", ".").code == 0
        assert path.read_text() == TEXT.replace(OLD, triad.servername)


def test_a_list_in_a_code_page_of_windows_is_refused_with_advice(
    tool: Tool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """R6: Set-Content and spreadsheets write it, and on Windows such bytes are no file name."""
    (tool.folder / "list").write_bytes(b"M\xfcller.ini\r\n")
    monkeypatch.setattr(sys, "getfilesystemencodeerrors", lambda: "surrogatepass")
    with pytest.raises(ConfigError, match="Save it as UTF-8"):
        read_path_list("list")


def test_a_report_without_some_columns_is_a_list(tool: Tool) -> None:
    """R6: people delete columns in a spreadsheet."""
    tool.ini("report.csv", "path,status,machine\na.ini,failed,pc1\nb.ini,changed,pc2\n")
    assert list(read_path_list("report.csv", only_failed=True)) == ["a.ini"]


# ----------------------------------------------------------------------------------------- one file


def test_the_way_back_can_be_copied_to_the_command_line(
    tool: Tool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """R5, R9: the tool may be in another folder."""
    monkeypatch.setattr(sys, "argv", ["../my tools/one.pyz"])
    tool.ini()
    said = tool("--to", NEW, "--journal", "a b", "x.ini")
    assert re.search(
        r'To undo: (python3|py -3) "../my tools/one.pyz" --undo "[^"]+a b"\n', said.out
    )


@pytest.mark.long
@posix
def test_the_one_file_tool_needs_python_only(tool: Tool) -> None:
    """R9: run without packages, environment variables and this repository."""
    subprocess.run([sys.executable, ROOT / "tools" / "pyz.py", tool.folder / "one.pyz"], check=True)
    with zipfile.ZipFile(tool.folder / "one.pyz") as archive:
        names = archive.namelist()
    packages = {name.partition("/")[0] for name in names if name.endswith("/__init__.py")}
    licensed = {name.partition("-")[0] for name in names if "/LICENSE" in name}
    assert licensed == packages - {"palclient"} >= {"httpx", "platformdirs", "tenacity"}
    assert "LICENSE" in names
    path = tool.ini()

    def run(*words: str) -> subprocess.CompletedProcess[str]:
        alone = [sys.executable, "-I", "-S", "one.pyz", *words]
        return subprocess.run(
            alone,
            cwd=tool.folder,
            env={"HOME": str(tool.folder)},
            capture_output=True,
            text=True,
            check=False,
            timeout=30,
        )

    assert run("config", "--ini", "x.ini").stdout.startswith(f"SERVERNAME={OLD}\nfrom --ini, file ")
    assert run("--version").stdout.startswith("palclient ")
    assert run("status", "--servers", "1@127.0.0.1").returncode == 5
    assert "PAL-D04 failure" in run("doctor", "--servers", "1@127.0.0.1").stdout
    with faulty_servers.StubServer(faulty_servers.sends_ssh_banner) as stranger:
        assert run("status", "--servers", f"{stranger.port}@127.0.0.1").returncode == 5
    retried = run("exec", "--servers", "1@127.0.0.1", "--timeout", "1", "F", "--", "true")
    assert "Internal error" not in retried.stderr
    assert "Internal error" not in run("borrow", "--list").stderr
    tool.ini("palclient.ini")
    assert run("config").stdout.startswith(f"SERVERNAME={OLD}\n")
    (tool.folder / "x.lic").write_text("SERVER a ANY\nUSE_SERVER\n")
    assert "problems" in json.loads(run("license", "lint", "--json", "x.lic").stdout)
    done = run("--to", NEW, "--journal", "j", "x.ini")
    assert done.returncode == 0, done.stderr
    assert path.read_text() == TEXT.replace(OLD, NEW), done.stderr
    assert "To undo: python3 one.pyz --undo " in done.stdout  # palclient is not installed there
    assert run("redirect", "--undo", "j").returncode == 0
    assert path.read_text() == TEXT
    with unreachable_servername() as servers:
        assert run("--to", servers, "--verify", "x.ini").returncode == 5
    text = run("--help").stdout
    assert "usage: python3 one.pyz" in text
    assert "Other commands: " in text

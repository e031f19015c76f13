"""Test that a redirect killed at any moment leaves complete files and can be undone."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from pathlib import Path
from random import Random
from subprocess import PIPE

import pytest

from palclient.redirect.apply import get_temp_file_name
from palclient.redirect.journal_reader import read_journal
from palclient.redirect.plan import plan_redirect, undo_redirect
from palclient.redirect.results import Status
from tests.support.processes.children import clean_environment

pytestmark = [
    pytest.mark.long,
    pytest.mark.real,
    pytest.mark.skipif(os.name != "posix", reason="Windows has no SIGKILL"),
]

if sys.platform != "win32":
    KILL = signal.SIGKILL
else:
    KILL = signal.SIGTERM  # the table below also exists on Windows
FILES = 80
MANY_FILES = 500  # for kills at random moments
NEW = "27000@new1,27000@new2,27000@new3"
LONGEST_S = 1.5  # duration of an undisturbed run

RUN = """
import sys
from palclient.redirect.plan import plan_redirect
folder, journal, to = sys.argv[1:]
plan_redirect(folder, to=to).apply(journal=journal)
"""
UNDO = "import sys; from palclient.redirect.plan import undo_redirect; undo_redirect(sys.argv[1])"
TOOL = "import sys; from palclient.cli.redirect import main; sys.exit(main())"

# The program signals itself: on a busy machine a signal from outside may come after the last file.
SIGNAL_AFTER = """
import itertools, os, threading
replace, replaced, lock = os.replace, itertools.count(1), threading.Lock()

def replace_and_signal(source, target):
    with lock:
        replace(source, target)
        if str(target).endswith(".ini") and next(replaced) == {done}:
            os.kill(os.getpid(), {how:d})

os.replace = replace_and_signal
"""


def run(program: str, *words: str | Path, home: Path) -> subprocess.CompletedProcess[str]:
    """Run a program to its end; the list of its runs is kept in ``home``."""
    environment = clean_environment() | {"XDG_STATE_HOME": str(home), "HOME": str(home)}
    command = [sys.executable, "-c", program, *words]
    return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)


def interrupted(program: str, done: int, how: signal.Signals = KILL) -> str:
    """Return the program so that it gets the signal when it has replaced ``done`` files."""
    return SIGNAL_AFTER.format(done=done, how=how) + program


def old(number: int) -> bytes:
    """Return the old content of file ``number``; no two have the same length."""
    return b"[License]\r\n" + b";" * number + f"\r\nSERVERNAME=27000@old{number}\r\nlast=1".encode()


def new(number: int) -> bytes:
    """Return the new content of file ``number``."""
    return old(number).replace(f"27000@old{number}".encode(), NEW.encode())


@pytest.fixture
def folders(tmp_path: Path, request: pytest.FixtureRequest) -> Path:
    """Folders with INI files."""
    folder = tmp_path / "fleet"
    for number in range(MANY_FILES if request.node.get_closest_marker("slow") else FILES):
        path = folder / f"pc{number % 7}" / f"{number}.ini"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(old(number))
    return folder


def written(folders: Path) -> int:
    """Return how many files have the new content; all others must have the old."""
    states = []
    for path in folders.rglob("*"):
        if path.suffix == ".ini":
            number, content = int(path.stem), path.read_bytes()
            assert content in {old(number), new(number)}, path
            states.append(content == new(number))
        else:
            assert path.is_dir() or path.name.startswith(".palclient-")
    assert len(states) in {FILES, MANY_FILES}
    return sum(states)


def check_undo(folders: Path, journal: Path) -> None:
    """Undo the run, and check that every file is restored and no scratch file remains."""
    if journal.exists() and journal.read_bytes().count(b"\n") > 0:
        report = undo_redirect(journal)
        assert {outcome.status for outcome in report.outcomes} <= {Status.CHANGED, Status.RIGHT}
    assert written(folders) == 0
    assert not list(folders.rglob(".palclient-*"))


@pytest.mark.parametrize(
    "done, how",
    [(1, KILL), (9, KILL), (40, KILL), (79, KILL), (30, signal.SIGINT), (30, signal.SIGTERM)],
)
def test_an_interrupted_run_can_be_undone(
    folders: Path, tmp_path: Path, done: int, how: signal.Signals
) -> None:
    """R4, R5: interrupt the run while its threads write files."""
    journal = tmp_path / "journal"
    ended = run(interrupted(RUN, done, how), folders, journal, NEW, home=tmp_path)
    assert ended.returncode == -how or "Interrupt" in ended.stderr, ended.stderr
    assert done <= written(folders)
    check_undo(folders, journal)


@pytest.mark.parametrize("how", [KILL, signal.SIGINT])
@pytest.mark.parametrize("words", [["--to", NEW, "--check"], ["--journals"], ["--to", NEW]])
def test_the_run_after_an_interrupted_one_cleans_up_and_names_the_journal(
    folders: Path, tmp_path: Path, how: signal.Signals, words: list[str]
) -> None:
    """R4, R5: a run of any kind; Ctrl-C says by itself how many files were changed."""
    journal = tmp_path / "journal"
    arguments = ("--to", NEW, "--journal", journal, folders)
    first = run(interrupted(TOOL, 20, how), *arguments, home=tmp_path)
    changed = written(folders)
    undo = f"--undo {journal}"
    if how is not KILL and first.returncode == 130:
        assert f" {changed} changed, " in first.stdout
        assert undo in first.stdout
        assert not scratch_files(folders)
    content = read_journal(str(journal))
    open_ = [each for number, each in content.changes if not content.states[number]]
    if how is KILL:
        # Where it may be left by a kill that comes at the right moment.
        scratch = Path(open_[0].target).parent / get_temp_file_name(open_[0], content.run)
        scratch.write_bytes(b"half")
    else:
        assert not open_
    paths = [] if "--journals" in words else [str(folders)]
    second = run(TOOL, *words, *paths, home=tmp_path)
    assert not scratch_files(folders)
    if how is KILL:
        assert (
            f"interrupted: {changed} of {FILES} files were changed. To undo it: " in second.stderr
        )
        assert undo in second.stderr


def scratch_files(folders: Path) -> list[Path]:
    """Return the scratch files in all folders."""
    return list(folders.rglob(".palclient-*"))


def test_a_killed_undo_can_be_repeated(folders: Path, tmp_path: Path) -> None:
    """R5."""
    journal = tmp_path / "journal"
    run(RUN, folders, journal, NEW, home=tmp_path)
    assert written(folders) == FILES
    run(interrupted(UNDO, 20), journal, home=tmp_path)
    assert written(folders) == FILES - 20
    check_undo(folders, journal)


def test_a_killed_run_is_continued_with_the_same_journal(folders: Path, tmp_path: Path) -> None:
    """After two kills the third run changes the rest, and one undo restores all."""
    journal = tmp_path / "journal"
    for changed in (20, 40):
        run(interrupted(RUN, 20), folders, journal, NEW, home=tmp_path)
        assert written(folders) == changed
    plan_redirect(folders, to=NEW).apply(journal=journal)
    assert written(folders) == FILES
    assert len(undo_redirect(journal).of(Status.CHANGED)) == FILES
    assert written(folders) == 0
    assert not scratch_files(folders)


@pytest.mark.slow
@pytest.mark.timeout(1200)
def test_a_run_killed_at_random_moments_ends_with_the_same_journal(
    folders: Path, tmp_path: Path
) -> None:
    """The command as users repeat it, killed until it is through."""
    random = Random(18)
    kills = 0
    environment = clean_environment() | {"XDG_STATE_HOME": str(tmp_path), "HOME": str(tmp_path)}
    for round_number in range(400):
        # On a fast disk few kills come while files are written.
        if round_number >= 20 and kills >= 10:
            break
        journal = tmp_path / f"journal{round_number}"
        command = [sys.executable, "-c", TOOL, "--to", NEW, "--journal", str(journal), str(folders)]
        for attempt in range(50):
            before = written(folders)
            with subprocess.Popen(command, env=environment, stdout=PIPE, stderr=PIPE) as process:
                try:
                    # Longer each time, so that it ends on slow machines, too.
                    process.communicate(timeout=random.uniform(0.0, LONGEST_S * (1 + attempt / 5)))
                except subprocess.TimeoutExpired:
                    process.kill()
            assert written(folders) >= before
            kills += before < written(folders) < MANY_FILES
            if process.returncode == 0:
                break
        assert written(folders) == MANY_FILES
        check_undo(folders, journal)
    assert kills >= 10  # otherwise too few hit a running redirect


@pytest.mark.slow
@pytest.mark.timeout(1200)
def test_runs_killed_at_random_moments_can_be_undone(folders: Path, tmp_path: Path) -> None:
    """500 files per run; killed at random moments from start to end."""
    random = Random(6)
    interrupted_runs = 0
    for round_number in range(200):
        journal = tmp_path / f"journal{round_number}"
        command = [sys.executable, "-c", TOOL, "--to", NEW, "--journal", str(journal), str(folders)]
        with subprocess.Popen(
            command, env=clean_environment(), stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
        ) as process:
            try:
                process.wait(random.uniform(0.0, LONGEST_S))
            except subprocess.TimeoutExpired:
                process.kill()
        interrupted_runs += 0 < written(folders) < MANY_FILES
        check_undo(folders, journal)
    assert interrupted_runs >= 10  # otherwise too few kills hit a running redirect

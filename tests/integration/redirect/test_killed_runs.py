"""A redirect that is killed at any moment leaves complete files and can be undone."""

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
    SIGKILL = signal.SIGKILL
else:
    SIGKILL = signal.SIGTERM  # the test parameters are also evaluated on Windows
FILE_COUNT = 80
LARGE_FILE_COUNT = 500  # for kills at random moments
NEW_TRIAD = "27000@new1,27000@new2,27000@new3"
RUN_DURATION_S = 1.5  # duration of an undisturbed run

REDIRECT_SCRIPT = """
import sys
from palclient.redirect.plan import plan_redirect
directory, journal, to = sys.argv[1:]
plan_redirect(directory, to=to).apply(journal=journal)
"""
UNDO_SCRIPT = (
    "import sys; from palclient.redirect.plan import undo_redirect; undo_redirect(sys.argv[1])"
)
CLI_SCRIPT = "import sys; from palclient.cli.redirect import main; sys.exit(main())"

# The script signals itself: on a busy machine, an external signal may come after the last file.
SIGNAL_HOOK = """
import itertools, os, threading
replace = os.replace
replace_counter = itertools.count(1)
lock = threading.Lock()

def replace_and_signal(source, target):
    with lock:
        replace(source, target)
        if str(target).endswith(".ini") and next(replace_counter) == {after_files}:
            os.kill(os.getpid(), {signum:d})

os.replace = replace_and_signal
"""


def run_script(script: str, *arguments: str | Path, home: Path) -> subprocess.CompletedProcess[str]:
    """Run a Python script in a subprocess that stores its redirect history under ``home``."""
    environment = clean_environment() | {"XDG_STATE_HOME": str(home), "HOME": str(home)}
    command = [sys.executable, "-c", script, *arguments]
    return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)


def with_signal(script: str, after_files: int, signum: signal.Signals = SIGKILL) -> str:
    """Return ``script``, patched to signal itself after replacing ``after_files`` INI files."""
    return SIGNAL_HOOK.format(after_files=after_files, signum=signum) + script


def old_content(number: int) -> bytes:
    """Return INI file ``number`` as it is before the redirect. Each file has a different length."""
    return b"[License]\r\n" + b";" * number + f"\r\nSERVERNAME=27000@old{number}\r\nlast=1".encode()


def new_content(number: int) -> bytes:
    """Return INI file ``number`` as it should be after the redirect."""
    return old_content(number).replace(f"27000@old{number}".encode(), NEW_TRIAD.encode())


@pytest.fixture
def ini_tree(tmp_path: Path, request: pytest.FixtureRequest) -> Path:
    """Return a directory tree of INI files that list old servers. Slow tests get more files."""
    directory = tmp_path / "fleet"
    file_count = LARGE_FILE_COUNT if request.node.get_closest_marker("slow") else FILE_COUNT
    for number in range(file_count):
        path = directory / f"pc{number % 7}" / f"{number}.ini"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(old_content(number))
    return directory


def count_redirected(ini_tree: Path) -> int:
    """Count the redirected INI files, and assert that none is missing or partly written."""
    is_redirected = []
    for path in ini_tree.rglob("*"):
        if path.suffix == ".ini":
            number = int(path.stem)
            content = path.read_bytes()
            assert content in {old_content(number), new_content(number)}, path
            is_redirected.append(content == new_content(number))
        else:
            # Only temporary files may be left beside them.
            assert path.is_dir() or path.name.startswith(".palclient-")
    assert len(is_redirected) in {FILE_COUNT, LARGE_FILE_COUNT}
    return sum(is_redirected)


def assert_undo_restores_all(ini_tree: Path, journal: Path) -> None:
    """Undo the run, and check that every file is restored and no temporary file remains."""
    # A run that was killed before it wrote the journal's header has nothing to undo.
    if journal.exists() and journal.read_bytes().count(b"\n") > 0:
        report = undo_redirect(journal)
        assert {outcome.status for outcome in report.outcomes} <= {Status.CHANGED, Status.RIGHT}
    assert count_redirected(ini_tree) == 0
    assert not list(ini_tree.rglob(".palclient-*"))


@pytest.mark.parametrize(
    "after_files, signum",
    [
        (1, SIGKILL),
        (9, SIGKILL),
        (40, SIGKILL),
        (79, SIGKILL),
        (30, signal.SIGINT),
        (30, signal.SIGTERM),
    ],
)
def test_run_interrupted_by_signal_can_be_undone(
    ini_tree: Path, tmp_path: Path, after_files: int, signum: signal.Signals
) -> None:
    journal = tmp_path / "journal"
    process = run_script(
        with_signal(REDIRECT_SCRIPT, after_files, signum),
        ini_tree,
        journal,
        NEW_TRIAD,
        home=tmp_path,
    )
    # The script was killed by the signal, or exited with a KeyboardInterrupt traceback.
    assert process.returncode == -signum or "Interrupt" in process.stderr, process.stderr
    assert after_files <= count_redirected(ini_tree)
    assert_undo_restores_all(ini_tree, journal)


@pytest.mark.parametrize("signum", [SIGKILL, signal.SIGINT])
@pytest.mark.parametrize(
    "next_options", [["--to", NEW_TRIAD, "--check"], ["--journals"], ["--to", NEW_TRIAD]]
)
def test_next_run_cleans_up_and_reports_interrupted_run(
    ini_tree: Path, tmp_path: Path, signum: signal.Signals, next_options: list[str]
) -> None:
    """On Ctrl-C, a run cleans up and prints the undo command. On SIGKILL, the next run does."""
    journal = tmp_path / "journal"
    arguments = ("--to", NEW_TRIAD, "--journal", journal, ini_tree)
    first_run = run_script(
        with_signal(CLI_SCRIPT, after_files=20, signum=signum), *arguments, home=tmp_path
    )
    changed = count_redirected(ini_tree)
    undo_hint = f"--undo {journal}"
    # 130 is ExitCode.INTERRUPTED: Ctrl-C stopped the run before it finished.
    if signum is not SIGKILL and first_run.returncode == 130:
        assert f" {changed} changed, " in first_run.stdout
        assert undo_hint in first_run.stdout
        assert not find_temp_files(ini_tree)

    # Only SIGKILL leaves changes without a recorded outcome.
    journal_content = read_journal(str(journal))
    unfinished = [
        change for number, change in journal_content.changes if not journal_content.states[number]
    ]
    if signum is SIGKILL:
        # Add the temporary file that a kill in the middle of a write would leave.
        temp_file = Path(unfinished[0].target).parent / get_temp_file_name(
            unfinished[0], journal_content.run
        )
        temp_file.write_bytes(b"half")
    else:
        assert not unfinished

    # --journals lists earlier runs, and needs no path.
    paths = [] if "--journals" in next_options else [str(ini_tree)]
    next_run = run_script(CLI_SCRIPT, *next_options, *paths, home=tmp_path)
    assert not find_temp_files(ini_tree)
    if signum is SIGKILL:
        assert (
            f"interrupted: {changed} of {FILE_COUNT} files were changed. To undo it: "
            in next_run.stderr
        )
        assert undo_hint in next_run.stderr


def find_temp_files(ini_tree: Path) -> list[Path]:
    """Return the temporary files that a redirect has left in the tree."""
    return list(ini_tree.rglob(".palclient-*"))


def test_killed_undo_can_be_repeated(ini_tree: Path, tmp_path: Path) -> None:
    journal = tmp_path / "journal"
    run_script(REDIRECT_SCRIPT, ini_tree, journal, NEW_TRIAD, home=tmp_path)
    assert count_redirected(ini_tree) == FILE_COUNT
    run_script(with_signal(UNDO_SCRIPT, after_files=20), journal, home=tmp_path)
    assert count_redirected(ini_tree) == FILE_COUNT - 20
    assert_undo_restores_all(ini_tree, journal)


def test_killed_run_can_be_resumed_with_same_journal(ini_tree: Path, tmp_path: Path) -> None:
    """After two kills, the third run changes the rest, and one undo restores them all."""
    journal = tmp_path / "journal"
    for changed in (20, 40):
        run_script(
            with_signal(REDIRECT_SCRIPT, after_files=20),
            ini_tree,
            journal,
            NEW_TRIAD,
            home=tmp_path,
        )
        assert count_redirected(ini_tree) == changed

    plan_redirect(ini_tree, to=NEW_TRIAD).apply(journal=journal)
    assert count_redirected(ini_tree) == FILE_COUNT

    assert len(undo_redirect(journal).of(Status.CHANGED)) == FILE_COUNT
    assert count_redirected(ini_tree) == 0
    assert not find_temp_files(ini_tree)


@pytest.mark.slow
@pytest.mark.timeout(1200)
def test_randomly_killed_run_completes_when_repeated_and_is_undoable(
    ini_tree: Path, tmp_path: Path
) -> None:
    """Each round repeats one command, with the same journal, until it finishes without a kill."""
    random = Random(18)
    mid_write_kills = 0
    environment = clean_environment() | {"XDG_STATE_HOME": str(tmp_path), "HOME": str(tmp_path)}
    for round_number in range(400):
        # Run at least 20 rounds, and more on a fast disk, where few kills hit the write phase.
        if round_number >= 20 and mid_write_kills >= 10:
            break
        journal = tmp_path / f"journal{round_number}"
        command = [
            sys.executable,
            "-c",
            CLI_SCRIPT,
            "--to",
            NEW_TRIAD,
            "--journal",
            str(journal),
            str(ini_tree),
        ]
        for attempt in range(50):
            before = count_redirected(ini_tree)
            with subprocess.Popen(command, env=environment, stdout=PIPE, stderr=PIPE) as process:
                try:
                    # Allow more time with each attempt, so that slow machines finish too.
                    process.communicate(
                        timeout=random.uniform(0.0, RUN_DURATION_S * (1 + attempt / 5))
                    )
                except subprocess.TimeoutExpired:
                    process.kill()
            assert count_redirected(ini_tree) >= before
            if before < count_redirected(ini_tree) < LARGE_FILE_COUNT:
                mid_write_kills += 1
            if process.returncode == 0:
                break
        assert count_redirected(ini_tree) == LARGE_FILE_COUNT
        assert_undo_restores_all(ini_tree, journal)
    assert mid_write_kills >= 10  # otherwise the test has proved too little


@pytest.mark.slow
@pytest.mark.timeout(1200)
def test_runs_killed_at_random_moments_can_be_undone(ini_tree: Path, tmp_path: Path) -> None:
    random = Random(6)
    interrupted_runs = 0
    for round_number in range(200):
        journal = tmp_path / f"journal{round_number}"
        command = [
            sys.executable,
            "-c",
            CLI_SCRIPT,
            "--to",
            NEW_TRIAD,
            "--journal",
            str(journal),
            str(ini_tree),
        ]
        with subprocess.Popen(
            command, env=clean_environment(), stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
        ) as process:
            try:
                process.wait(random.uniform(0.0, RUN_DURATION_S))
            except subprocess.TimeoutExpired:
                process.kill()
        if 0 < count_redirected(ini_tree) < LARGE_FILE_COUNT:
            interrupted_runs += 1
        assert_undo_restores_all(ini_tree, journal)
    assert interrupted_runs >= 10  # otherwise too few kills hit a running redirect

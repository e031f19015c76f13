"""Planning and applying a redirect: arguments, progress, failures and interruptions."""

from __future__ import annotations

import os
import sys
from pathlib import Path

import pytest

from palclient.errors import ConfigError, ServerNameError
from palclient.platforms.atomic_write import WriteOptions
from palclient.redirect.plan import make_ini, plan_redirect, plan_undo, undo_redirect
from palclient.redirect.results import RedirectInterrupted, Status, Why
from palclient.redirect.run_history import clean_up_killed_runs, list_runs
from tests.support.privileges import as_nobody, make_named_pipe, unprivileged_directory
from tests.support.redirect_api import NEW_TRIAD, OLD_INI, OLD_TRIAD, apply_redirect, write_ini
from tests.support.systems import needs_posix


@pytest.fixture
def no_fsync(monkeypatch: pytest.MonkeyPatch) -> None:
    """Skip disk flushes, for speed."""
    monkeypatch.setattr(os, "fsync", lambda _: None)


def write_client_files(directory: Path, count: int) -> None:
    """Write one INI file per client directory. Every seventh has no SERVERNAME."""
    for number in range(count):
        path = directory / "pcs" / f"pc{number}" / "x.ini"
        path.parent.mkdir(parents=True)
        path.write_text("[A]\nSERVERNAME=1@old\n" if number % 7 else "[A]\n")


@pytest.mark.parametrize(
    "arguments",
    [
        {"port": 2.5},
        {"port": True},
        {"port": 10**400},
        {"to": NEW_TRIAD, "jobs": 2.5},
        {"to": NEW_TRIAD, "jobs": True},
        {"to": NEW_TRIAD, "path_timeout": 10**400},
        {"to": NEW_TRIAD, "path_timeout": float("nan")},
        {"to": NEW_TRIAD, "path_timeout": "1"},
    ],
)
def test_invalid_numeric_argument_is_rejected(tmp_path: Path, arguments: dict[str, object]) -> None:
    with pytest.raises(ConfigError, match="must be"):
        plan_redirect(write_ini(tmp_path), **arguments)  # type: ignore[arg-type]  # on purpose


@pytest.mark.parametrize(
    "options",
    [
        {"to": "27000@a;27000@b"},
        {"port": 1},
        {"to": None},
        {"to": None, "port": 0},
        {"jobs": 0},
        {"jobs": 65},
        {"path_timeout": 0},
        {"add": "a]b"},
        {"add": "é"},
        {"add": "A", "only_from": OLD_TRIAD},
    ],
)
def test_invalid_options_raise_and_leave_file_unchanged(
    tmp_path: Path, options: dict[str, object]
) -> None:
    path = write_ini(tmp_path)
    with pytest.raises(ConfigError):
        apply_redirect(path, **options)
    assert path.read_bytes() == OLD_INI.encode()


def test_invalid_new_servername_error_names_option_and_column() -> None:
    with pytest.raises(ServerNameError, match="--to, column 8: "):
        plan_redirect("x", to="27000@a;27000@b")


@needs_posix("symbolic links and modes")
def test_inaccessible_files_fail_without_stopping_run() -> None:
    with unprivileged_directory() as directory, as_nobody():
        writable_files = [write_ini(directory, f"good{number}.ini") for number in range(3)]
        non_utf8_path = Path(os.fsdecode(os.fsencode(directory) + b"/\xff\xfe\n.ini"))
        try:
            writable_files.append(write_ini(directory, non_utf8_path.name))
        except OSError:
            assert sys.platform == "darwin"  # macOS allows only UTF-8 file names
        write_ini(directory, "unreadable.ini").chmod(0)
        write_ini(directory, "readonly.ini").chmod(0o444)
        (directory / "loop.ini").symlink_to("loop.ini")
        (directory / "nowhere.ini").symlink_to("gone.ini")
        make_named_pipe(directory / "pipe.ini")
        write_ini(directory / "closed", "x.ini")
        (directory / "closed").chmod(0)

        report = plan_redirect([directory, directory / "missing.ini"], to=NEW_TRIAD).apply(
            journal=directory / "journal"
        )

        assert sorted(outcome.path for outcome in report.of(Status.CHANGED)) == sorted(
            map(str, writable_files)
        )
        failure_reasons = {
            Path(outcome.path).name: outcome.reason for outcome in report.of(Status.FAILED)
        }
        assert failure_reasons.keys() == {
            "unreadable.ini",
            "readonly.ini",
            "loop.ini",
            "nowhere.ini",
            "pipe.ini",
            "closed",
            "missing.ini",
        }
        assert "read-only" in failure_reasons["readonly.ini"]
        assert "Permission denied" in failure_reasons["unreadable.ini"]
        assert not report.is_complete

        undo_redirect(report.journal or "")
        assert {path.read_bytes() for path in writable_files} == {OLD_INI.encode()}
        (directory / "closed").chmod(0o755)


@needs_posix("symbolic links and modes")
def test_planning_reports_read_only_file() -> None:
    with unprivileged_directory() as directory, as_nobody():
        write_ini(directory).chmod(0o444)
        plan = plan_redirect(directory, to=NEW_TRIAD)
        assert [outcome.reason for outcome in plan.outcomes] == ["it is read-only for this user"]
        assert plan.changes == ()


def test_progress_reaches_total_when_planning_and_applying(tmp_path: Path) -> None:
    for number in range(5):
        write_ini(tmp_path, f"{number}.ini")
    progress: list[tuple[int, int]] = []

    plan = plan_redirect(
        tmp_path,
        to=NEW_TRIAD,
        on_progress=lambda completed, total: progress.append((completed, total)),
    )
    last_completed, last_total = progress[-1]
    assert last_completed == last_total >= 5

    progress.clear()
    plan.apply(on_progress=lambda completed, total: progress.append((completed, total)))
    assert progress == [(number, 5) for number in range(1, 6)]


@pytest.mark.parametrize("interrupt_after", [0, 1, 7])
def test_ctrl_c_leaves_accurate_report_and_undoable_journal(
    tmp_path: Path, interrupt_after: int
) -> None:
    for number in range(20):
        write_ini(tmp_path, f"{number}.ini")
    plan = plan_redirect(tmp_path, to=NEW_TRIAD)

    def interrupt(completed: int, total: int) -> None:
        del total
        if completed > interrupt_after:
            raise KeyboardInterrupt

    with pytest.raises(RedirectInterrupted) as exc_info:
        plan.apply(jobs=2, on_progress=interrupt)

    report = exc_info.value.report
    written = [path for path in tmp_path.glob("*.ini") if path.read_bytes() != OLD_INI.encode()]
    assert len(report.of(Status.CHANGED)) == len(written) > interrupt_after
    assert {outcome.why for outcome in report.of(Status.FAILED)} <= {Why.INTERRUPTED}
    assert len(report.outcomes) == 20
    assert not list(tmp_path.glob(".palclient-*"))
    assert [(run.state, run.written) for run in list_runs()] == [
        ("complete" if len(written) == 20 else "incomplete", len(written))
    ]
    assert clean_up_killed_runs() == ()

    undo_report = undo_redirect(report.journal or "")
    assert [outcome.status for outcome in undo_report.outcomes] == [Status.CHANGED] * len(written)


def test_plan_without_diff_still_applies_changes(tmp_path: Path) -> None:
    """Diffs are optional because they take a quarter of the memory in a run of 100,000 files."""
    path = write_ini(tmp_path)
    plan = plan_redirect([path, tmp_path / "new.ini"], to=NEW_TRIAD, add="License", with_diff=False)
    assert not plan.diff()
    assert len(plan.apply().of(Status.CHANGED)) == 2
    assert path.read_bytes() == OLD_INI.replace(OLD_TRIAD, NEW_TRIAD).encode()


@pytest.mark.usefixtures("no_fsync")
def test_interrupted_report_marks_exactly_written_files_as_changed(tmp_path: Path) -> None:
    """This includes files that a worker wrote but had not reported yet when Ctrl-C arrived."""

    def interrupt(completed: int, _: int) -> None:
        if completed == 40:
            raise KeyboardInterrupt

    write_client_files(tmp_path, 70)
    with pytest.raises(RedirectInterrupted) as exc_info:
        plan_redirect(tmp_path, to="1@new").apply(journal=tmp_path / "j", on_progress=interrupt)

    outcomes = exc_info.value.report.outcomes
    reported = [(outcome.path, outcome.status is Status.CHANGED) for outcome in outcomes]
    on_disk = [(str(path), "new" in path.read_text()) for path in tmp_path.rglob("*.ini")]
    assert reported == sorted(on_disk)


@pytest.mark.parametrize("port", [1, 65535])
def test_lowest_and_highest_ports_are_accepted(tmp_path, port):
    (change,) = plan_redirect(write_ini(tmp_path), port=port).changes
    assert change.new.startswith(f"{port}@")


@pytest.mark.parametrize(
    "arguments",
    [
        {"port": -1},
        {"port": 65536},
        {"port": 1, "add": "A"},
        {"to": NEW_TRIAD, "add": " "},
        {"to": NEW_TRIAD, "add": "a\nb"},
    ],
)
def test_invalid_port_or_section_is_rejected_even_without_files(arguments):
    with pytest.raises(ConfigError):
        plan_redirect([], **arguments)


def test_redirect_and_undo_keep_group_but_not_mtime_by_default(tmp_path):
    """By default, a rewritten file must keep its group, and gets a new modification time."""
    expected = WriteOptions(allow_group_change=False, preserve_mtime=False)
    plan = plan_redirect(write_ini(tmp_path), to=NEW_TRIAD)
    assert plan.options == expected
    assert plan_undo(plan.apply().journal).options == expected


@pytest.mark.parametrize("name", ["absent", "unknown"])
def test_plan_raises_attribute_error_for_unknown_name(name):
    assert not hasattr(plan_redirect([], to=NEW_TRIAD), name)


def test_make_ini_rejects_path_with_nul_character(tmp_path):
    with pytest.raises(ConfigError):
        make_ini(tmp_path / "a\0b.ini", NEW_TRIAD)

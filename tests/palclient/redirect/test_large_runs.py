"""Runs with more files than a batch: the memory does not grow, and nothing else differs."""

from __future__ import annotations

import gc
import json
import os
import tempfile
import tracemalloc
from collections.abc import Iterator
from contextlib import nullcontext, redirect_stdout
from operator import itemgetter
from pathlib import Path

import pytest

from palclient import cli
from palclient.cli.json_stream import JsonReader
from palclient.cli.redirect_input import read_path_list
from palclient.errors import ConfigError
from palclient.redirect.plan import plan_redirect
from palclient.redirect.results import RedirectInterrupted, Status
from palclient.redirect.spool import BATCH, Spool
from tests.privileges import room_for

MODES = {
    "diff": "--to 1@new pcs --dry-run --by-machine --report table.csv",
    "json": "--to 1@new --list table.csv --dry-run --json",
    "write": "--to 1@new --list json --journal journal",
    "after a kill": "--to 1@newer pcs --journal journal",
    "undo": "--undo journal",
}


@pytest.fixture(autouse=True)
def no_flush(monkeypatch: pytest.MonkeyPatch) -> None:
    """Do not wait for the disk."""
    monkeypatch.setattr(os, "fsync", lambda _: None)


def shrink_batches(patch: pytest.MonkeyPatch, size: int) -> None:
    """Let a few files do what thousands do."""
    for name in ("redirect.spool.BATCH", "cli.redirect_output.BATCH"):
        patch.setattr(f"palclient.{name}", size)
    for name in ("redirect.file_batches.AHEAD", "redirect.spooled_plan.AHEAD"):
        patch.setattr(f"palclient.{name}", 8)
    patch.setattr("palclient.cli.redirect_output._PRINTED", size)
    patch.setattr("palclient.redirect.spool._BLOCK", size // 16)


def make_fleet(folder: Path, files: int) -> None:
    """Write a file for each machine; every seventh has no SERVERNAME."""
    for number in range(files):
        path = folder / "pcs" / f"pc{number}" / "x.ini"
        path.parent.mkdir(parents=True)
        path.write_text("[A]\nSERVERNAME=1@old\n" if number % 7 else "[A]\n")


def run_modes(folder: Path, files: int) -> Iterator[tuple[str, int]]:
    """Yield each mode with the peak of its allocations.  Its output is in a file of its name."""
    make_fleet(folder, files)
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(folder)
        for name in ("XDG_STATE_HOME", "LOCALAPPDATA", "HOME"):
            patch.setenv(name, str(folder))
        for mode, words in MODES.items():
            if mode == "after a kill":
                lines = Path("journal").read_bytes().splitlines(keepends=True)
                Path("journal").write_bytes(b"".join(lines[:files]))
            with open(mode, "w", encoding="utf-8") as output, redirect_stdout(output):
                gc.collect()
                tracemalloc.start()
                try:
                    assert cli.main(["redirect", "--jobs", "1", *words.split()]) == 0
                    peak_bytes = tracemalloc.get_traced_memory()[1]
                finally:
                    tracemalloc.stop()
            yield mode, peak_bytes


@pytest.mark.slow
@pytest.mark.timeout(1200)
def test_no_mode_keeps_its_files_in_memory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """They took 1,000 bytes each and more.  Small batches cost more than real ones."""
    shrink_batches(monkeypatch, 256)
    # pathlib interns each name, and now and then Python allocates that table of 2 MB anew.
    monkeypatch.setattr("sys.intern", str)
    _, few, many = (dict(run_modes(tmp_path / str(files), files)) for files in (9, 1100, 2892))
    slopes = {mode: (many[mode] - few[mode]) // (2892 - 1100) for mode in MODES}
    assert max(slopes.values()) < 250, slopes


def test_batches_change_no_output(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """R6; and a small run needs no temporary file."""

    def outputs(folder: Path) -> dict[str, str]:
        names = [*dict(run_modes(folder, 45)), "table.csv"]
        return {name: (folder / name).read_text("utf-8").replace(folder.name, "") for name in names}

    with monkeypatch.context() as patch:
        patch.setattr(tempfile, "TemporaryFile", None)
        whole = outputs(tmp_path / "whole")
    shrink_batches(monkeypatch, 16)
    assert outputs(tmp_path / "parts") == whole
    assert whole["json"] == json.dumps(json.loads(whole["json"]), indent=2) + "\n"


def test_an_interrupted_run_reports_each_file_that_it_wrote(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """R6: whether its outcome was in the temporary file, in memory, or not read yet."""

    def interrupt(done: int, _: int) -> None:
        if done == 40:
            raise KeyboardInterrupt

    shrink_batches(monkeypatch, 16)
    make_fleet(tmp_path, 70)
    with pytest.raises(RedirectInterrupted) as caught:
        plan_redirect(tmp_path, to="1@new").apply(journal=tmp_path / "j", on_progress=interrupt)
    assert [(one.path, one.status is Status.CHANGED) for one in caught.value.report.outcomes] == (
        sorted((str(path), "new" in path.read_text()) for path in tmp_path.rglob("*.ini"))
    )


@pytest.mark.parametrize("room_bytes", [None, 0, 20_000])
def test_a_spool_loses_nothing_if_the_disk_is_full(room_bytes: int | None) -> None:
    """From the start, or in the middle of a batch; later there is room again."""
    items = [(number % 97, -number) for number in range(5 * BATCH + 5)]
    plain, ordered = Spool[tuple[int, int]](), Spool[tuple[int, int]](key=itemgetter(0))
    for spool in (plain, ordered):
        with nullcontext() if room_bytes is None else room_for(room_bytes):
            spool.extend(items[: 4 * BATCH])
        spool.extend(items[4 * BATCH :])
    assert (len(ordered), list(ordered)) == (len(items), sorted(items, key=itemgetter(0)))
    for start in (0, 33, BATCH, 5 * BATCH + 1, len(items)):
        assert list(plain.since(start)) == items[start:]


@pytest.mark.parametrize("value", [1e100, 12345, ' \\" \\', {"a": {"b": "}"}, "c": 1}, [], None])
def test_json_may_be_cut_into_chunks_anywhere(value: object) -> None:
    """R6: a string is chunks of one character."""
    reader = JsonReader(json.dumps({"skip": value, "read": value}, indent=2))
    assert [getattr(reader, str(name))() for name in reader.members("{}")] == [None, value]
    assert not reader.peek()


def test_only_a_whole_document_is_a_report(tmp_path: Path) -> None:
    """R6: otherwise files that failed would be forgotten."""
    text = '{"files": [{"path": "a", "status": "failed", "why": ""}], "diff": "\\n"}'
    for broken in (text * 2, "{}", *(text[:end] for end in range(len(text)))):
        (tmp_path / "report").write_text(broken)
        with pytest.raises(ConfigError, match="not a report"):
            read_path_list(str(tmp_path / "report"), only_failed=True)

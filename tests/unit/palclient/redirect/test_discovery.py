"""Patterns that lead through folders which cannot be read, and the paths of Windows."""

from __future__ import annotations

import ntpath
import os
from contextlib import nullcontext
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from palclient.redirect.discovery import CandidatePath, get_host_or_directory, is_unc, visit_path
from palclient.redirect.plan import plan_redirect
from palclient.redirect.results import Status
from tests.support.privileges import as_nobody, unprivileged_directory


@pytest.mark.skipif(os.name != "posix", reason="POSIX only: modes")
@pytest.mark.parametrize("pattern", ["*/app/x.ini", "*/*/x.ini", "**/x.ini"])
def test_a_pattern_reports_what_it_could_not_search(pattern: str) -> None:
    """R6: the failed path stands for the same files in the next run, and for no others."""
    with unprivileged_directory() as fleet, as_nobody():
        machine = fleet / "pc[1]"
        (machine / "app").mkdir(parents=True)
        for name in ("x.ini", "other.ini"):
            (machine / "app" / name).write_text("[License]\nSERVERNAME=1@old\n")
        machine.chmod(0)
        (outcome,) = plan_redirect(fleet / pattern, to="1@new").outcomes
        machine.chmod(0o700)
        assert outcome.status is Status.FAILED
        again = plan_redirect(outcome.path, to="1@new")
        assert [change.path for change in again.changes] == [str(machine / "app" / "x.ini")]


@pytest.mark.parametrize("path", [r"\\?\C:\missing\x.ini", r"\\pc*\c$\x.ini"])
def test_a_drive_is_no_pattern(path: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """R6: such a path fails by itself, and does not end the run."""
    monkeypatch.setattr(os.path, "splitdrive", ntpath.splitdrive)
    (outcome,) = plan_redirect(path, to="1@new").outcomes
    assert outcome.status is Status.FAILED


def test_the_prefix_of_long_paths_is_no_machine() -> None:
    """R8: otherwise one machine that is off would end the attempts at all others."""
    assert get_host_or_directory(r"\\?\UNC\PC7\c$\x.ini") == "pc7"
    assert not is_unc(r"\\?\C:\x.ini")


@pytest.mark.parametrize("tag, is_searched", [(0, True), (0xA0000003, False), (0x9000001A, True)])
def test_a_junction_is_skipped_like_a_link(tag: int, *, is_searched: bool) -> None:
    """R1: Python calls it a folder. Other reparse points, such as OneDrive's, are no links."""
    entry = SimpleNamespace(
        name="below",
        is_symlink=lambda: False,
        is_dir=lambda **_: True,
        stat=lambda **_: SimpleNamespace(st_reparse_tag=tag),
    )
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("sys.platform", "win32")
        patch.setattr(os, "scandir", lambda _: nullcontext([entry]))
        found = visit_path(CandidatePath(order=0, path="", parts=("**", "x.ini")), Mock())
    assert ("below" in [one.path for one in found.candidates]) is is_searched
    assert found.links == (() if is_searched else ("below",))

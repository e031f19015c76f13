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
def test_unreadable_directory_is_reported_as_retryable_glob(pattern: str) -> None:
    """Retrying the reported path must select the files that the pattern missed, and no others."""
    with unprivileged_directory() as root, as_nobody():
        client_directory = root / "pc[1]"
        (client_directory / "app").mkdir(parents=True)
        for name in ("x.ini", "other.ini"):
            (client_directory / "app" / name).write_text("[License]\nSERVERNAME=1@old\n")

        client_directory.chmod(0)
        (outcome,) = plan_redirect(root / pattern, to="1@new").outcomes
        client_directory.chmod(0o700)
        assert outcome.status is Status.FAILED

        retry_plan = plan_redirect(outcome.path, to="1@new")
        assert [change.path for change in retry_plan.changes] == [
            str(client_directory / "app" / "x.ini")
        ]


@pytest.mark.parametrize("path", [r"\\?\C:\missing\x.ini", r"\\pc*\c$\x.ini"])
def test_wildcard_in_windows_drive_fails_path_without_raising(
    path: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(os.path, "splitdrive", ntpath.splitdrive)
    (outcome,) = plan_redirect(path, to="1@new").outcomes
    assert outcome.status is Status.FAILED


def test_windows_long_path_prefix_is_not_treated_as_host() -> None:
    """Timeouts are counted per host, so one offline machine would make the run skip all others."""
    assert get_host_or_directory(r"\\?\UNC\PC7\c$\x.ini") == "pc7"
    assert not is_unc(r"\\?\C:\x.ini")


# An ordinary directory, a junction and a OneDrive directory.
@pytest.mark.parametrize(
    "reparse_tag, is_searched", [(0, True), (0xA0000003, False), (0x9000001A, True)]
)
def test_junction_is_not_searched_but_other_reparse_points_are(
    reparse_tag: int, *, is_searched: bool
) -> None:
    """Python reports a Windows junction as a directory, although it is a link.

    Other reparse points, such as OneDrive directories, are not links.
    """
    entry = SimpleNamespace(
        name="below",
        is_symlink=lambda: False,
        is_dir=lambda **_: True,
        stat=lambda **_: SimpleNamespace(st_reparse_tag=reparse_tag),
    )

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("sys.platform", "win32")
        patch.setattr(os, "scandir", lambda _: nullcontext([entry]))
        result = visit_path(CandidatePath(order=0, path="", parts=("**", "x.ini")), Mock())

    assert ("below" in [candidate.path for candidate in result.candidates]) is is_searched
    assert result.links == (() if is_searched else ("below",))

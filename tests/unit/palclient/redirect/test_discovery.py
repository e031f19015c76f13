"""Expanding directories, glob patterns and Windows paths into files."""

from __future__ import annotations

import ntpath
import os
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from palclient.redirect.discovery import (
    CandidatePath,
    DiscoveredPath,
    get_host_or_directory,
    is_unc,
    visit_path,
)
from palclient.redirect.plan import plan_redirect
from palclient.redirect.request import ServerNameEditOptions
from palclient.redirect.results import RedirectReport, Status, Why
from tests.support.privileges import as_nobody, unprivileged_directory
from tests.support.redirect_api import NEW_TRIAD, OLD_INI, apply_redirect, write_ini
from tests.support.systems import needs_posix


def write_sample_tree(directory: Path) -> None:
    """Write nested INI files, two other files, and a directory named like an INI file."""
    for name in (
        "a.ini",
        "B.INI",
        ".hidden.ini",
        "sub/c.ini",
        "sub/deep/d.Ini",
        "folder.ini/e.ini",
    ):
        write_ini(directory, name)
    write_ini(directory, "readme.txt", OLD_INI)
    write_ini(directory, "sub/.palclient-0123-4567.tmp", OLD_INI)


def changed_paths(report: RedirectReport, directory: Path) -> list[str]:
    """Return the paths of the changed files, relative to ``directory``."""
    changed = report.of(Status.CHANGED)
    return [Path(outcome.path).relative_to(directory).as_posix() for outcome in changed]


def test_directory_search_finds_ini_files_recursively_ignoring_case(tmp_path: Path) -> None:
    write_sample_tree(tmp_path)
    report = apply_redirect(tmp_path)
    assert changed_paths(report, tmp_path) == [
        ".hidden.ini",
        "B.INI",
        "a.ini",
        "folder.ini/e.ini",
        "sub/c.ini",
        "sub/deep/d.Ini",
    ]
    # A directory named like an INI file is searched, but is itself reported as skipped.
    assert [(outcome.path, outcome.why) for outcome in report.of(Status.SKIPPED)] == [
        (str(tmp_path / "folder.ini"), Why.FOLDER)
    ]


@pytest.mark.parametrize(
    "pattern, expected_paths",
    [
        ("*.txt", ["readme.txt"]),
        ("[ab].ini", ["a.ini"]),
        ("?.ini", ["a.ini"]),
        ("sub/*.ini", ["sub/c.ini"]),
        ("*/c.ini", ["sub/c.ini"]),
        ("**/c.ini", ["sub/c.ini"]),
        ("sub/**", ["sub/c.ini", "sub/deep/d.Ini"]),
        ("s*", ["sub/c.ini", "sub/deep/d.Ini"]),
        ("*/*/*.Ini", ["sub/deep/d.Ini"]),
    ],
)
@needs_posix("symbolic links and modes")
def test_glob_pattern_is_expanded(tmp_path: Path, pattern: str, expected_paths: list[str]) -> None:
    """Windows shells pass patterns to the command unexpanded."""
    write_sample_tree(tmp_path)
    assert changed_paths(apply_redirect(str(tmp_path / pattern)), tmp_path) == expected_paths


@needs_posix("symbolic links and modes")
def test_relative_glob_starts_at_working_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    write_sample_tree(tmp_path)
    monkeypatch.chdir(tmp_path)
    report = apply_redirect("*.ini")
    changed = [outcome.path for outcome in report.outcomes if outcome.status is Status.CHANGED]
    # The pattern also matches the directory "folder.ini", which is searched.
    assert changed == [".hidden.ini", "a.ini", "folder.ini/e.ini"]
    assert (tmp_path / "a.ini").read_bytes() != OLD_INI.encode()


def test_existing_file_with_brackets_is_not_treated_as_glob(tmp_path: Path) -> None:
    write_ini(tmp_path, "a.ini")
    bracketed_path = write_ini(tmp_path, "[a].ini")
    assert changed_paths(apply_redirect(bracketed_path), tmp_path) == ["[a].ini"]


def test_empty_directory_and_unmatched_glob_are_reported_as_skipped(tmp_path: Path) -> None:
    report = apply_redirect(tmp_path, str(tmp_path / "*.ini"))
    assert [(outcome.status, outcome.why) for outcome in report.outcomes] == [
        (Status.SKIPPED, Why.NOTHING_FOUND)
    ] * 2
    assert report.is_complete is True
    assert report.found_any is False


@needs_posix("symbolic links and modes")
def test_file_reached_by_several_paths_is_changed_once(tmp_path: Path) -> None:
    path = write_ini(tmp_path)
    (tmp_path / "link.ini").symlink_to(path)
    report = apply_redirect(path, tmp_path, str(tmp_path / "*.ini"), path)
    assert len(report.of(Status.CHANGED)) == 1
    assert report.is_complete
    assert (tmp_path / "link.ini").is_symlink()


@needs_posix("symbolic links and modes")
def test_directory_symlink_is_followed_only_if_passed_explicitly(tmp_path: Path) -> None:
    """Links found by a search may form a cycle. Skipping them does not fail the run."""
    path = write_ini(tmp_path, "real/a.ini")
    (tmp_path / "x.ini").symlink_to("real")
    (tmp_path / "real" / "back.ini").symlink_to("..")

    plan = plan_redirect(tmp_path, to=NEW_TRIAD)
    reason = "it is a link to a folder, and links to folders are not followed"
    assert [(outcome.path, outcome.why, outcome.reason) for outcome in plan.outcomes] == [
        (str(tmp_path / "real" / "back.ini"), Why.FOLDER, reason),
        (str(tmp_path / "x.ini"), Why.FOLDER, reason),
    ]
    assert [change.target for change in plan.changes] == [str(path)]

    assert [
        change.target for change in plan_redirect(tmp_path / "x.ini", to=NEW_TRIAD).changes
    ] == [str(path)]
    assert plan.apply().is_complete


def test_empty_path_fails() -> None:
    """An unset shell variable must not select the working directory."""
    (outcome,) = plan_redirect("", to=NEW_TRIAD).outcomes
    assert outcome.status == Status.FAILED
    assert outcome.reason == "the name is empty"


@pytest.mark.parametrize(
    "path, expected_group",
    [
        (r"\\PC7\c$\x.ini", "pc7"),
        ("//pc7/share/a/x.ini", "pc7"),
        ("/mnt/pc7/x.ini", "/mnt/pc7"),
        ("x.ini", ""),
    ],
)
def test_path_is_grouped_by_unc_host_or_parent_directory(path: str, expected_group: str) -> None:
    assert get_host_or_directory(path) == expected_group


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


@pytest.mark.parametrize(
    "path, host", [(r"\\?\UNC\pc7", "pc7"), (r"\\.\UNC\pc7\c$", "pc7"), (r"\\pc7\c$", "pc7")]
)
def test_short_unc_path_is_grouped_by_host(path, host):
    assert get_host_or_directory(path) == host


@pytest.mark.parametrize(
    "parts, is_tree", [((), False), (("*",), False), (("**", "a"), True), (("a", "**"), False)]
)
def test_candidate_is_tree_only_if_pattern_starts_with_double_star(parts, is_tree):
    """``is_tree`` means that a directory is searched together with all of its subdirectories."""
    assert CandidatePath(order=0, path="pcs", parts=parts).is_tree is is_tree


@pytest.mark.parametrize(
    "pattern, directory, parts",
    [
        ("/*.ini", os.sep, ("*.ini",)),
        ("*.ini", "", ("*.ini",)),
        ("a/b//*/c/", str(Path("a/b")), ("*", "c")),
        pytest.param(r"a\b*", "", (r"a\b*",), marks=needs_posix("backslashes in file names")),
    ],
)
def test_glob_is_split_before_first_wildcard_component(pattern, directory, parts):
    argument = CandidatePath(order=0, path=pattern, is_explicit=True)
    (candidate,) = visit_path(argument, ServerNameEditOptions()).candidates
    assert candidate.path == directory
    assert candidate.parts == parts


def test_glob_with_literal_file_name_reports_only_existing_matches(tmp_path):
    write_sample_tree(tmp_path)
    results = plan_redirect(tmp_path / "*" / "c.ini", to=NEW_TRIAD).results
    assert [Path(result.path) for result in results] == [tmp_path / "sub" / "c.ini"]


def test_recursive_glob_descends_into_directory_matched_by_wildcard(tmp_path):
    write_sample_tree(tmp_path)
    results = plan_redirect(tmp_path / "**" / "de*" / "*", to=NEW_TRIAD).results
    assert [Path(result.path).name for result in results] == ["d.Ini"]


@pytest.mark.parametrize("ini_names, expected_text", [([], "*.ini"), (["cam.ini"], "cam.ini")])
def test_outcome_of_empty_directory_names_files_searched_for(tmp_path, ini_names, expected_text):
    (outcome,) = plan_redirect(tmp_path, to=NEW_TRIAD, ini_names=ini_names).outcomes
    assert expected_text in outcome.reason


@pytest.mark.parametrize("name", ["existing.cfg", "missing.ini"])
def test_retried_search_result_is_filtered_by_ini_name(tmp_path, name):
    """A ``DiscoveredPath`` came from an earlier search, so it is skipped unless named cam.ini."""
    write_ini(tmp_path, "existing.cfg")
    plan = plan_redirect(DiscoveredPath(tmp_path / name), to=NEW_TRIAD, ini_names="cam.ini")
    assert [outcome.why for outcome in plan.outcomes] == [Why.UNRELATED]


@pytest.mark.parametrize("name", ["a\0b.ini", "a\0b/*.ini"])
def test_path_with_nul_character_fails_without_raising(tmp_path, name):
    (outcome,) = plan_redirect(tmp_path / name, to=NEW_TRIAD).outcomes
    assert outcome.status is Status.FAILED

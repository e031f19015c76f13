"""Selecting files with ``--ini-name``."""

import json
from pathlib import Path

import pytest

from palclient.cli.redirect import main
from palclient.errors import ConfigError
from palclient.redirect import RedirectPlan, Why, plan_redirect
from tests.support.redirect_fleet import NEW_SERVERNAME, UNRELATED_INI, write_file


@pytest.fixture(autouse=True)
def _working_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def redirect(*arguments):
    return main(
        ["--to", NEW_SERVERNAME, "--journal", "journal", "--ini-name", "cam.ini", *arguments]
    )


@pytest.mark.parametrize("directory", ["pcs", "pcs/*"])
def test_search_reads_only_selected_names(directory):
    names = ["CAM.INI", "app[1].cfg", "Bu\u0308ro.ini"]
    for name in [*names, "webcam.ini", "app1.cfg", "palclient.ini"]:
        write_file(f"pcs/pc1/{name}")
    plan = plan_redirect(
        directory, to=NEW_SERVERNAME, ini_names=["cam.ini", "app[1].cfg", "B\xdcRO.ini"]
    )
    assert {Path(change.path).name for change in plan.changes} == set(names)
    assert plan.outcomes == ()
    assert plan.notes == ()


@pytest.mark.parametrize("arguments", ["pcs/scan.ini", "--list list", "**/*.[iI][nN][iI]"])
def test_explicit_files_are_not_filtered(arguments):
    file = write_file("pcs/scan.ini", UNRELATED_INI)
    write_file("list", "pcs/scan.ini\n")
    assert redirect(*arguments.split()) == 0
    assert NEW_SERVERNAME in file.read_text()


def test_check_ignores_other_files():
    write_file("pcs/Cam.ini")
    scanner = write_file("pcs/scan.ini", UNRELATED_INI)
    assert redirect("pcs", "--check") == 3
    assert redirect("pcs") == 0
    assert redirect("pcs", "--check") == 0
    assert scanner.read_text() == UNRELATED_INI


def test_retry_filters_only_searched_files(capsys):
    for machine in "abcd":
        write_file(f"{machine}/Cam.ini")
        write_file(f"{machine}/scan.ini", UNRELATED_INI)
    searched = ["a", "b/*.[iI][nN][iI]", "c/Cam.ini", "c/scan.ini", "offline"]
    rows = "".join(f"{path},failed,search\n" for path in searched)
    write_file("report.csv", f"path,status,found_by\n{rows}d/scan.ini,failed,name\n")
    assert redirect("--only-failed", "report.csv", "--json") == 1
    files = json.loads(capsys.readouterr().out)["files"]
    assert {Path(file["path"]).as_posix(): file["status"] for file in files} == {
        "a/Cam.ini": "changed",
        "b/Cam.ini": "changed",
        "c/Cam.ini": "changed",
        "c/scan.ini": "skipped",
        "offline": "failed",
        "d/scan.ini": "changed",
    }


def test_empty_retry_does_not_warn(capsys):
    write_file("report.csv", "path,status\n")
    assert redirect("--only-failed", "report.csv") == 0
    assert "warning:" not in capsys.readouterr().out


@pytest.mark.parametrize(
    "keys",
    [
        "MailFrom=a@b.example",
        "DSN=parts\nDriver=OpenGL",
        "Database=parts",
        "DSN=parts\nMailFrom=a@b",
    ],
)
def test_name_overrides_lone_key_with_warning(keys):
    write_file("pcs/Cam.ini", f"[Settings]\nSERVERNAME=lic1\n{keys}\n")
    assert plan_redirect("pcs", to=NEW_SERVERNAME).changes == ()
    (change,) = plan_redirect("pcs", to=NEW_SERVERNAME, ini_names="cam.ini").changes
    assert "because section [Settings]" in change.warnings[0].message


@pytest.mark.parametrize(
    "text",
    [
        "[Database]\nServerName=lic1",
        "[Main]\nServerName=lic1\nDatabase=erp\nUser=sa",
        "[Main]\nServerName=lic1\nDatabase=erp\nPort=5432",
        "[Main]\nServerName=lic1\nDSN=erp\nPWD=x",
        "[Main]\nServerName=lic1\nMailFrom=a@b\nPort=587",
        "[Main]\nServerName=lic1\nPort=587\nPassword=x",
        "[Main]\nServerName=https://lic1\nDSN=erp",
        "[Main]\nServerName=Friday Night Server",
        "[Main]\nServerName=lic1\nDriver=acme\nDatabase=erp",
        "[SMTP]\nHost=mx1",
    ],
)
def test_name_does_not_override_stronger_evidence(text):
    write_file("pcs/settings.ini", text)
    plan = plan_redirect("pcs", to=NEW_SERVERNAME, ini_names="settings.ini", add="License")
    assert [outcome.why for outcome in plan.foreseen()] == [Why.UNRELATED]


@pytest.mark.parametrize(
    "names, missing",
    [
        (["Cam.ini", "Cma.ini"], ["Cma.ini"]),
        (["Cam.ini", "palclient.ini"], []),
        (["Cam", "palclient.ini"], ["Cam", "palclient.ini"]),
    ],
)
def test_missing_name_is_reported(names, missing):
    write_file("pcs/Cam.ini")
    report = plan_redirect("pcs", to=NEW_SERVERNAME, ini_names=names).apply(journal="journal")
    assert [note.split("'")[1] for note in report.notes] == missing


def test_search_without_match_warns_and_exits_with_4(capsys):
    write_file("pcs/palclient.ini")
    assert redirect("pcs") == 4
    assert "warning: No file named 'cam.ini'" in capsys.readouterr().out


@pytest.mark.parametrize("names", ["", "app/Cam.ini", "app\\Cam.ini", "*.ini", [None], 7])
def test_invalid_name_is_rejected(names):
    with pytest.raises(ConfigError, match="file name"):
        plan_redirect(".", to=NEW_SERVERNAME, ini_names=names)


def test_undo_rejects_ini_name(capsys):
    assert main(["--undo", "journal", "--ini-name", "Cam.ini"]) == 2
    assert "cannot be combined with --ini-name" in capsys.readouterr().err


def test_plan_pickled_without_notes_can_be_applied():
    file = write_file("Cam.ini")
    plan = RedirectPlan.__new__(RedirectPlan)
    plan.__setstate__(plan_redirect(file, to=NEW_SERVERNAME).__getstate__()[:5])
    assert plan.apply(journal="journal").notes == ()
    assert NEW_SERVERNAME in file.read_text()

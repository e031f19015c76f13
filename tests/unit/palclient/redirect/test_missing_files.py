"""A file fails if an SMB share has deleted it, and only its copy remains."""

from pathlib import Path

import pytest

from palclient.cli.redirect import main
from palclient.redirect import Status, plan_redirect
from tests.support.redirect_fleet import write_file

INI = Path("pcs/a/palclient.ini")
COPY = Path("pcs/a/palclient.ini.palclient-5f0c91ab.new")


@pytest.fixture(autouse=True)
def _create_copy(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    write_file(COPY, "[License]\nSERVERNAME=1@new\n")


@pytest.mark.parametrize("options", [{}, {"ini_names": "PALCLIENT.INI"}, {"add": "License"}])
@pytest.mark.parametrize("path", ["pcs", "pcs/*/*.ini", "**/*.ini", "*/a/palclient.ini", INI])
def test_missing_file_fails_with_name_of_copy(path, options):
    (outcome,) = plan_redirect(path, to="1@new", **options).foreseen()
    assert (Path(outcome.path), outcome.status) == (INI, Status.FAILED)
    assert f"{COPY.name} to palclient.ini" in outcome.reason


def test_check_and_retry_fail_until_copy_is_renamed():
    command = ["--to", "1@new", "--report", "report.csv"]
    assert main([*command, "pcs", "--check"]) == 1
    assert main([*command, "--only-failed", "report.csv"]) == 1
    COPY.rename(INI)
    assert main([*command, "--only-failed", "report.csv"]) == 0


def test_copy_beside_its_file_is_ignored():
    write_file(INI)
    (outcome,) = plan_redirect("pcs", to="1@new").foreseen()
    assert outcome.status is Status.CHANGED


def test_copy_of_unselected_file_is_ignored():
    (outcome,) = plan_redirect("pcs", to="1@new", ini_names="cam.ini").foreseen()
    assert outcome.status is Status.SKIPPED

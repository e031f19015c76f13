"""The empty mount point of a computer that is switched off is named among the search gaps."""

from pathlib import Path

import pytest

from palclient.cli.redirect import main
from palclient.platforms import registry
from palclient.redirect import plan_redirect
from tests.support.stubs.registry import FakeRegistry


def add_file(name, text="[License]\nSERVERNAME=1@old\n"):
    Path(name).parent.mkdir(parents=True, exist_ok=True)
    Path(name).write_text(text)


def list_named_directories(*paths):
    notes = plan_redirect(paths, to="1@new", from_host="old").notes
    return [Path(note.partition(" is empty.")[0]).name for note in notes]


@pytest.fixture(autouse=True)
def _create_site(tmp_path, monkeypatch):
    """Two clients, a computer without the application, and one that is switched off."""
    monkeypatch.chdir(tmp_path)
    add_file("pcs/a/app/palclient.ini")
    add_file("pcs/a/tool/palclient.ini")
    add_file("pcs/b/app/palclient.ini", "[License]\nSERVERNAME=1@other\n")
    add_file("pcs/plain/notes.txt")
    for name in ("off", "Logs", "a/exports", "b/app/exports"):
        Path("pcs", name).mkdir()


@pytest.mark.parametrize(
    "paths",
    ["pcs", "pcs/", "pcs ./pcs", "pcs/*", "pcs/*/app", "pcs/*/app/*.ini", "pcs/**/*.ini"],
)
def test_only_empty_sibling_of_clients_is_named(paths):
    assert list_named_directories(*paths.split()) == ["off"]


@pytest.mark.parametrize(
    "paths", ["pcs/[ab]", "pcs/[aoL]*", "pcs/b", "pcs pcs/off", "./pcs pcs/off"]
)
def test_no_warning_if_unselected_or_beside_one_client_or_already_reported(paths):
    assert list_named_directories(*paths.split()) == []


def test_no_warning_unless_most_siblings_are_clients():
    add_file("pcs/db/odbc.ini", "[Database]\nServerName=old\n")
    assert list_named_directories("pcs") == []


def test_final_check_names_mount_point_and_still_passes(capsys):
    assert main(["pcs", "--to", "1@new"]) == 0
    assert capsys.readouterr().out.count("off is empty") == 1
    assert main(["pcs", "--to", "1@new", "--check"]) == 0
    out, err = capsys.readouterr()
    assert out.count("off is empty") == 1
    assert "3 files: 0 would change, 3 already right, 0 skipped, 0 failed." in out
    assert err == ""


def test_deployment_script_for_one_computer_gets_no_warning(capsys, monkeypatch):
    monkeypatch.setattr(registry, "get_registry", FakeRegistry)
    assert main(["pcs", "--to", "1@new", "--check", "--registry", "acme"]) == 3
    assert "is empty" not in capsys.readouterr().out


def test_empty_directories_inside_computers_do_not_crowd_out_mount_point(capsys):
    for number in range(21):
        for product in ("one", "two"):
            add_file(f"site/pc{number}/Suite/{product}/palclient.ini")
        Path(f"site/pc{number}/Suite/Updates").mkdir()
    Path("site/pc99").mkdir()
    assert main(["site/*/Suite/*/*.ini", "--to", "1@new", "--check"]) == 3
    assert "pc99 is empty" in capsys.readouterr().out

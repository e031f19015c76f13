"""The empty mount point of a computer that is switched off fails."""

from pathlib import Path

import pytest

from palclient.cli.redirect import main
from palclient.platforms import registry
from palclient.redirect import Status, plan_redirect
from tests.support.stubs.registry import FakeRegistry


def add_file(name, text="[License]\nSERVERNAME=1@old\n"):
    Path(name).parent.mkdir(parents=True, exist_ok=True)
    Path(name).write_text(text)


def list_named_directories(*paths):
    outcomes = plan_redirect(paths, to="1@new", from_host="old").outcomes
    reasons = [outcome.reason for outcome in outcomes if outcome.status is Status.FAILED]
    return [Path(reason.partition(" is empty.")[0]).name for reason in reasons]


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


SEARCHES = [
    *("pcs", "pcs/", "pcs ./pcs", "./pcs pcs/off", "pcs/*", "pcs/*/app"),
    *("pcs/*/app/*.ini", "pcs/*/app/palclient.ini", "pcs/**/*.ini"),
]


@pytest.mark.parametrize("paths", SEARCHES)
def test_only_empty_sibling_of_clients_fails(paths):
    assert list_named_directories(*paths.split()) == ["off"]


@pytest.mark.parametrize("paths", ["pcs/[ab]", "pcs/[aoL]*", "pcs/b", "pcs/off"])
def test_no_failure_if_unselected_or_not_beside_two_clients(paths):
    assert list_named_directories(*paths.split()) == []


def test_empty_argument_beside_clients_fails():
    """A shell expands ``pcs/*/`` to these arguments."""
    Path("pcs/a/exports").rmdir()
    assert list_named_directories("pcs/a/", "pcs/b/", "pcs/off/") == ["off"]


def test_no_failure_unless_most_siblings_are_clients():
    add_file("pcs/db/odbc.ini", "[Database]\nServerName=old\n")
    assert list_named_directories("pcs") == []


def add_computers(count, products=("Draw", "Write")):
    for number in range(count):
        for product in products:
            add_file(f"site/{len(products)}-{number}/Suite/{product}/app.ini")
        add_file(f"site/{len(products)}-{number}/Tools/Zip/notes.txt")
        Path(f"site/{len(products)}-{number}/Suite/Updates").mkdir()


@pytest.mark.parametrize("pattern", ["site/*/Suite/*/*.ini", "site/*/*/*/app.ini"])
def test_directory_that_is_empty_on_most_computers_does_not_hide_offline_one(pattern):
    add_computers(5)
    add_file("site/2-0/Suite/Updates/app.ini")
    Path("site/off").mkdir()
    assert list_named_directories(pattern) == ["off"]


def test_directory_that_is_empty_under_most_arguments_does_not_fail():
    add_computers(3)
    assert list_named_directories(*map(str, Path("site").glob("*/Suite"))) == []


def test_empty_directories_beside_single_product_count_as_counterparts():
    add_computers(1)
    add_computers(4, products=["Draw"])
    assert list_named_directories("site/*/Suite/*/*.ini") == []


@pytest.mark.parametrize("labs, offline", [(1, 1), (4, 1), (2, 2), (5, 3)])
def test_offline_computer_fails_although_other_labs_use_its_name(labs, offline):
    for lab in range(labs):
        add_file(f"labs/{lab}/pc1/app.ini")
        add_file(f"labs/{lab}/pc2/app.ini")
        Path(f"labs/{lab}/pc3").mkdir()
        if lab >= offline:
            add_file(f"labs/{lab}/pc3/app.ini")
    assert list_named_directories("labs/*/*/app.ini") == ["pc3"] * offline


def test_final_check_fails(capsys):
    assert main(["pcs", "--to", "1@new"]) == 1
    capsys.readouterr()
    assert main(["pcs", "--to", "1@new", "--check", "--by-machine"]) == 1
    out, err = capsys.readouterr()
    assert "off is empty" in err
    assert "off: 0 would change, 0 already right, 0 skipped, 1 failed" in out


@pytest.mark.parametrize("option", ["--only-failed", "--list"])
@pytest.mark.parametrize("paths", SEARCHES)
def test_retry_fails_until_computer_is_back(paths, option):
    command = ["--to", "1@new", "--report", "report.csv"]
    assert main([*command, *paths.split()]) == 1
    assert main([*command, option, "report.csv"]) == 1
    assert main([*command, option, "report.csv"]) == 1
    add_file("pcs/off/app/palclient.ini")
    assert main([*command, option, "report.csv"]) == 0
    assert "1@new" in Path("pcs/off/app/palclient.ini").read_text()


def test_retry_fails_if_unresponsive_share_has_been_unmounted():
    add_file("report.csv", "path,status,why,found_by\npcs/off,failed,silent,search\n")
    assert main(["--only-failed", "report.csv", "--to", "1@new"]) == 1


def test_retry_of_pattern_selects_no_other_files():
    assert main(["pcs/*/app/*.ini", "--to", "1@new", "--report", "report.csv"]) == 1
    add_file("pcs/off/app/palclient.ini")
    add_file("pcs/off/tool/palclient.ini")
    assert main(["--only-failed", "report.csv", "--to", "1@new"]) == 0
    assert "1@old" in Path("pcs/off/tool/palclient.ini").read_text()


def test_deployment_script_for_one_computer_does_not_fail(capsys, monkeypatch):
    monkeypatch.setattr(registry, "get_registry", FakeRegistry)
    assert main(["pcs", "--to", "1@new", "--check", "--registry", "acme"]) == 3
    assert "0 failed" in capsys.readouterr().out

"""A run does what its filters say, or fails."""

import json

import pytest

from palclient.cli.redirect import main
from palclient.redirect import Status, Why, plan_redirect
from tests.support.redirect_fleet import write_file

TRIAD = "6200@elm,6200@oak,6200@ash"


@pytest.fixture(autouse=True)
def ini(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return write_file("a.ini", "[License]\nSERVERNAME=6300@ash\n")


@pytest.mark.parametrize(
    "arguments", ["--from-host ahs", "--from-host 6200@ash", "--from 6300@ahs --dry-run"]
)
def test_mistyped_filter_exits_with_9(ini, arguments):
    assert main([".", "--to", "1@new", *arguments.split()]) == 9
    assert "6300@ash" in ini.read_text()


@pytest.mark.parametrize("edit", ["--to 1@new", "--port 1"])
@pytest.mark.parametrize(
    "selection", ["--from-host ash", "--from-host 6300@ash", "--from 6300@ash"]
)
def test_repeated_run_succeeds(ini, edit, selection, capsys):
    command = [".", *edit.split(), *selection.split()]
    assert main(command) == 0
    assert "=1@" in ini.read_text()
    assert main(command) == 0
    assert "1 already right" in capsys.readouterr().out


def test_port_change_does_not_select_list_in_which_only_one_server_has_new_port(ini):
    ini.write_text("[License]\nSERVERNAME=1@ash,2@elm,2@oak\n")
    assert plan_redirect(ini, port=1, from_host="6300@ash").changes == ()


def test_retry_succeeds_if_remaining_computers_use_other_servers():
    write_file("failed.csv", "path,status\na.ini,failed\n")
    assert main(["--only-failed", "failed.csv", "--to", "1@new", "--from-host", "elm"]) == 0


@pytest.mark.parametrize("arguments", [".", "--list list.txt"])
def test_only_failed_with_other_paths_warns(arguments, capsys):
    write_file("failed.csv", "path,status\n")
    write_file("list.txt", "a.ini\n")
    command = ["--to", "1@new", "--only-failed", "failed.csv", *arguments.split()]
    assert main([*command, "--check", "--json"]) == 3
    (warning,) = json.loads(capsys.readouterr().out)["notes"]
    assert main(command) == 0
    assert warning in capsys.readouterr().out


@pytest.mark.parametrize(
    "triad", [TRIAD, TRIAD.replace(",", "; "), TRIAD.replace(",", " "), f"{TRIAD} ; main site"]
)
def test_partly_selected_triad_fails_and_single_server_is_changed(triad):
    write_file("b.ini", f"[License]\nSERVERNAME={triad}\n")
    single, failed = plan_redirect(".", to="6200@yew", from_host="ash").foreseen()
    assert single.status is Status.CHANGED
    assert (failed.status, failed.why) == (Status.FAILED, Why.AMBIGUOUS)
    assert '--to "6200@elm,6200@oak,6200@yew"' in failed.reason


@pytest.mark.parametrize("hosts, to", [("elm,oak", "6200@yew"), ("oak", "6200@elm")])
def test_no_triad_is_suggested_if_replacement_is_unclear(ini, hosts, to):
    ini.write_text(f"[License]\nSERVERNAME={TRIAD}\n")
    (failed,) = plan_redirect(ini, to=to, from_host=hosts).outcomes
    assert "list three servers. " in failed.reason


@pytest.mark.parametrize(
    "filters",
    [{}, {"from_host": "*"}, {"from_host": TRIAD}, {"from_host": "oak", "only_from": TRIAD}],
)
def test_wholly_selected_triad_becomes_one_server(ini, filters):
    ini.write_text(f"[License]\nSERVERNAME={TRIAD}\n")
    (change,) = plan_redirect(ini, to="6200@yew", **filters).changes
    assert change.new == "6200@yew"


@pytest.mark.parametrize(
    "old, arguments, is_reported",
    [
        (TRIAD, "--to 6200@yew", True),
        (TRIAD, "--to 6200@yew --dry-run --json", True),
        (TRIAD, "--to 6200@yew --from-host elm,oak,ash", False),
        (TRIAD, "--to 1@a,1@b,1@c", False),
        (TRIAD, "--port 6300", False),
        ("6200@elm", "--to 6200@yew", False),
    ],
)
def test_summary_warns_if_unselected_triad_becomes_one_server(
    ini, capsys, old, arguments, is_reported
):
    ini.write_text(f"[License]\nSERVERNAME={old}\n")
    assert main([".", *arguments.split()]) == 0
    assert (f"all three servers of {TRIAD}" in capsys.readouterr().out) == is_reported


@pytest.mark.parametrize(
    "text, filters",
    [("[License]\nSERVERNAME=\n", []), ("[Main]\nServerName=nas7\n", ["--from-host", "ash"])],
)
def test_listing_report_repeats_checks_of_skipped_files(ini, text, filters):
    skipped = write_file("b.ini", text)
    assert main([".", "--to", "1@new", "--check", "--report", "before.csv", *filters]) == 3
    main(["--list", "before.csv", "--to", "1@new"])
    assert "1@new" in ini.read_text()
    assert skipped.read_text() == text


def test_different_values_of_to_are_rejected(ini, capsys):
    with pytest.raises(SystemExit, match="2"):
        main([".", "--to", "1@a", "--to", "1@b", "--to", "1@c"])
    assert "27000@a,27000@b,27000@c" in capsys.readouterr().err
    assert "6300@ash" in ini.read_text()
    assert main([".", "--to", "1@a", "--to", "1@a"]) == 0

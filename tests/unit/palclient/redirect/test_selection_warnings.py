"""Warnings about options that select other files than they appear to."""

import json
from pathlib import Path

import pytest

from palclient.cli.redirect import main
from palclient.redirect import RedirectPlan, plan_redirect


@pytest.fixture(autouse=True)
def ini(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("failed.csv").write_text("path,status\n")
    Path("list.txt").write_text("a.ini\n")
    Path("a.ini").write_text("[License]\nSERVERNAME=6300@ash\n")
    return Path("a.ini")


@pytest.mark.parametrize(
    "value, hosts, warning",
    [
        ("6300@ash", ["6200@ash"], "also selects '6300@ash'"),
        ("6200@oak,6300@ASH.corp,6200@elm", ["6200@a*"], "ignores the port"),
        ("6300@[::1]", ["6200@[0::1]"], "ignores the port"),
        ("@ash", ["6200@ash", "elm"], "ignores the port"),
        ("@ash", ["27000@ash"], None),
        ("ash:6200", ["6200@ash"], None),
        ("06200 @ ash", ["6200@ash"], None),
        ("6300@elm", ["6200@ash"], None),
        ("6300@ash", ["6200@ash", "6300@ash"], None),
        ("6300@ash", ["6200@ash", "ash"], None),
        ("6200@ash", ["6200@ash,6200@elm"], "only selects 'elm'"),
        ("6200@elm", ["ash;@elm"], "only selects 'elm'"),
        ("6200@elm", ["1@ash 6200@elm"], "only selects 'elm'"),
        ("6200@elm", ["@10.0.0.7 @elm"], "only selects 'elm'"),
    ],
)
def test_from_host_warns_about_other_ports_and_extra_hosts(ini, value, hosts, warning):
    ini.write_text(f"[License]\nSERVERNAME={value}\n")
    notes = plan_redirect(ini, to="1@new", from_host=iter(hosts)).notes
    assert [warning in note for note in notes] == ([True] if warning else [])


@pytest.mark.parametrize(
    "arguments",
    [
        "a.ini --from-host 6200@ash",
        "a.ini --from-host 6300@elm,6300@ash",
        ". --only-failed failed.csv",
        "--list list.txt --only-failed failed.csv",
    ],
)
def test_warning_appears_in_previews_and_before_writing(ini, arguments, capsys, monkeypatch):
    command = ["--to", "1@new", *arguments.split()]
    assert main([*command, "--check", "--json"]) == 3
    (warning,) = json.loads(capsys.readouterr().out)["notes"]
    assert main([*command, "--dry-run"]) == 0
    assert capsys.readouterr().err.count(warning) == 1
    apply = RedirectPlan.apply

    def apply_after_warning(plan, **options):
        assert warning in capsys.readouterr().out
        return apply(plan, **options)

    monkeypatch.setattr(RedirectPlan, "apply", apply_after_warning)
    assert main(command) == 0
    assert "1@new" in ini.read_text()


@pytest.mark.parametrize(
    "arguments", ["--only-failed failed.csv", "a.ini --from-host 6200@ash --from 6300@ASH"]
)
def test_intended_selection_causes_no_warning(arguments, capsys):
    assert main(["--to", "1@new", "--json", *arguments.split()]) == 0
    assert json.loads(capsys.readouterr().out)["notes"] == []

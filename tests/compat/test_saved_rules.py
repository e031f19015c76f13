"""The fields that 0.19.0 first stored still open, and have their effect.

``programs/store_saved_rules.py`` wrote the fixtures. Most readers treat a missing field as absent,
so only behavior reveals a broken format.
"""

import json
import shutil
from datetime import timedelta
from pathlib import Path

import pytest

import palclient
import palserver.cli
from palclient.cli import main
from palclient.licenses.validation import validate_files
from palserver.history.file import read_rows
from palserver.history.report import summarize
from tests.support.releases import SAVED_RULES_FIXTURES, STORED_FIXTURES_DIR, home_environment
from tests.support.simulated.server import SimulatedServer


@pytest.fixture(params=SAVED_RULES_FIXTURES, autouse=True)
def _use_copy_of_fixtures(request, tmp_path, monkeypatch):
    """Work in a copy of a release's fixtures, as the user who owns them."""
    monkeypatch.chdir(shutil.copytree(STORED_FIXTURES_DIR / request.param, tmp_path / "stored"))
    for name, value in home_environment(Path("user/home").resolve()).items():
        monkeypatch.setenv(name, value)


@pytest.fixture
def server(tmp_path):
    """Yield an unstarted server with the release's state, whose options file has been deleted."""
    with SimulatedServer(tmp_path / "server") as server:
        shutil.copytree("rules", server.license.parent, dirs_exist_ok=True)
        server.true_time_s = json.loads(Path("rules/facts.json").read_text())["wall_s"] + 1
        yield server


def test_saved_rules_still_deny_without_options_file(server):
    """The file was in Latin-1, and excluded jörg."""
    assert server.start().checkout("a", user="jörg") == "excluded"
    assert "The last good rules remain in force" in " ".join(server.warnings("options"))


def test_saved_options_keep_their_path_and_encoding(server):
    saved = server.start().node.files.options
    assert saved.path.startswith("/FOLDER/")
    assert not saved.is_unicode


def test_only_rule_that_became_void_since_release_ran_is_reported(server):
    """The release had accepted the void rules in lines 2 and 3."""
    stored = json.loads(Path("rules/state/options.json").read_text())
    text = f"{stored['text']}EXCLUDE F:VERSION=0.2 USER fay\n"
    server.license.with_name(stored["options"]).write_text(text, "latin-1")
    [warning] = server.start().warnings("files")
    assert "The EXCLUDE rule in line 5" in warning


def test_warning_about_excluded_queued_user_survives_upgrade(server):
    server.start().advance(1)
    assert "1 queued user of F would be denied" in " ".join(server.warnings("options"))


def test_history_tells_wait_for_seats_from_wait_caused_by_rule():
    """The totals alone would blame G, whose pool was full, instead of F."""
    assert list(summarize(read_rows(Path("rules/state"))).short_days) == ["F"]


def test_json_report_omits_causes_of_waits(capsys):
    assert palserver.cli.main(["report", "--json", "--state-dir", "rules/state"]) == 0
    report = json.loads(capsys.readouterr().out)
    assert report.keys() == {"since", "until", "features", "users", "days", "missing", "levels"}
    assert {row["feature"]: row["queued"] for row in report["features"]} == {"F": 1, "G": 1}


def test_saved_server_does_not_get_access_key_of_site(monkeypatch):
    for name in ("XDG_CONFIG_DIRS", "WIN_PD_OVERRIDE_COMMON_APPDATA"):
        monkeypatch.setenv(name, str(Path("user/site").resolve()))
    config = palclient.find_servername(app="draft")
    assert str(config.servername) == "1@own"
    assert config.access_key is None


@pytest.mark.parametrize("option", ["--list", "--only-failed"])
def test_retry_from_report_still_refuses_ambiguous_file_and_empty_directory(option, capsys):
    for number in range(1, 6):
        Path(f"pcs/pc{number}").mkdir(parents=True)
    Path("pcs/pc4/tool.ini").write_text("[Main]\nServerName=old\n")
    assert main(["redirect", option, "redirect/report.csv", "--to", "1@new", "--json"]) == 1
    rows = json.loads(capsys.readouterr().out)["files"]
    reasons = {Path(row["path"]).name: row["why"] for row in rows}
    assert (reasons["tool.ini"], reasons["pc5"]) == ("ambiguous", "empty-directory")


@pytest.mark.parametrize("days_later", [0, 10_000])
def test_replacement_with_future_issue_date_ends_earlier_order(days_later):
    """The first order has 5 seats of F and 1 of G. The second replaces F, and drops G."""
    first, second = map(palclient.read_license_file, ("orders/1.lic", "orders/2.lic"))
    issued = first.features[0].issued
    assert second.features[0].issued > issued
    publisher = bytes.fromhex(first.features[0].sign.split(":")[1])
    today = issued + timedelta(days=days_later)
    result = validate_files([first, second], today=today, publisher=publisher)
    assert [(line.name, line.count) for line in result.license.features] == [("F", 4)]

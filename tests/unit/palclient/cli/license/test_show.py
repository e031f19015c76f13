"""``palclient license show``: text and JSON output."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from palclient import cli
from tests.support.license_cli import NODE_LOCKED_LINE, RENEWAL, THIS_TERM, run_license

SAMPLE_SHOW_OUTPUT = """primary    lic1                         0A0027000001         port 27000
secondary  lic2                         0A0027000002         port first free of 27000 to 27009
tertiary   lic3                         0A0027000003         port 27000
the primary remains a standby when it recovers; a server is considered down after 39 s of silence
vendor     palisade                     options p.opt, port 27010
feature    A                            version 8.0, seats 1, expires 2930-12-31, host ID none
increment  B                            version 8.0, seats uncounted, expires permanent, host ID ANY
package    A                            X Y
"""
SAMPLE_LICENSE = """SERVER lic1 0A0027000001 27000 HEARTBEAT_INTERVAL=10
SERVER lic2 0A0027000002
SERVER lic3 0A0027000003 27000
VENDOR palisade OPTIONS=p.opt PORT=27010
FEATURE A palisade 8.0 31-dec-2930 1 SIGN=123456789012
INCREMENT B palisade 8.0 permanent uncounted HOSTID=ANY SIGN=123456789012
PACKAGE A palisade COMPONENTS="X Y:1.0" SIGN=123456789012
"""


def test_show_prints_default_failover_time_without_heartbeat_interval(working_directory, capsys):
    (working_directory / "l.dat").write_text(SAMPLE_LICENSE.replace(" HEARTBEAT_INTERVAL=10", ""))
    out = run_license(capsys, "show", "l.dat")[1]
    assert "a server is considered down after 3 s of silence (with FLEXnet, after 79 s)\n" in out


def test_show_and_lint_escape_control_characters(
    working_directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """Control characters from a license file are escaped, as they could move the cursor."""
    (working_directory / "l.dat").write_text(
        SAMPLE_LICENSE.replace("lic1", "lic\x1b[2J")
        .replace(" A ", " A\x1b[2J ")
        .replace("permanent", "perm\x1b")
    )
    for subcommand in ("show", "lint"):
        _, out, err = run_license(capsys, subcommand, "l.dat")
        assert "\x1b" not in out + err


def test_show_marks_superseded_and_expired_lines(
    working_directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (working_directory / "l.dat").write_text(
        "INCREMENT F p 1.0 permanent 1 ISSUED=8-may-2025\n"
        "INCREMENT F p 1.0 permanent 2 SUPERSEDE ISSUED=26-may-2025\n"
        "INCREMENT F p 1.0 30-apr-2020 4 ISSUED=26-may-2025\n"
    )
    _, out, _ = run_license(capsys, "show", "l.dat")
    assert [line.partition("expires ")[2] for line in out.splitlines()] == [
        "permanent (superseded by line 2), host ID none",
        "permanent, host ID none",
        "2020-04-30 (expired), host ID none",
    ]


def test_show_prints_license_and_suggests_lint_for_warnings(
    working_directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (working_directory / "l.dat").write_text(SAMPLE_LICENSE)
    exit_code, out, err = run_license(capsys, "show", "l.dat")
    assert exit_code == 0
    assert out == SAMPLE_SHOW_OUTPUT
    assert err == "no errors, 1 warning: palclient license lint l.dat\n"


def test_show_json_lists_servers_and_features(
    working_directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (working_directory / "l.dat").write_text(SAMPLE_LICENSE)
    exit_code, out, _ = run_license(capsys, "show", "l.dat", "--json")
    document = json.loads(out)
    assert exit_code == 0
    assert [entry["host"] for entry in document["servers"]] == ["lic1", "lic2", "lic3"]
    assert [(entry["name"], entry["count"], entry["expiry"]) for entry in document["features"]] == [
        ("A", 1, "2930-12-31"),
        ("B", None, None),
    ]
    assert document["heartbeat_interval_s"] == 10


def test_show_quotes_file_name_in_suggested_command(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "Q&A 2.lic").write_text("SERVER a ANY\nFEATURE f v 1.0 never 1\n")
    cli.main(["license", "show", "Q&A 2.lic"])
    assert 'license lint "Q&A 2.lic"' in capsys.readouterr().err


def test_show_prints_trial_length(sign_template, license_command):
    sign_template(f"{NODE_LOCKED_LINE} TRIAL_DAYS=21")
    assert "expires 21 days after the first use" in license_command("show out.lic").out


@pytest.mark.parametrize("seats", ["5", "uncounted HOSTID=ANY"])
@pytest.mark.parametrize("year, note", [(2900, " (starts 2900-02-01)"), (2001, "")])
def test_show_prints_start_date_only_if_in_future(license_command, seats, year, note):
    Path("l.dat").write_text(f"FEATURE A acme 1.0 31-dec-2930 {seats} START=1-feb-{year}\n")
    assert f"expires 2930-12-31{note}, host ID" in license_command("show l.dat").out


def test_directory_shows_each_feature_over_time(desk, capsys, monkeypatch):
    desk.issue("--feature PDF=1 --expires 2090-03-31")
    desk.issue(f"--replace --feature CAD=2 --named-users --borrow 0 {RENEWAL}")
    monkeypatch.setattr("palclient.cli.license.show.get_today", lambda: THIS_TERM)
    files = {path: path.read_bytes() for path in desk.directory.iterdir()}
    capsys.readouterr()
    exit_code, out, _ = run_license(capsys, "show", ".")
    assert exit_code == 0
    assert out.splitlines()[-3:] == [
        "  CAD from 2090-06-01 to 2090-12-31: 5 seats for version 1.5, borrowing 72 h, sharing UH",
        "  CAD from 2091-01-01 to 2091-12-31: 2 named users for version 1.5, sharing UH",
        "  PDF expired on 2090-03-31",
    ]
    assert {path: path.read_bytes() for path in desk.directory.iterdir()} == files


def test_directory_with_unread_order_is_refused(desk, capsys):
    desk.issue("--add --feature CAD=2").rename("2.txt")
    exit_code, _, err = run_license(capsys, "show", ".")
    assert exit_code == 2
    assert "2.txt is an order for these servers" in err


def test_directory_with_edited_order_is_refused(desk, capsys):
    path = desk.orders[0]
    path.write_text(path.read_text("utf-8").replace("31-dec-2090", "31-dec-2099"), "utf-8")
    exit_code, _, err = run_license(capsys, "show", ".")
    assert exit_code == 2
    assert "1.lic, line 5" in err


def test_directory_of_trials_is_refused(license_command, capsys):
    license_command("new trial.lic --key key.pem --feature CAD --trial-days 3")
    exit_code, _, err = run_license(capsys, "show", ".")
    assert exit_code == 2
    assert "has no floating license" in err


def test_directory_as_json_has_data_of_table(desk, capsys, monkeypatch):
    desk.issue("--feature PDF=1 --expires 2090-03-31")
    desk.issue(
        "--replace --feature CAD=2 --named-users --borrow 0 --starts 2091-01-01 --expires permanent"
    )
    monkeypatch.setattr("palclient.cli.license.show.get_today", lambda: THIS_TERM)
    capsys.readouterr()
    exit_code, out, _ = run_license(capsys, "show", ".", "--json")
    assert exit_code == 0
    document = json.loads(out)
    floating, named = document["periods"]
    assert floating == {
        "feature": "CAD",
        "first_day": "2090-06-01",
        "last_day": "2090-12-31",
        "seats": 5,
        "seats_by_version": {"1.5": 5},
        "named_users": False,
        "borrow_hours": 72,
        "sharing": ["UH"],
    }
    assert (named["last_day"], named["seats"], named["named_users"]) == (None, 2, True)
    assert document["expired"] == {"PDF": "2090-03-31"}
    assert document["servers"][0]["hostid"] in desk.orders[0].read_text("utf-8")

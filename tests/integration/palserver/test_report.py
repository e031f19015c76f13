"""How many seats should we buy? The history of a server, and its report in each form."""

import csv
import json
from html.parser import HTMLParser

import pytest

from tests.support.processes.servers import DAY_S

pytestmark = pytest.mark.real


def test_the_report_counts_across_a_kill_and_without_the_server(server):
    """Seats that are still held count too; two windows that share a seat count once."""
    server.write_license(F="permanent 3 DUP_GROUP=U")
    server.start("--ttl", DAY_S, clock_offset_s=0)
    ann = server.checkout(count=2).body["id"]
    assert [server.checkout(user=user).status for user in ("bob", "bob", "eve")] == [201, 201, 409]
    server.exec_python("clock_offset_s = 36_000")
    server.checkin(ann)
    assert "eve" in server.run_command("report").stdout
    server.kill()
    server.start("--ttl", DAY_S, clock_offset_s=36_000).exec_python("clock_offset_s += 72_000")
    report = json.loads(server.run_command("report", "--json").stdout)
    users = [(u["user"], u["peak"], round(u["hours"]), u["denials"]) for u in report["users"]]
    assert users == [("bob", 1, 30, 0), ("ann", 2, 20, 0), ("eve", 0, 0, 1)]
    (feature,) = report["features"]
    assert [round(feature[name]) for name in ("limit", "peak", "hours")] == [3, 3, 50]
    assert {day["limit"] for day in report["days"]} == {3}
    server.kill()
    last = json.loads(server.run_command("report", "--json", "--since", report["until"]).stdout)
    assert last["days"] == report["days"][-1:]


def test_a_damaged_history_stops_no_checkout(server):
    """It is named, with its remedy."""
    server.state_dir.mkdir()
    (server.state_dir / "history.db").write_bytes(b"x" * 5000)
    assert server.start().checkout().status == 201
    server.wait_for_log("move it aside")
    server.kill()
    assert "history.db" in server.run_command("report").stderr
    (server.state_dir / "history.db").unlink()
    assert "ann" in server.start().run_command("report").stdout


def test_each_day_has_its_limit_and_only_a_shortage_asks_for_seats(server):
    """Also the days that pass while the machine sleeps."""
    server.options_file.write_text("EXCLUDE F USER eve\n")
    server.start(clock_offset_s=0).checkout(count=3, for_s=10 * DAY_S)
    server.exec_python(f"clock_offset_s += {3 * DAY_S}")
    assert [server.checkout(user=user).status for user in ("bob", "eve")] == [409, 403]
    report = json.loads(server.run_command("report", "--json").stdout)
    assert {(day["limit"], day["peak"]) for day in report["days"]} == {(3, 3)}
    (feature,) = report["features"]
    assert feature["denials"] == 2
    assert feature["no_seat"] == 1
    assert feature["days_at_limit"] == len(report["days"]) >= 3


class Page(HTMLParser):
    """The tags and texts of a page."""

    def __init__(self, text):
        super().__init__()
        self.tags, self.texts = set(), set()
        self.feed(text)

    def handle_starttag(self, tag, _):
        """Note a tag."""
        self.tags.add(tag)

    def handle_data(self, data):
        """Note a text."""
        self.texts.add(data.strip())


def test_names_stay_text(server, tmp_path):
    """Clients choose the names of users, and publishers those of features."""
    users, feature = ["<img src=x>&amp;", '=SUM(1;2),"x"', "Zoë 山田"], "@<script>"
    server.write_license(**{feature: "permanent 3"})
    server.start()
    assert [server.checkout(feature=feature, user=user).status for user in users] == [201] * 3
    report = json.loads(server.run_command("report", "--json").stdout)
    assert {line["user"] for line in report["users"]} == set(users)
    table = server.run_command("report").stdout
    assert all(name in table for name in [*users, feature])
    for form in ("csv", "html"):
        assert server.run_command("report", f"--{form}", tmp_path / form).returncode == 0
    with open(tmp_path / "csv", encoding="utf-8-sig", newline="") as file:
        cells = {cell for row in csv.reader(file) for cell in row}
    assert cells >= {users[0], f"'{users[1]}", users[2], f"'{feature}"}
    page = Page((tmp_path / "html").read_text("utf-8"))
    assert page.texts >= {*users, feature}
    assert page.tags & {"img", "script", "svg", "rect"} == {"svg", "rect"}


def test_only_an_earlier_report_is_replaced(server, tmp_path):
    """A slip must not cost the license or a key."""
    server.start()
    key, report = tmp_path / "server.pem", tmp_path / "report"
    key.write_text("a key")
    for form in ("--csv", "--html", "--csv"):
        assert server.run_command("report", form, report).returncode == 0
        refused = server.run_command("report", form, key)
        assert refused.returncode == 2
        assert key.read_text() == "a key"
        assert "not an earlier report" in refused.stderr


def test_a_period_has_a_last_day(server):
    """The table by user, whose days are summed up, ends there too."""
    server.start(clock_offset_s=0).checkin(server.checkout().body["id"])
    first = json.loads(server.run_command("report", "--json").stdout)["until"]
    server.exec_python(f"clock_offset_s += {3 * DAY_S}")
    assert [server.checkout(user=user).status for user in ("ann", "bob")] == [201, 201]
    report = json.loads(server.run_command("report", "--json", "--until", first).stdout)
    assert report["until"] == first
    assert [(line["user"], line["checkouts"]) for line in report["users"]] == [("ann", 1)]
    swapped = server.run_command("report", "--since", "2031-01-02", "--until", "2031-01-01")
    assert swapped.returncode == 2
    assert "is after --until" in swapped.stderr


def test_several_forms_at_once(server, tmp_path):
    """All are written, or none."""
    server.start().checkout()
    table, page = tmp_path / "a.csv", tmp_path / "b.html"
    for other in (table, server.license_file):
        assert server.run_command("report", "--csv", table, "--html", other).returncode == 2
        assert not table.exists()
    done = server.run_command("report", "--csv", table, "--html", page, "--json")
    assert json.loads(done.stdout)["users"][0]["user"] == "ann"
    assert '"ann"' in table.read_text("utf-8-sig")
    assert "ann" in Page(page.read_text("utf-8")).texts


@pytest.mark.long
def test_the_use_by_department(server):
    """GROUP applies to the past too; hosts are recorded from the first HOST_GROUP on."""

    def by_group():
        report = json.loads(server.run_command("report", "--by-group", "--json").stdout)
        members = ("type", "group", "checkouts", "no_seat")
        lines = {(*map(e.get, members), round(e["hours"])) for e in report["groups"]}
        return lines, " ".join(report["missing"])

    server.start("--ttl", DAY_S, "--trusted-proxy", "127.0.0.1", clock_offset_s=0)
    server.checkout(user="Ann", host="lab1.example.edu", count=2)
    server.exec_python("clock_offset_s += 3600")
    # A report writes the history. What is not yet written at the reread would get its host.
    assert server.run_command("report").returncode == 0
    refused = server.run_command("report", "--by-group")
    assert refused.returncode == 2
    assert "no active GROUP or HOST_GROUP" in refused.stderr
    users = "GROUPCASEINSENSITIVE ON\nGROUP design ann bob\nGROUP leads ann\n"
    server.options_file.write_text(users + "HOST_GROUP lab lab*\nHOST_GROUP vpn 10.8.*.*\n")
    assert server.run_command("reread").returncode == 0
    server.checkout(user="bob", headers={"X-Forwarded-For": "10.8.0.7"})
    assert server.checkout(user="cy", host="10.8.0.9").status == 409
    server.exec_python("clock_offset_s += 7200")
    lines, missing = by_group()
    assert lines == {
        ("GROUP", "design", 2, 0, 8),
        ("GROUP", "leads", 1, 0, 6),
        ("GROUP", "(no group)", 0, 1, 0),
        ("HOST_GROUP", "lab", 0, 0, 4),
        ("HOST_GROUP", "vpn", 1, 0, 2),
        ("HOST_GROUP", "(no group)", 0, 1, 0),
    }
    assert "HOST_GROUP usage is incomplete" in missing
    server.kill()
    assert by_group() == (lines, missing)
    table = csv.DictReader(
        server.run_command("report", "--by-group", "--csv", "-").stdout.splitlines()
    )
    assert [round(float(row["percent"])) for row in table if row["group"] == "leads"] == [75]
    assert "vpn" in Page(server.run_command("report", "--by-group", "--html", "-").stdout).texts
    assert "By group" in server.run_command("report", "--by-group").stdout
    assert "groups" not in json.loads(server.run_command("report", "--json").stdout)

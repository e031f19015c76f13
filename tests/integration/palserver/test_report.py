"""The server's usage history, and ``palserver report`` in each output format."""

import csv
import json
from html.parser import HTMLParser

import pytest

from tests.support.processes.servers import DAY_S

pytestmark = pytest.mark.real


def test_report_totals_survive_kill_and_are_readable_without_server(server):
    """Usage from before and after a kill adds up, and can be reported while the server is down.

    ann holds two seats for 10 hours. bob's two checkouts share one seat (DUP_GROUP) for 30 hours.
    eve is denied.
    """
    server.write_license(F="permanent 3 DUP_GROUP=U")
    server.start("--ttl", DAY_S, clock_offset_s=0)
    ann_checkout_id = server.checkout(count=2).body["id"]
    assert [server.checkout(user=user).status for user in ("bob", "bob", "eve")] == [201, 201, 409]

    server.exec_python("clock_offset_s = 36_000")
    server.checkin(ann_checkout_id)
    # The report also flushes the buffered history before the kill.
    assert "eve" in server.run_command("report").stdout

    server.kill()
    server.start("--ttl", DAY_S, clock_offset_s=36_000).exec_python("clock_offset_s += 72_000")
    report = json.loads(server.run_command("report", "--json").stdout)
    users = [
        (row["user"], row["peak"], round(row["hours"]), row["denials"]) for row in report["users"]
    ]
    assert users == [("bob", 1, 30, 0), ("ann", 2, 20, 0), ("eve", 0, 0, 1)]

    (feature,) = report["features"]
    assert [round(feature[name]) for name in ("limit", "peak", "hours")] == [3, 3, 50]
    assert {day["limit"] for day in report["days"]} == {3}

    server.kill()
    last_day_report = json.loads(
        server.run_command("report", "--json", "--since", report["until"]).stdout
    )
    assert last_day_report["days"] == report["days"][-1:]


@pytest.mark.long(each_python=True)
def test_corrupt_history_is_reported_without_blocking_checkouts(server):
    server.state_dir.mkdir()
    (server.state_dir / "history.db").write_bytes(b"x" * 5000)
    assert server.start().checkout().status == 201
    server.wait_for_log("move it aside")
    server.kill()
    assert "history.db" in server.run_command("report").stderr
    (server.state_dir / "history.db").unlink()
    assert "ann" in server.start().run_command("report").stdout


def test_report_covers_skipped_days_and_counts_only_real_shortages(server):
    """All three seats are borrowed while the clock jumps, as when the machine sleeps."""
    server.options_file.write_text("EXCLUDE F USER eve\n")
    server.start(clock_offset_s=0).checkout(count=3, for_s=10 * DAY_S)
    server.exec_python(f"clock_offset_s += {3 * DAY_S}")
    assert [server.checkout(user=user).status for user in ("bob", "eve")] == [409, 403]

    report = json.loads(server.run_command("report", "--json").stdout)
    assert {(day["limit"], day["peak"]) for day in report["days"]} == {(3, 3)}
    (feature,) = report["features"]

    # bob found no free seat, whereas eve was excluded by a rule.
    assert feature["denials"] == 2
    assert feature["no_seat"] == 1
    assert feature["days_at_limit"] == len(report["days"]) >= 3


class ParsedHtml(HTMLParser):
    """Collects the tag names and text nodes of an HTML document."""

    def __init__(self, text):
        super().__init__()
        self.tags = set()
        self.texts = set()
        self.feed(text)

    def handle_starttag(self, tag, _):
        """Record the tag's name."""
        self.tags.add(tag)

    def handle_data(self, data):
        """Record a text node."""
        self.texts.add(data.strip())


@pytest.mark.long(each_python=True)
def test_report_escapes_user_and_feature_names_in_every_format(server, tmp_path):
    """Names come from clients and publishers, and must not become HTML or spreadsheet formulas."""
    users = ["<img src=x>&amp;", '=SUM(1;2),"x"', "Zoë 山田"]
    feature = "@<script>"
    server.write_license(**{feature: "permanent 3"})
    server.start()
    assert [server.checkout(feature=feature, user=user).status for user in users] == [201] * 3

    report = json.loads(server.run_command("report", "--json").stdout)
    assert {entry["user"] for entry in report["users"]} == set(users)
    table = server.run_command("report").stdout
    assert all(name in table for name in [*users, feature])

    for output_format in ("csv", "html"):
        assert (
            server.run_command("report", f"--{output_format}", tmp_path / output_format).returncode
            == 0
        )

    with open(tmp_path / "csv", encoding="utf-8-sig", newline="") as file:
        cells = {cell for row in csv.reader(file) for cell in row}
    # In CSV, an apostrophe disarms names that start like a formula.
    assert cells >= {users[0], f"'{users[1]}", users[2], f"'{feature}"}

    page = ParsedHtml((tmp_path / "html").read_text("utf-8"))
    assert page.texts >= {*users, feature}
    # The chart's own tags are present, but not those from the names.
    assert page.tags & {"img", "script", "svg", "rect"} == {"svg", "rect"}


@pytest.mark.long(each_python=True)
def test_report_overwrites_only_earlier_reports(server, tmp_path):
    """A mistyped path must not destroy the license or a key."""
    server.start()
    key_file = tmp_path / "server.pem"
    report_file = tmp_path / "report"
    key_file.write_text("a key")
    # The first pass creates the report. The others overwrite a CSV, and then an HTML report.
    for output_format in ("--csv", "--html", "--csv"):
        assert server.run_command("report", output_format, report_file).returncode == 0
        result = server.run_command("report", output_format, key_file)
        assert result.returncode == 2
        assert key_file.read_text() == "a key"
        assert "not an earlier report" in result.stderr


@pytest.mark.long(each_python=True)
def test_report_until_excludes_later_days_from_user_totals(server):
    """The default user, ann, checks out on the first day. Three days later, ann and bob both do."""
    server.start(clock_offset_s=0).checkin(server.checkout().body["id"])
    first_day = json.loads(server.run_command("report", "--json").stdout)["until"]
    server.exec_python(f"clock_offset_s += {3 * DAY_S}")
    assert [server.checkout(user=user).status for user in ("ann", "bob")] == [201, 201]

    report = json.loads(server.run_command("report", "--json", "--until", first_day).stdout)
    assert report["until"] == first_day
    assert [(row["user"], row["checkouts"]) for row in report["users"]] == [("ann", 1)]

    # A reversed date range is a usage error.
    result = server.run_command("report", "--since", "2031-01-02", "--until", "2031-01-01")
    assert result.returncode == 2
    assert "is after --until" in result.stderr


@pytest.mark.long(each_python=True)
def test_report_in_several_formats_writes_all_files_or_none(server, tmp_path):
    server.start().checkout()
    csv_file = tmp_path / "a.csv"
    html_file = tmp_path / "b.html"

    # The HTML report may overwrite neither the CSV report nor the license file.
    for invalid_target in (csv_file, server.license_file):
        assert (
            server.run_command("report", "--csv", csv_file, "--html", invalid_target).returncode
            == 2
        )
        assert not csv_file.exists()

    result = server.run_command("report", "--csv", csv_file, "--html", html_file, "--json")
    assert json.loads(result.stdout)["users"][0]["user"] == "ann"
    assert '"ann"' in csv_file.read_text("utf-8-sig")
    assert "ann" in ParsedHtml(html_file.read_text("utf-8")).texts


@pytest.mark.long
def test_report_by_group_totals_usage_of_user_and_host_groups(server):
    """Ann holds two seats for three hours. After one hour, groups are defined and bob takes a seat.

    User groups also cover that first hour. Host groups do not, because hosts are recorded only once
    a HOST_GROUP exists.
    """

    def read_group_report():
        """Return the report's group rows, and its notes about missing data."""
        report = json.loads(server.run_command("report", "--by-group", "--json").stdout)
        columns = ("type", "group", "checkouts", "no_seat")
        rows = {(*map(group.get, columns), round(group["hours"])) for group in report["groups"]}
        return rows, " ".join(report["missing"])

    server.start("--ttl", DAY_S, "--trusted-proxy", "127.0.0.1", clock_offset_s=0)
    server.checkout(user="Ann", host="lab1.example.edu", count=2)
    server.exec_python("clock_offset_s += 3600")

    # Flush the history. Usage that is still buffered at the reread would get its host recorded.
    assert server.run_command("report").returncode == 0
    result = server.run_command("report", "--by-group")
    assert result.returncode == 2
    assert "no active GROUP or HOST_GROUP" in result.stderr

    user_groups = "GROUPCASEINSENSITIVE ON\nGROUP design ann bob\nGROUP leads ann\n"
    server.options_file.write_text(user_groups + "HOST_GROUP lab lab*\nHOST_GROUP vpn 10.8.*.*\n")
    assert server.run_command("reread").returncode == 0

    # bob connects from the VPN. cy is denied, and only has a host name that resembles its
    # addresses.
    server.checkout(user="bob", headers={"X-Forwarded-For": "10.8.0.7"})
    assert server.checkout(user="cy", host="10.8.0.9").status == 409
    server.exec_python("clock_offset_s += 7200")
    rows, missing = read_group_report()

    # The columns are type, group, checkouts, shortages and seat hours.
    assert rows == {
        ("GROUP", "design", 2, 0, 8),
        ("GROUP", "leads", 1, 0, 6),
        ("GROUP", "(no group)", 0, 1, 0),
        ("HOST_GROUP", "lab", 0, 0, 4),
        ("HOST_GROUP", "vpn", 1, 0, 2),
        ("HOST_GROUP", "(no group)", 0, 1, 0),
    }
    assert "HOST_GROUP usage is incomplete" in missing

    # The report also works without the server, and in every format. "leads" used 6 of 8 seat hours.
    server.kill()
    assert read_group_report() == (rows, missing)
    table = csv.DictReader(
        server.run_command("report", "--by-group", "--csv", "-").stdout.splitlines()
    )
    assert [round(float(row["percent"])) for row in table if row["group"] == "leads"] == [75]
    assert (
        "vpn" in ParsedHtml(server.run_command("report", "--by-group", "--html", "-").stdout).texts
    )
    assert "By group" in server.run_command("report", "--by-group").stdout
    assert "groups" not in json.loads(server.run_command("report", "--json").stdout)

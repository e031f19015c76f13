"""Metrics, the health check and lmstat output."""

import re
from datetime import UTC, datetime, timedelta

import pytest

from palclient import cli
from tests.integration.palserver.helpers import read_metrics, read_warnings
from tests.support.processes.children import ROOT
from tests.support.processes.servers import DAY_S

pytestmark = pytest.mark.real


def test_metrics_report_seats_queue_denials_and_role(server):
    """With all three seats of F taken, one more request is queued and another is denied."""
    server.start().checkout(count=3)  # All seats of F.
    server.checkout(queue=True)
    server.checkout()

    assert server.request("GET", "/healthz").status == 200
    # Each key is a metric's name, followed by its label values.
    assert read_metrics(server).items() >= {
        ("seats_issued F", 3),
        ("seats_used F", 3),
        ("seats_queued F", 1),
        ("denials_total F seats-taken", 1),
        ("role_info primary master", 1),
    }


def test_metrics_omit_names_chosen_by_clients(server):
    server.start().checkout(user="zelda")
    server.checkout(feature="zelda")
    text = server.request("GET", "/metrics").body
    assert "zelda" not in text


def test_all_exported_metrics_are_documented(server):
    # Cause a grant, a queued request and a denial, so that their metrics are exported.
    server.start().checkout(count=3)
    server.checkout(queue=True)
    server.checkout()
    text = server.request("GET", "/metrics").body
    page = (ROOT / "docs" / "reference" / "monitoring.md").read_text("utf-8")
    names = re.findall(r"TYPE (palserver_\w+)", text)
    undocumented = [name for name in names if f"`{name}`" not in page]
    assert not undocumented, "Add these metrics to docs/reference/monitoring.md."


def test_lmstat_output_shows_issued_and_used_seats(server, capsys):
    server.start().checkout(count=3)
    assert cli.main(["status", "--lmstat", "--servers", server.servername]) == 0
    assert "Total of 3 licenses issued;  Total of 3 licenses in use" in capsys.readouterr().out


def test_health_check_fails_only_after_all_licenses_expire(server):
    """A full pool or an expiry warning leaves the server healthy."""
    today = datetime.now(UTC)
    first_expiry, renewal_start = (f"{today + timedelta(days=days):%d-%b-%Y}" for days in (5, 6))

    # The only seat expires in 5 days, but a renewal extends it to day 90.
    server.write_license(F=f"{first_expiry} 1")
    with server.license_file.open("a") as file:
        renewal_expiry = f"{today + timedelta(days=90):%d-%b-%Y}"
        print(
            f"INCREMENT F {server.vendor} 1.0 {renewal_expiry} 1 START={renewal_start} SIGN=01",
            file=file,
        )
    server.start(clock_offset_s=0).checkout()
    assert server.checkout().status == 409
    assert server.request("GET", "/healthz").status == 200
    assert read_warnings(server) == ""

    server.exec_python(f"clock_offset_s = {80 * DAY_S}")
    assert "expires" in read_warnings(server)
    assert server.request("GET", "/healthz").status == 200

    server.exec_python(f"clock_offset_s = {92 * DAY_S}")
    health = server.request("GET", "/healthz")
    assert health.status == 503
    assert health.body == {"state": "unlicensed"}

"""The values that Prometheus scrapes."""

import re
from dataclasses import replace
from datetime import UTC, datetime
from types import SimpleNamespace

import httpx
import pytest
import yaml

from palserver.web.app import create_app
from palserver.web.scheduler import RequestScheduler
from tests.support.processes.children import ROOT
from tests.support.simulated.server import DAY_S, SimulatedServer

ALERT_RULES = ROOT / "examples" / "prometheus" / "alerts.yml"


@pytest.fixture
def server(tmp_path):
    with SimulatedServer(tmp_path, "1.0 20-mar-2030 2", "1.0 10-mar-2030 3") as server:
        yield server.start()


def get(server, path, rejected_count=0):
    """Send a GET request to the server's web application, and return the response."""

    async def request():
        scheduler = RequestScheduler(lambda: False, write_cost_s=0.0)
        scheduler.rejected_count = rejected_count
        transport = httpx.ASGITransport(create_app(server.node, scheduler, server.admin.execute))
        response = await transport.handle_async_request(
            httpx.Request("GET", f"http://localhost{path}")
        )
        await response.aread()
        return response

    return server.run(request())


def scrape(server, rejected_count=0):
    """Request /metrics, and return the server's samples by name and labels, without the prefix."""
    lines = get(server, "/metrics", rejected_count).text.splitlines()
    samples = [line.split() for line in lines if line.startswith("palserver_")]
    return {name.removeprefix("palserver_"): float(value) for name, value in samples}


def test_master_reports_seats_denials_and_state(server):
    denials = 'denials_total{feature="F",reason="seats-taken"}'
    assert scrape(server)[denials] == 0
    server.checkout("granted", count=4)
    server.checkout("denied", count=2)
    server.checkout("queued", count=2, queue=True)

    metrics = scrape(server, rejected_count=7)

    assert metrics['seats_issued{feature="F"}'] == 5
    assert metrics['seats_used{feature="F"}'] == 4
    assert metrics['seats_queued{feature="F"}'] == 1
    assert metrics[denials] == 1
    assert metrics["overloaded_total"] == 7
    assert metrics["warnings"] > 0  # The licenses expire soon.
    assert metrics["master"] == 1
    assert 'role_info{role="primary",state="master"}' in metrics
    assert not [name for name in metrics if name.startswith(("certificate", "relayed"))]


def test_healthy_gauge_is_one_exactly_when_health_check_passes(server, monkeypatch):
    passing = ["master", "standby"]
    failing = ["starting", "electing", "read_only", "unlicensed", "certificate_expired"]
    for state in passing + failing:
        monkeypatch.setattr(server.node, "health", lambda state=state: state)
        result = (get(server, "/healthz").status_code, scrape(server)["healthy"])
        assert result == ((200, 1) if state in passing else (503, 0)), state


def test_license_expiry_is_next_one_or_else_last_one(server):
    for day in (11, 21, 21):
        expiry_s = scrape(server)['license_expiry_timestamp_seconds{feature="F"}']
        assert expiry_s == datetime(2030, 3, day, tzinfo=UTC).timestamp()
        server.advance(12 * DAY_S)


def enable_tls(server, patch):
    """Give the server a stub certificate that expires at Unix time 2e9."""
    certificates = {"TLS": SimpleNamespace(until_s=2e9)}
    files = replace(server.node.files, tls=object(), certificates=certificates)
    patch.setattr(server.node, "files", files)
    patch.setattr(server.node, "alerts", list)


def test_tls_server_of_triad_reports_certificate_and_relaying(server, monkeypatch):
    with monkeypatch.context() as patch:
        enable_tls(server, patch)
        patch.setattr(server.node, "count_relays", lambda: (3, 40))
        metrics = scrape(server)
    assert metrics["certificate_expiry_timestamp_seconds"] == 2e9
    assert metrics["relayed_clients"] == 3
    assert metrics["relayed_requests_total"] == 40


def test_every_metric_and_label_in_example_alert_rules_exists(server, monkeypatch):
    """Prometheus accepts a rule with a misspelled metric, which then never fires."""
    (group,) = yaml.safe_load(ALERT_RULES.read_text("utf-8"))["groups"]
    expressions = " ".join(rule["expr"] for rule in group["rules"])
    names = set(re.findall(r"\bpalserver_(\w+)", expressions))
    selectors = re.findall(r"\bpalserver_(\w+)\{(.*?)\}", expressions)
    with monkeypatch.context() as patch:
        enable_tls(server, patch)
        samples = scrape(server)

    assert "healthy" in names
    assert names <= {sample.partition("{")[0] for sample in samples}
    for name, label in selectors:
        assert any(sample.startswith(f"{name}{{") and label in sample for sample in samples)

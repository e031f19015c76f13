"""The example alert rules, with Debian's Prometheus and promtool."""

import shutil
import subprocess
from contextlib import contextmanager, suppress

import pytest
import yaml

from tests.support.processes.children import wait_until
from tests.support.processes.servers import ProtocolClient
from tests.system.container.container_host import TOOLS
from tests.system.container.steps import install_license, request_license, wait_for_master
from tools.markdown import ROOT, blocks

pytestmark = [pytest.mark.slow, pytest.mark.real, pytest.mark.timeout(900)]

BIN_DIR = TOOLS / "prometheus" / "usr" / "bin"
RULES_DIR = ROOT / "examples" / "prometheus"
PORT = 9090  # It is free, because the test has its own network namespace.
ALERT_TIMEOUT_S = 180


@contextmanager
def run_prometheus(directory, host):
    """Scrape ``host`` with the configuration on the monitoring page, but more often."""
    page = ROOT / "docs" / "reference" / "monitoring.md"
    (config,) = [yaml.safe_load(block.text) for block in blocks(page) if block.kind == "yaml"]
    config["global"] = {"scrape_interval": "2s", "evaluation_interval": "2s"}
    config["scrape_configs"][0]["static_configs"][0]["targets"] = [f"{host.client.host}:27000"]
    (directory / "prometheus.yml").write_text(yaml.safe_dump(config))
    shutil.copy(RULES_DIR / "alerts.yml", directory)
    command = [BIN_DIR / "prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=data"]
    command.append(f"--web.listen-address=127.0.0.1:{PORT}")
    with subprocess.Popen(command, cwd=directory) as process:
        try:
            yield
        finally:
            process.kill()


def query(series):
    """Return the labels and the value of each of a metric's series. Empty while starting up."""
    with suppress(ConnectionError):
        response = ProtocolClient(PORT).request("GET", f"/api/v1/query?query={series}")
        if response.status == 200:
            results = response.body["data"]["result"]
            return [(result["metric"], float(result["value"][1])) for result in results]
    return []


def list_pages(state):
    """Return the names of the critical alerts that are ``pending`` or ``firing``."""
    series = f'ALERTS{{severity="critical",alertstate="{state}"}}'
    return [labels["alertname"] for labels, _ in query(series)]


def test_alert_rules_pass_their_unit_tests():
    subprocess.run(
        [BIN_DIR / "promtool", "test", "rules", RULES_DIR / "alerts_test.yml"], check=True
    )


@pytest.mark.parametrize("engine", ["podman"])
def test_full_disk_pages_until_space_is_freed(boot, tmp_path):
    host = boot("lic1")
    host.run(f"mkdir -p '{host.volumes_dir}'; mount -t tmpfs -o size=8m tmpfs '{host.volumes_dir}'")
    request_license(host)
    install_license(host)
    wait_for_master(host)
    metrics = host.client.request("GET", "/metrics").body
    subprocess.run([BIN_DIR / "promtool", "check", "metrics"], input=metrics, text=True, check=True)

    with run_prometheus(tmp_path, host):
        wait_until(lambda: query("palserver_healthy"), "the first scrape", ALERT_TIMEOUT_S)
        assert [value for _, value in query("palserver_healthy")] == [1]
        assert list_pages("pending") == []

        host.run(f"! cat /dev/zero > '{host.volumes_dir}/filler'")
        assert host.client.checkout(feature="SKETCH").status == 503
        wait_until(lambda: list_pages("firing"), "the alert", ALERT_TIMEOUT_S)
        assert list_pages("firing") == ["PalserverNoMaster"]
        assert [value for _, value in query("up")] == [1]

        host.run(f"rm '{host.volumes_dir}/filler'")
        wait_until(lambda: not list_pages("firing"), "the alert clears", ALERT_TIMEOUT_S)
        assert host.client.checkout(feature="SKETCH").status == 201

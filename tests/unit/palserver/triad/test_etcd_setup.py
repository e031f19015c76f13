"""The commands and flags that set up etcd for a triad. No etcd is started."""

import re
import subprocess
import uuid
from configparser import ConfigParser

import pytest

from palclient.licenses.file.reader import read_license_file
from palserver.cli import main
from palserver.model.timing import min_ttl_for_failover_s
from palserver.triad.configuration import etcd_lease_ttl_s, min_safe_ttl_s
from tests.support.etcd.cluster import free_port
from tests.support.processes.children import ROOT
from tests.support.processes.servers import run_palserver
from tests.support.systems import needs_posix


def make_license_flag(directory, *hosts):
    """Write a license for these hosts, and return the ``--license`` flag that names it."""
    vendor = f"v{uuid.uuid4().hex[:9]}"
    lines = [f"SERVER {host} ANY {free_port()}" for host in hosts]
    lines += [f"VENDOR {vendor}", f"FEATURE F {vendor} 1.0 permanent 5 SIGN=0123ABCD", ""]
    (directory / "license.dat").write_text("\n".join(lines))
    return f"--license={directory / 'license.dat'}"


@pytest.mark.long
@pytest.mark.real
@pytest.mark.parametrize(
    "server_count, flags, message",
    [
        (3, "--etcd-program missing", "not an executable"),
        (1, "--etcd http://ADDRESS", "Remove --etcd"),
        (3, "--etcd ADDRESS", "format https://"),
        (3, "--etcd http://ADDRESS --etcd-ca missing.pem", "Use https://"),
        (3, "--etcd https://ADDRESS --etcd-cert missing.pem", "cannot load"),
        (3, "--etcd http://ADDRESS --etcd-login missing", "NAME:PASSWORD"),
    ],
)
def test_run_rejects_invalid_etcd_flags(tmp_path, server_count, flags, message):
    flags = flags.replace("ADDRESS", f"127.0.0.1:{free_port()}").split()
    license_flag = make_license_flag(tmp_path, *["127.0.0.1"] * server_count)
    result = run_palserver(
        "run", license_flag, "--node=primary", "--state-dir", tmp_path / "state", *flags
    )
    assert result.returncode == 2
    assert message in result.stderr


@pytest.mark.parametrize(
    "hosts, message", [("a", "not need etcd"), ("a b this_host", "this_host"), ("a b ../c", "../c")]
)
def test_etcd_config_requires_three_valid_hostnames(tmp_path, capsys, hosts, message):
    """The hostnames are used in URLs and file names."""
    assert main(["etcd-config", make_license_flag(tmp_path, *hosts.split()), "--node=primary"]) == 2
    assert message in capsys.readouterr().err


def test_replacing_host_adds_certificate_and_keeps_existing_files(tmp_path):
    directory = tmp_path / "certificates"
    assert (
        main(["etcd-certificates", make_license_flag(tmp_path, "a", "b", "c"), str(directory)]) == 0
    )
    before = {path.name: path.read_bytes() for path in directory.iterdir()}
    assert (
        main(["etcd-certificates", make_license_flag(tmp_path, "a", "b", "d"), str(directory)]) == 0
    )
    after = {path.name: path.read_bytes() for path in directory.iterdir()}
    assert after == before | {"d-etcd.pem": after["d-etcd.pem"]}


@pytest.mark.parametrize("interval, timeout_ms", [(None, 500), (2, 1000), (4, 2500), (20, 5000)])
def test_etcd_election_timeout_scales_with_license_heartbeat_interval(
    tmp_path, capsys, interval, timeout_ms
):
    license_flag = make_license_flag(tmp_path, "a", "b", "c")
    path = tmp_path / "license.dat"
    if interval:
        path.write_text(path.read_text().replace("\n", f" HEARTBEAT_INTERVAL={interval}\n", 1))

    assert main(["etcd-config", license_flag, "--node=primary"]) == 0
    output = capsys.readouterr().out
    assert f"heartbeat-interval: {timeout_ms // 10}\nelection-timeout: {timeout_ms}\n" in output
    assert f"round trips of up to {timeout_ms // 10} ms" in output

    # Client leases must outlast a failover that includes three etcd election timeouts.
    license_file = read_license_file(path)
    assert min_safe_ttl_s(license_file) >= min_ttl_for_failover_s(
        etcd_lease_ttl_s(license_file) + 3 * timeout_ms / 1000
    )


@needs_posix("the shell of the page")
def test_documented_systemd_override_always_restarts_etcd(tmp_path):
    """Debian's unit has Restart=on-abnormal, which does not restart etcd after an error exit."""
    guide = (ROOT / "docs/howto/external-etcd.md").read_text("utf-8")
    commands = re.search(r"mkdir -p /etc/systemd.*?\.conf\n", guide, re.DOTALL)[0]
    # Run the guide's commands against a temporary directory instead of /etc.
    subprocess.run(["sh", "-ec", commands.replace(" /etc/", " etc/")], cwd=tmp_path, check=True)
    unit = ConfigParser()
    unit.read(tmp_path / "etc/systemd/system/etcd.service.d/palserver.conf")
    advice = "Fix the systemd override in docs/howto/external-etcd.md."
    assert unit["Service"]["Restart"] == "always", advice
    assert unit["Unit"]["StartLimitIntervalSec"] == "0", advice

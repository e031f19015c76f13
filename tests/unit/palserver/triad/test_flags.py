"""Mistakes in setting up a triad get an error that says what to do. No etcd is needed."""

import re
import shutil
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


def license_of(folder, *hosts):
    """Write a license; return its flag."""
    vendor = f"v{uuid.uuid4().hex[:9]}"
    lines = [f"SERVER {host} ANY {free_port()}" for host in hosts]
    lines += [f"VENDOR {vendor}", f"FEATURE F {vendor} 1.0 permanent 5 SIGN=0123ABCD", ""]
    (folder / "license.dat").write_text("\n".join(lines))
    return f"--license={folder / 'license.dat'}"


@pytest.mark.slow
@pytest.mark.real
@pytest.mark.parametrize(
    "servers, flags, said",
    [
        (3, "--etcd-program missing", "not an executable"),
        (1, "--etcd http://HERE", "Remove --etcd"),
        (3, "--etcd HERE", "format https://"),
        (3, "--etcd http://HERE --etcd-ca missing.pem", "Use https://"),
        (3, "--etcd https://HERE --etcd-cert missing.pem", "cannot load"),
        (3, "--etcd http://HERE --etcd-login missing", "NAME:PASSWORD"),
    ],
)
def test_run_refuses(tmp_path, servers, flags, said):
    """Before it asks etcd."""
    flags = flags.replace("HERE", f"127.0.0.1:{free_port()}").split()
    given = license_of(tmp_path, *["127.0.0.1"] * servers)
    done = run_palserver("run", given, "--node=primary", "--state-dir", tmp_path / "state", *flags)
    assert done.returncode == 2
    assert said in done.stderr


@pytest.mark.parametrize(
    "hosts, said", [("a", "not need etcd"), ("a b this_host", "this_host"), ("a b ../c", "../c")]
)
def test_the_license_must_name_three_hosts(tmp_path, capsys, hosts, said):
    """Their names become URLs and file names."""
    assert main(["etcd-config", license_of(tmp_path, *hosts.split()), "--node=primary"]) == 2
    assert said in capsys.readouterr().err


def test_a_new_machine_gets_a_certificate_and_the_others_keep_theirs(tmp_path):
    """So does the authority."""
    folder = tmp_path / "certificates"
    assert main(["etcd-certificates", license_of(tmp_path, *"abc"), str(folder)]) == 0
    before = {path.name: path.read_bytes() for path in folder.iterdir()}
    assert main(["etcd-certificates", license_of(tmp_path, *"abd"), str(folder)]) == 0
    after = {path.name: path.read_bytes() for path in folder.iterdir()}
    assert after == before | {"d-etcd.pem": after["d-etcd.pem"]}


@pytest.mark.parametrize("interval, timeout_ms", [(None, 500), (2, 1000), (4, 2500), (20, 5000)])
def test_the_election_timeout_follows_the_heartbeat(tmp_path, capsys, interval, timeout_ms):
    """The file states the round trip that it fits, and the default ttl outlasts the election."""
    given, path = license_of(tmp_path, *"abc"), tmp_path / "license.dat"
    if interval:
        path.write_text(path.read_text().replace("\n", f" HEARTBEAT_INTERVAL={interval}\n", 1))
    assert main(["etcd-config", given, "--node=primary"]) == 0
    printed = capsys.readouterr().out
    assert f"heartbeat-interval: {timeout_ms // 10}\nelection-timeout: {timeout_ms}\n" in printed
    assert f"round trips of up to {timeout_ms // 10} ms" in printed
    read = read_license_file(path)
    assert min_safe_ttl_s(read) >= min_ttl_for_failover_s(
        etcd_lease_ttl_s(read) + 3 * timeout_ms / 1000
    )


@pytest.mark.skipif(not shutil.which("sh"), reason="needs a shell")
def test_the_guide_lets_systemd_start_etcd_again_after_any_end(tmp_path):
    """Debian's unit has Restart=on-abnormal, which leaves out an exit with an error."""
    guide = (ROOT / "docs/howto/external-etcd.md").read_text("utf-8")
    commands = re.search(r"mkdir -p /etc/systemd.*?\.conf\n", guide, re.DOTALL)[0]
    subprocess.run(["sh", "-ec", commands.replace(" /etc/", " etc/")], cwd=tmp_path, check=True)
    unit = ConfigParser()
    unit.read(tmp_path / "etc/systemd/system/etcd.service.d/palserver.conf")
    assert unit["Service"]["Restart"] == "always"
    assert unit["Unit"]["StartLimitIntervalSec"] == "0"

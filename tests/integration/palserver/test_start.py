"""A server starts with safe defaults, or says why it does not."""

import json
import os
import re
import shutil
import socket
import ssl
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta

import pytest
import trustme

from palclient import Client, cli
from palclient.licenses.file.signing import read_key
from palserver import cli as server_cli
from palserver.config.host import machine
from palserver.config.settings import Settings
from palserver.install import systemd
from palserver.process import LicenseServer
from palserver.state_dir import directory
from tests.support.processes.children import WAIT_TIMEOUT_S
from tests.support.processes.servers import HOST, ServerProcess, run_palserver
from tests.support.systems import is_private, needs_linux, needs_posix

pytestmark = pytest.mark.real


def sign(server):
    """Write a signed license; return the file of the server's key and the publisher's key."""
    own, publisher = (
        str(server.license_file.with_name(name)) for name in ("own.pem", "publisher.pem")
    )
    server.license_file.unlink()
    assert cli.main(["license", "keygen", own]) == 0
    flags = f"--servers {server.servername} --hostids ANY --feature F=3 --server-keys".split()
    public = read_key(own).public.hex()
    assert (
        cli.main(["license", "new", str(server.license_file), *flags, public, "--key", publisher])
        == 0
    )
    return own, read_key(publisher).public.hex()


def test_the_defaults_are_safe(server):
    """Also: the debug log has FLEXnet's layout, and an orderly stop keeps the seats."""
    grant = server.start().checkout().body
    assert grant["ttl_s"] == 120
    assert server.status()["failover_s"] == 0
    server.wait_for_log("OUT:")
    assert re.search(
        rf'^\d\d:\d\d:\d\d \({server.vendor}\) OUT: "F" ann@pc7$', server.log, re.MULTILINE
    )
    assert "TIMESTAMP" in server.log.splitlines()[0]
    assert "loopback" in server.log
    assert (server.state_dir / "debug.log").read_text() == server.log
    assert is_private(server.state_dir)
    if os.name == "posix":
        assert all(map(is_private, server.state_dir.iterdir()))
        server.process.terminate()
        assert server.process.wait(WAIT_TIMEOUT_S) == 0
    server.kill()
    assert server.start().renews(grant["id"])


def test_it_runs_on_a_thread_and_another_one_stops_it(server):
    """A Windows service does this."""
    ready = threading.Event()
    inside = LicenseServer(
        Settings(license=server.license_file, state_dir=server.state_dir), ready.set
    )
    with ThreadPoolExecutor() as pool:
        running = pool.submit(inside.run)
        try:
            assert ready.wait(WAIT_TIMEOUT_S)
            assert server.checkout().status == 201
        finally:
            inside.stop()
        running.result(WAIT_TIMEOUT_S)
    assert server.start().pool()["in_use"] == 1


def test_a_wrong_host_id_is_refused(server):
    """The remedy is a new license."""
    server.write_license(hostid="0200DEADBEEF")
    assert re.search(
        r"host ID.*\(-9\)\n.*license hostid", server.start_expecting_error("--node", "primary")
    )


def test_a_changed_line_and_a_foreign_key_are_refused(server):
    """Neither would be accepted by a client."""
    sign(server)
    assert "KEY=" in server.start_expecting_error(
        "--server-key", server.license_file.with_name("publisher.pem")
    )
    server.license_file.write_text(
        server.license_file.read_text().replace("permanent 3", "permanent 30")
    )
    assert re.search(r"changed after it was signed.*\nRestore", server.start_expecting_error())


def test_a_port_in_use_is_refused(server):
    """The port is named."""
    with socket.create_server((HOST, server.port)):
        assert (
            f"port {server.port} of {HOST}: it is already in use" in server.start_expecting_error()
        )


def test_an_unusable_folder_is_refused(server):
    """Here it is a file."""
    server.state_dir.write_text("")
    assert re.search(
        r"Cannot use the state directory.*\n.*--state-dir", server.start_expecting_error()
    )


def test_a_bad_options_line_is_refused(server):
    """Skipping it could let everybody in."""
    server.options_file.write_text("# who may\nINCLUDE F USR ann\n")
    assert f"{server.options_file}, line 2" in server.start_expecting_error()


def test_a_license_runs_once_on_a_machine(server, tmp_path):
    """Another port, folder, temporary folder or selection of lines does not help."""
    server.write_license(F="permanent 3", G="permanent 1")
    server.start()
    with ServerProcess(tmp_path / "other") as other:
        assert "already running with the state directory" in other.start_expecting_error(
            "--state-dir", server.state_dir
        )
        other.start()
        other.vendor = server.vendor
        other.write_license(G="permanent 1")
        assert "already serving" in other.run_command("reread").stderr
        other.kill()
        assert "already serving" in other.start_expecting_error(env={"TMPDIR": str(tmp_path)})
        server.kill()
        other.start()


def test_a_restriction_that_is_not_enforced_is_not_served(server):
    """Also: a denial does not show where the files are."""
    server.write_license(F="permanent 3", G="permanent 3 USER_BASED=2", OLD="1-jan-2020 1")
    unserved = server.start().checkout(feature="G")
    assert unserved.problem == "not-served"
    assert "See the server's log" in unserved.body["detail"]
    assert server.checkout(feature="H").problem == "feature-unknown"
    assert re.search("line 4 is not served: .*USER_BASED", server.log)
    denials = [server.checkout(version="2.0"), server.checkout(feature="OLD")]
    assert [each.problem for each in denials] == ["version-not-covered", "expired"]
    assert server.license_file.parent.name not in str([unserved, denials, server.status()])


def test_a_denial_tells_of_a_line_that_is_not_served(server):
    """The renewal of an expired line has a restriction, and so has a package."""
    server.write_license(OLD="1-jan-2020 1", SUITE="permanent 1 HOST_BASED")
    with server.license_file.open("a") as file:
        print(f"INCREMENT OLD {server.vendor} 1.0 permanent 1 USER_BASED SIGN=01", file=file)
        print(f"PACKAGE SUITE {server.vendor} 1.0 COMPONENTS=PART SIGN=02", file=file)
    expired = server.start().checkout(feature="OLD")
    assert expired.problem == "expired"
    assert "Another line for this feature was ignored" in expired.body["detail"]
    assert server.checkout(feature="PART").problem == "not-served"


def test_the_log_and_reread_count_the_seats_that_are_valid_today(server):
    """The others are named."""
    server.write_license(F="permanent 3", OLD="1-jan-2020 4", NEW="permanent 5 START=1-jan-2999")
    with server.license_file.open("a") as file:
        print(f"INCREMENT F {server.vendor} 1.0 1-jan-2021 2 SIGN=01", file=file)
    counts = "F: 3 seats (2 expired)", "OLD: 0 seats (4 expired)", "NEW: 0 seats (5 not started)"
    for text in (server.start().log, server.run_command("reread").stdout):
        assert all(f"{count}\n" in text for count in counts)
    result = json.loads(server.run_command("reread", "--json").stdout)
    assert result["features"] == {"F": 3, "OLD": 0, "NEW": 0}


def test_signed_answers_over_tls_and_a_new_certificate(server, tmp_path, capsys):
    """A certificate that ends soon is warned of, and `reread` replaces it."""
    key, publisher = sign(server)
    authority, pem, trust = trustme.CA(), tmp_path / "tls.pem", ssl.create_default_context()
    authority.configure_trust(trust)

    def issue(days):
        leaf = authority.issue_cert(HOST, not_after=datetime.now(UTC) + timedelta(days=days))
        leaf.private_key_and_cert_chain_pem.write_to_path(pem)
        return ssl.PEM_cert_to_DER_cert(leaf.cert_chain_pems[0].bytes().decode())

    issue(29)
    server.start("--server-key", key, "--tls-cert", pem)
    assert "WARNING: The TLS certificate expires" in server.log
    with Client(
        server.servername, tls=trust, publisher_keys=[publisher], timeout=WAIT_TIMEOUT_S
    ) as client:
        with client.checkout("F") as lease:
            assert lease.valid
        assert [kind for kind, _ in client.status(timeout=WAIT_TIMEOUT_S).master.warnings] == [
            "certificate"
        ]
        authority.cert_pem.write_to_path(tmp_path / "ca.pem")
        ini = tmp_path / "client.ini"
        ini.write_text(f"[License]\nSERVERNAME={server.servername}\nTLS=yes\nCAFILE=ca.pem\n")
        for command in ("status", "doctor"):
            capsys.readouterr()
            assert cli.main([command, "--ini", str(ini), "--timeout", str(WAIT_TIMEOUT_S)]) == 0
            assert "certificate expires on" in " ".join("".join(capsys.readouterr()).split())
        newer = issue(32)
        assert server.run_command("reread").returncode == 0
        assert client.status(timeout=WAIT_TIMEOUT_S).master.warnings == ()
    with trust.wrap_socket(server.connect(), server_hostname=HOST) as connection:
        assert connection.getpeercert(binary_form=True) == newer
        connection.sendall(b"GET /metrics HTTP/1.0\r\n\r\n")
        with connection.makefile() as reply:
            assert "\npalserver_certificate_expiry_timestamp_seconds " in reply.read()


@pytest.mark.parametrize(
    "words, code",
    [("reread", 5), ("remove F ann", 5), ("remove F", 2), ("report", 2), ("report --since May", 2)],
)
def test_failures_have_the_exit_codes_and_json_of_palclient(words, code, tmp_path, capsys):
    """No server has ever used this folder."""
    assert server_cli.main([*words.split(), "--json", "--state-dir", str(tmp_path)]) == code
    said = json.loads(capsys.readouterr().out)
    assert said["exit_code"] == code
    assert bool(said["error"]) is True
    assert bool(said["advice"]) is True
    assert said.keys() == {"error", "code", "advice", "exit_code"}


def test_commands_find_the_service_after_a_trial(server, tmp_path, monkeypatch, capsys):
    """The administrator's own folder is left from a server that was killed."""
    with ServerProcess(tmp_path / "trial") as trial:
        trial.start()
    monkeypatch.setattr(directory, "find_state_directory", lambda _: trial.state_dir)
    monkeypatch.setattr(directory, "SERVICE_STATE_DIR", server.state_dir)
    server.start()
    assert server_cli.main(["reread"]) == 0
    assert str(server.license_file) in capsys.readouterr().out
    assert directory.default_state_dir() == trial.state_dir


@pytest.mark.skipif(not shutil.which("systemd-analyze"), reason="systemd is not installed")
@needs_linux("systemd")
@pytest.mark.parametrize("flags", [[], ["--user", "daemon"]])
def test_systemd_accepts_the_unit(flags, tmp_path):
    """A path stays text."""
    unit = tmp_path / "palserver.service"
    unit.write_text(run_palserver("service", "--license", '/a b/50%n "$HOME".dat', *flags).stdout)
    assert r'--license "/a b/50%%n \"$$HOME\".dat" --state-dir' in unit.read_text()
    done = subprocess.run(["systemd-analyze", "verify", unit], capture_output=True, check=True)
    assert b"palserver" not in done.stderr


@needs_linux("systemd")
def test_systemd_is_told_when_it_serves(server, monkeypatch):
    """So `systemctl start` fails for a server that refuses to start. The test is the manager."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(f"\0{server.vendor}")
        manager.settimeout(WAIT_TIMEOUT_S)
        monkeypatch.setenv("NOTIFY_SOCKET", f"@{server.vendor}")
        server.start()
        assert manager.recv(100) == b"READY=1"


@needs_posix("units of systemd")
def test_only_its_own_unit_is_installed_and_removed(server, tmp_path, monkeypatch):
    """systemctl is a stand-in."""
    calls = []
    monkeypatch.setattr(systemd, "UNIT_DIR", tmp_path)
    monkeypatch.setattr(systemd, "_systemctl", lambda *words: calls.append(words[0]))
    assert server_cli.main(["service", "--install", "--license", str(server.license_file)]) == 0
    assert str(server.license_file) in (tmp_path / "palserver.service").read_text()
    assert server_cli.main(["service", "--uninstall"]) == 0
    (tmp_path / "mail.service").write_text("[Service]\n")
    assert server_cli.main(["service", "--uninstall", "--name", "mail"]) == 2
    assert calls == ["daemon-reload", "enable", "restart", "disable", "daemon-reload"]
    assert [path.stem for path in tmp_path.glob("*.service")] == ["mail"]


@pytest.mark.long
@pytest.mark.skipif(not socket.has_dualstack_ipv6(), reason="needs IPv6")
def test_check_warns_of_rules_for_one_family_before_a_start_on_both(server):
    """Also if the running server is asked."""
    server.options_file.write_text("INCLUDE F INTERNET 10.7.0.*")
    for _ in "stopped", "running":
        for listen, count in ("::", 1), (HOST, 0):
            done = server.run_command("check", "--license", server.license_file, "--listen", listen)
            assert (done.stdout + done.stderr).count("only IPv4 addresses (line 1)") == count
        if not server.process:
            server.start()


@pytest.mark.skipif(not machine.is_local_address("::1"), reason="needs IPv6")
def test_a_server_whose_name_has_both_families_warns_of_rules_for_one(server, monkeypatch):
    """It judges by the sockets that it has opened."""
    monkeypatch.setattr(machine, "resolve_local_addresses", lambda _: [HOST, "::1"])
    server.options_file.write_text("EXCLUDE F INTERNET 10.7.0.*")
    ready = threading.Event()
    inside = LicenseServer(
        Settings(license=server.license_file, state_dir=server.state_dir), ready.set
    )
    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(inside.run)
        try:
            assert ready.wait(WAIT_TIMEOUT_S)
            assert "only IPv4 addresses (line 1)" in server.status()["warnings"][0]["text"]
        finally:
            inside.stop()
        running.result(WAIT_TIMEOUT_S)

"""The warnings that a server shows for expiring licenses and configuration mistakes."""

import os
import socket
import time
from datetime import UTC, datetime, timedelta

import pytest

from palclient import cli
from palserver import cli as server_cli
from palserver.cli import run
from palserver.config.files.loader import load_files
from palserver.config.host import machine
from palserver.config.settings import Settings
from tests.integration.palserver.helpers import read_metrics, read_warnings, signed_license_text
from tests.support.processes.children import wait_until
from tests.support.processes.servers import DAY_S, HOST, ServerProcess

pytestmark = pytest.mark.real


def test_license_expiry_is_announced_and_leases_get_24_hour_grace(server, capsys):
    """F expires in 20 days, which causes a warning. G expires in 32, which does not yet.

    For 24 hours after F expires, an existing lease is still renewed, but new checkouts are denied.
    """
    last_day = datetime.now(UTC).replace(hour=0, minute=0, second=0, microsecond=0) + timedelta(
        days=20
    )
    expires_at = last_day.timestamp() + DAY_S
    warning = f"A license for F expires on {last_day:%Y-%m-%d}"
    server.write_license(
        F=f"{last_day:%d-%b-%Y} 3", G=f"{last_day + timedelta(days=12):%d-%b-%Y} 3"
    )
    checkout_id = server.start("--ttl", DAY_S, clock_offset_s=0).checkout().body["id"]

    # The warning appears in the log, the client's commands and the metrics.
    assert f"WARNING: {warning}" in server.log

    for command in (["status"], ["status", "--json"], ["status", "--lmstat"], ["doctor"]):
        assert cli.main([*command, "--servers", server.servername, "--timeout", "30"]) == 0
        assert warning in " ".join("".join(capsys.readouterr()).split())

    metrics = read_metrics(server)
    assert metrics["license_expiry_timestamp_seconds F"] == expires_at
    assert metrics["warnings"] == 1

    # Advance to 10 minutes before the grace period ends.
    advance_s = expires_at + DAY_S - 600 - time.time()
    for _ in range(30):  # Each step is shorter than the TTL.
        server.exec_python(f"clock_offset_s += {advance_s / 30}")
        assert server.renews(checkout_id)

    server.wait_for_log("A license for F expired")
    assert server.renews(checkout_id) is True
    assert server.checkout().problem == "expired"

    server.exec_python("clock_offset_s += 600")
    wait_until(lambda: not server.renews(checkout_id), "the grace period expires")
    assert server.checkout(checkout_id).problem == "expired"


@pytest.mark.long(each_python=True)
def test_server_warns_while_files_on_disk_are_invalid_or_need_restart(
    server, run_command, run_lint
):
    """The warning appears and clears without a reread. All commands report the same error."""
    # "USR" is a typo that makes the options file invalid.
    server.start().options_file.write_text("EXCLUDE F USR bob\n")
    wait_until(
        lambda: f"{server.options_file.name}, line 1" in read_warnings(server), "the warning"
    )
    for exit_code, output in (
        run_command("reread"),
        run_command("check", "--license", server.license_file),
    ):
        assert exit_code == 2
        assert f"{server.options_file}, line 1" in output

    exit_code, output = run_lint(server.license_file)
    assert exit_code == 1
    assert f"{server.options_file}, line 1" in output
    assert server.request("GET", "/healthz").status == 200

    server.options_file.write_text("EXCLUDE F USER bob\n")
    wait_until(lambda: not read_warnings(server), "the warning clears")
    # A new port needs a restart, so its warning outlasts repeated rereads.
    valid_license = server.license_file.read_text()
    server.license_file.write_text(valid_license.replace(f"ANY {server.port}", "ANY 9"))
    assert [run_command("reread").exit_code, run_command("reread").exit_code] == [0, 0]
    assert f"9@{HOST}, takes effect after a restart" in read_warnings(server)

    server.license_file.write_text(valid_license)
    wait_until(lambda: not read_warnings(server), "the warning clears")


@pytest.mark.long(each_python=True)
def test_missing_options_file_warns_until_restored_or_reread_is_forced(server, run_command):
    """Losing the options file would lift all access rules, so the warning survives a restart."""
    server.options_file.write_text("EXCLUDE F USER bob\n")
    server.start().options_file.rename(moved_file := server.options_file.with_name("rules.old"))
    warning = (
        f"{server.options_file.name} is missing or empty. The last good rules remain in force."
    )
    wait_until(lambda: warning in read_warnings(server), "the warning")
    assert warning in run_command("reread").output

    server.kill()
    assert warning in run_command("check", "--license", server.license_file).output
    assert warning in read_warnings(server.start())

    moved_file.rename(server.options_file)
    assert run_command("reread").exit_code == 0
    assert read_warnings(server) == ""

    server.options_file.unlink()
    assert run_command("reread", "--force").exit_code == 0
    assert read_warnings(server) == ""


def test_repeated_options_flag_uses_last_file_and_warns(server, run_lint, tmp_path):
    first = tmp_path / "first.opt"
    second = tmp_path / "second.opt"
    for path in (first, second):
        path.write_text("EXCLUDE F USER bob\n")
    flags = "--options", first, "--options", second
    assert "first.opt is ignored" in run_lint(server.license_file, *flags).output
    assert "first.opt is ignored" in read_warnings(server.start(*flags))

    # Repeated --license flags accumulate, unlike --options.
    arguments = list(map(str, ["--license", server.license_file, "--license", tmp_path, *flags]))
    settings = run.load_settings(
        server_cli._parse_args(["run", *arguments, "--state-dir", str(tmp_path)])
    )
    assert len(settings.licenses) == 2
    assert settings.options == second

    # The settings survive conversion to a service's command line.
    assert (
        run.load_settings(server_cli._parse_args(["run", *run.settings_to_flags(settings)]))
        == settings
    )


def test_missing_server_key_and_signature_warn_but_seats_are_granted(server):
    # Cut off the continuation lines, which hold the signature.
    server.license_file.write_text(
        signed_license_text(server, "FEATURE F 1.0 permanent 3").partition(" \\")[0]
    )
    assert server.start().checkout().status == 201
    assert all(text in read_warnings(server) for text in ("Add --server-key", "F is not signed"))
    assert "has no signature. palserver will serve" in server.log


@pytest.mark.parametrize(
    "host, listen, expects_warning",
    [
        ("lic1", None, True),
        ("this_host", None, True),
        ("127.0.0.1", "lic1", True),
        ("lic1", "127.0.0.1:27000", False),
        ("LocalHost", None, False),
        ("127.0.0.1", None, False),
    ],
)
def test_warning_if_host_name_resolves_only_to_loopback(
    server, monkeypatch, host, listen, expects_warning
):
    """Debian maps a machine's name to 127.0.1.1. Explicitly choosing loopback is not a mistake."""
    monkeypatch.setattr(socket, "gethostname", lambda: "lic1")
    server.license_file.write_text(server.license_file.read_text().replace(HOST, host))
    server_line = load_files(
        Settings(license=server.license_file, state_dir=server.state_dir)
    ).server
    assert bool(machine.check_loopback_only(server_line, listen, ["127.0.1.1"])) == expects_warning
    assert not machine.check_loopback_only(server_line, listen, ["127.0.1.1", "192.0.2.7"])


def test_status_warns_if_server_listens_only_on_loopback(server):
    """The server treats "127.1" as a host name, which resolves to 127.0.0.1."""
    if os.name == "nt":
        pytest.skip("POSIX only: short addresses")
    assert "--listen 0.0.0.0" in read_warnings(server.start("--listen", "127.1"))


@pytest.mark.long(each_python=True)
def test_bug_in_config_monitor_warns_without_stopping_server(tmp_path):
    with ServerProcess(tmp_path) as server:
        # Make the validation of changed files raise TypeError.
        server.start(clock_offset_s=0).exec_python(
            "palserver.config.files.license_sources.validate_files = None"
        )
        server.write_license(F="permanent 4")
        wait_until(lambda: "configuration files: TypeError" in read_warnings(server), "the warning")
        assert server.checkout().status == 201
        assert server.pool()["total"] == 3

"""The slips of an ordinary year: none takes a seat, or gives one away, in silence."""

import json
import os
import signal
import socket
import sqlite3
from contextlib import closing
from datetime import UTC, datetime, timedelta

import pytest
import trustme

from palclient import Client, TriadUnavailable, cli
from palclient.errors import ConfigError
from palclient.licenses.file.signing import new_key, write_key
from palserver import cli as server_cli
from palserver.cli import run
from palserver.config.files.loader import load_files
from palserver.config.host import machine
from palserver.config.settings import Settings
from palserver.process import LicenseServer
from palserver.state_dir.admin_channel import send_command
from palserver.store.seat_file import SeatDatabase
from tests.integration.palserver.helpers import CommandResult
from tests.support.licenses import make_signed_license
from tests.support.privileges import as_nobody, unprivileged_directory
from tests.support.processes.children import WAIT_TIMEOUT_S, wait_until
from tests.support.processes.servers import DAY_S, HOST, ServerProcess
from tests.support.systems import needs_linux, needs_posix

pytestmark = pytest.mark.real

PUBLISHER_SIGNING_KEY = new_key()
SERVER_KEY = new_key()


def read_warnings(server):
    """Return the server's status warnings as one string.

    Also check that the metrics report as many warnings, and that none reveals a directory.
    """
    texts = []

    def status_matches_metrics():
        texts[:] = [warning["text"] for warning in server.status()["warnings"]]
        return f"palserver_warnings {len(texts)}.0" in server.request("GET", "/metrics").body

    wait_until(status_matches_metrics, "status and metrics agree")
    assert str(server.license_file.parent) not in str(texts)
    return " ".join(texts)


def signed_license_text(server, *lines, key=PUBLISHER_SIGNING_KEY):
    """Return a signed license for the server. ``lines`` omit the vendor: ``FEATURE F 1.0 ...``."""
    header = (
        f"SERVER {HOST} ANY {server.port} KEY={SERVER_KEY.public.hex()}\nVENDOR {server.vendor}"
    )
    split_lines = [line.split(" ", 2) for line in lines]
    return make_signed_license(
        key, header, *(f"{kind} {name} {server.vendor} {rest}" for kind, name, rest in split_lines)
    )


def write_server_key(server):
    """Write the server's signing key, and return the flag and path that select it."""
    write_key(str(path := server.license_file.with_name("server.pem")), SERVER_KEY)
    return "--server-key", path


@pytest.fixture
def run_command(server, capsys):
    """A function that runs ``palserver`` in this process, on the server's state directory."""

    def execute(*arguments):
        capsys.readouterr()
        exit_code = server_cli.main([*map(str, arguments), "--state-dir", str(server.state_dir)])
        return CommandResult(exit_code, "".join(capsys.readouterr()))

    return execute


@pytest.fixture
def run_lint(capsys):
    """A function that runs ``palclient license lint``, and returns its exit code and output."""

    def execute(*arguments):
        capsys.readouterr()
        return CommandResult(
            cli.main(["license", "lint", *map(str, arguments)]), "".join(capsys.readouterr())
        )

    return execute


def test_reread_that_would_revoke_held_seats_requires_force(server, run_command):
    """``check`` reports the same problem, and the server warns while the file is on disk."""
    valid_license = signed_license_text(server, "FEATURE F 1.0 permanent 3")
    server.license_file.write_text(valid_license)
    flags = write_server_key(server)
    server.start(*flags)
    licenses_by_error = {
        "has expired": signed_license_text(server, "FEATURE F 1.0 1-jan-2020 3"),
        "not yet valid": signed_license_text(server, "FEATURE F 1.0 permanent 3 START=1-jan-2999"),
        "do not license it": signed_license_text(server, "INCREMENT G 1.0 permanent 1"),
        "no valid license for version 1.0": signed_license_text(
            server, "FEATURE F 0.9 permanent 3"
        ),
        "a different key": signed_license_text(server, "FEATURE F 1.0 permanent 3", key=new_key()),
        "no longer be signed": valid_license.partition("    SIGN")[0],
    }
    with Client(server.servername, publisher_keys=[PUBLISHER_SIGNING_KEY.public.hex()]) as client:
        lease = client.checkout("F", version="1.0", timeout=WAIT_TIMEOUT_S)
        holder = server.pool()["holders"][0]["holder"]["user"]
        for expected_error, text in licenses_by_error.items():
            server.license_file.write_text(text)
            for arguments in (["reread"], ["check", "--license", server.license_file, *flags]):
                exit_code, output = run_command(*arguments)
                assert exit_code == 2, expected_error
                assert all(
                    part in output for part in (expected_error, f"{holder}@", "lose F", "--force")
                )
            assert "could disrupt service" in read_warnings(server)
            client.checkout("F", version="1.0", timeout=WAIT_TIMEOUT_S).checkin()
        server.license_file.write_text(valid_license)
        wait_until(lambda: not read_warnings(server), "the warning ends")
        server.license_file.write_text(licenses_by_error["a different key"])
        exit_code, output = run_command("reread", "--force")
        assert exit_code == 0
        assert "Changed: F: now signed by" in output
        assert read_warnings(server) == ""
        assert server.pool()["in_use"] == lease.grant.count


def test_reread_without_holders_rejects_only_unusable_license(server, run_command):
    server.license_file.write_text(
        valid_license := signed_license_text(server, "FEATURE F 1.0 permanent 3")
    )
    server.start(*write_server_key(server))

    # An expired or unsigned license would lock out all clients.
    for text in (
        signed_license_text(server, "FEATURE F 1.0 1-jan-2020 3"),
        valid_license.partition("    SIGN")[0],
    ):
        server.license_file.write_text(text)
        assert run_command("reread").exit_code == 2

    # Replacing the unused feature F is allowed. A preview does not apply the change.
    server.license_file.write_text(signed_license_text(server, "FEATURE G 2.0 permanent 1"))

    preview = send_command(server.state_dir, "reread", preview=True)
    assert len(preview["changes"]) == 2
    assert preview["problems"] == []
    assert server.pool()["total"] == 3

    exit_code, output = run_command("reread")
    assert exit_code == 0
    assert "Changed: F: from 3 seats (version 1.0, permanent) to no seats." in output
    assert "Changed: G: from no seats to 1 seat (version 2.0, permanent)." in output


def test_reread_rejects_certificate_that_would_lock_out_clients(server, run_command, tmp_path):
    authority = trustme.CA()
    cert_file = tmp_path / "tls.pem"
    now = datetime.now(UTC)

    def install_certificate(*names, **dates):
        authority.issue_cert(*names, **dates).private_key_and_cert_chain_pem.write_to_path(
            cert_file
        )

    install_certificate("lic1.corp.example", HOST)
    server.start("--tls-cert", cert_file)
    for names, dates, expected_error in (
        ([HOST], {"not_after": now - timedelta(days=2)}, "expired on"),
        ([HOST], {"not_before": now + timedelta(days=2)}, "not valid before"),
        (["www.corp.example"], {}, "previous one covered lic1.corp.example"),
    ):
        install_certificate(*names, **dates)
        exit_code, output = run_command("reread")
        assert exit_code == 2
        assert expected_error in output

    # Covering one of the previous names is enough, even through a wildcard.
    install_certificate("*.corp.example")
    assert run_command("reread").exit_code == 0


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


def test_server_warns_while_files_on_disk_are_invalid_or_need_restart(
    server, run_command, run_lint
):
    """The warning appears and clears without a reread. All commands report the same error."""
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
    wait_until(lambda: not read_warnings(server), "its end")
    # A new port cannot be applied by a reread.
    valid_license = server.license_file.read_text()
    server.license_file.write_text(valid_license.replace(f"ANY {server.port}", "ANY 9"))
    assert [run_command("reread").exit_code, run_command("reread").exit_code] == [0, 0]
    assert f"9@{HOST}, takes effect after a restart" in read_warnings(server)

    server.license_file.write_text(valid_license)
    wait_until(lambda: not read_warnings(server), "its end")


def test_check_and_run_reject_invalid_port_with_same_message(server, run_command):
    flags = "--listen", f"{HOST}:70000"
    exit_code, output = run_command("check", "--license", server.license_file, *flags)
    assert exit_code == 2
    assert "port number is out of range" in output
    assert output == server.start_expecting_error(*flags)


def test_check_and_reread_fail_if_discovered_server_key_is_deleted(server, run_command):
    """The server found its key next to the license file, without --server-key."""
    server.license_file.write_text(signed_license_text(server, "FEATURE F 1.0 permanent 3"))
    _, key_file = write_server_key(server)
    server.start()
    key_file.unlink()
    for exit_code, output in (
        run_command("reread"),
        run_command("check", "--license", server.license_file),
    ):
        assert exit_code == 2
        assert "server.pem: the key cannot be read" in output


def test_missing_options_file_warns_until_restored_or_reread_is_forced(server, run_command):
    """The warning also survives a restart."""
    server.options_file.write_text("EXCLUDE F USER bob\n")
    server.start().options_file.rename(moved_file := server.options_file.with_name("rules.old"))
    warning = f"{server.options_file.name} is missing or empty"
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


@pytest.mark.parametrize("mistake", ["txt", "capitals", "empty", "link"])
def test_check_warns_of_misnamed_empty_or_dangling_options_file(server, run_command, mistake):
    path = server.options_file
    if mistake == "link":
        if os.name == "nt":
            pytest.skip("POSIX only: links")
        path.symlink_to("nowhere")
    else:
        name = {"txt": f"{path.name}.txt", "capitals": path.name.upper(), "empty": path.name}[
            mistake
        ]
        path = path.with_name(name)
        path.write_text("" if mistake == "empty" else "EXCLUDE F USER b\n")
        if mistake == "capitals" and server.options_file.exists():
            pytest.skip("this file system ignores case")
    exit_code, output = run_command("check", "--license", server.license_file)
    assert exit_code == 0
    assert f"No access rules are in effect: {path.name}" in output

    # A file with only a comment shows that having no rules is intentional.
    path.unlink()
    server.options_file.write_text("# none\n")
    assert "Warning" not in run_command("check", "--license", server.license_file).output
    assert not server.state_dir.exists()


def test_check_and_reread_warn_of_options_file_with_wrong_name(server, run_command):
    server.start()
    path = server.options_file.with_name("acme.opt")
    path.write_text("EXCLUDE F USER b\n")
    warning = f"acme.opt is not read; its name must be {server.options_file.name}."
    for exit_code, output in (
        run_command("check", "--license", server.license_file),
        run_command("reread"),
    ):
        assert exit_code == 0, output
        assert warning in output, output
    assert (
        "not read"
        not in run_command("check", "--license", server.license_file, "--options", path).output
    )


def test_licenses_from_file_and_directory_are_combined(server, run_command, run_lint, tmp_path):
    directory = tmp_path / "orders"
    directory.mkdir()
    server.license_file.write_text(signed_license_text(server, "FEATURE F 1.0 permanent 3"))
    (directory / "one.LIC").write_text(
        signed_license_text(server, "INCREMENT F 1.0 permanent 2 SN=1")
    )

    # A duplicate, an expired license and unrelated files add no seats.
    (directory / "copy.dat").write_text((directory / "one.LIC").read_text())
    (directory / "old.dat").write_text(
        signed_license_text(server, "FEATURE F 1.0 1-jan-2020 9", key=new_key())
    )
    (directory / "._one.lic").write_bytes(b"\0\5")
    (directory / "options.dat").write_text("EXCLUDE F USER bob\n")
    server.start("--license", directory, *write_server_key(server))
    assert f"{directory / 'old.dat'}, line 3: This FEATURE line for F is ignored" in server.log
    assert server.pool()["total"] == 5
    assert read_warnings(server) == ""

    # A reread picks up a new file, and a client that verifies signatures gets all seats.
    (directory / "two.dat").write_text(signed_license_text(server, "INCREMENT G 1.0 permanent 1"))
    result = json.loads(run_command("reread", "--json").output)
    assert result["features"] == {"F": 5, "G": 1}
    assert len(result["licenses"]) == 5

    with Client(server.servername, publisher_keys=[PUBLISHER_SIGNING_KEY.public.hex()]) as client:
        for feature, count in result["features"].items():
            with client.checkout(feature, count=count, timeout=WAIT_TIMEOUT_S) as lease:
                assert lease.valid

    # A license for other servers is an error.
    (directory / "x.dat").write_text("SERVER far 0200DEADBEEF 27000\nVENDOR v\n")
    wait_until(lambda: "x.dat, line 1" in read_warnings(server), "the warning")
    check = "check", "--license", server.license_file, "--license", directory
    for exit_code, output in (
        run_command("reread"),
        run_command(*check),
        run_lint(server.license_file, directory),
    ):
        assert exit_code > 0
        assert "for other servers" in output
        assert "ask the publisher" in output


def test_repeated_options_flag_uses_last_file_and_warns(server, run_lint, tmp_path):
    first = tmp_path / "first.opt"
    second = tmp_path / "second.opt"
    for path in (first, second):
        path.write_text("EXCLUDE F USER bob\n")
    flags = "--options", first, "--options", second
    assert "first.opt is ignored" in run_lint(server.license_file, *flags).output
    assert "first.opt is ignored" in read_warnings(server.start(*flags))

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
    assert all(
        arguments in read_warnings(server) for arguments in ("Add --server-key", "F is not signed")
    )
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


@needs_linux("setresuid")
def test_error_for_root_owned_database_names_owner(server):
    """This happens after root restores a backup. Advice to free disk space would mislead."""
    if os.geteuid() != 0:
        pytest.skip("needs root")
    with unprivileged_directory() as directory:
        (directory / "license.dat").write_text(server.license_file.read_text())
        SeatDatabase(directory).close()
        license_server = LicenseServer(
            Settings(license=directory / "license.dat", state_dir=directory)
        )

        # Finish the lazy imports before dropping root privileges.
        load_files(license_server._settings)
        with (
            as_nobody(),
            pytest.raises(ConfigError, match=r"seats\.db belongs to root") as exc_info,
        ):
            license_server.run()
    assert "space" not in str(exc_info.value)


def test_history_from_newer_release_is_reported_and_seats_are_granted(server, run_command):
    server.state_dir.mkdir()
    with closing(sqlite3.connect(server.state_dir / "history.db")) as db:
        db.execute("PRAGMA user_version = 99")
    assert server.start().checkout().status == 201
    assert "Reinstall the newer release" in run_command("report").output
    server.wait_for_log("a newer palserver release. Reinstall")


@needs_linux("prlimit")
def test_client_error_blames_full_disk_instead_of_quorum(server):
    """A file size limit of zero imitates a full disk. A single server has no quorum to lose."""
    from resource import RLIM_INFINITY, RLIMIT_FSIZE, prlimit

    prlimit(server.start().process.pid, RLIMIT_FSIZE, (0, RLIM_INFINITY))
    wait_until(lambda: server.checkout().problem == "overloaded", "it only renews")
    with Client(server.servername) as client, pytest.raises(TriadUnavailable) as exc_info:
        client.checkout("F", timeout=3)
    assert "its disk" in str(exc_info.value)
    assert "quorum" not in str(exc_info.value)


@needs_posix("SIGHUP, and moving an open file")
def test_sighup_reopens_debug_log(server):
    """logrotate relies on this."""
    log = server.start().state_dir / "debug.log"
    log.rename(moved := log.with_name("moved.log"))
    server.process.send_signal(signal.SIGHUP)
    server.wait_for_log("Reread")
    server.checkout(user="later")
    server.wait_for_log("later")
    assert "later" in log.read_text()
    assert "later" not in moved.read_text()


def test_remove_accepts_user_at_host_and_user_name_containing_at_sign(server, run_command):
    server.start()
    users = ("ann", "pc1"), ("ann", "pc2"), ("bo@corp.example", "pc1")
    ids = [server.checkout(user=user, host=host).body["id"] for user, host in users]
    assert run_command("remove", "F", "ann@pc1") == (0, "Removed ann@pc1: 1 seat of F\n")
    assert list(map(server.renews, ids)) == [False, True, True]
    assert run_command("remove", "F", "bo@corp.example").exit_code == 0
    assert run_command("remove", "F", "ann@pc9").exit_code == 1


@needs_posix("units of systemd")
def test_service_accepts_domain_account_and_rejects_invalid_user_name(run_command):
    assert (
        "\nUser=svc@corp.example\n" in run_command("service", "--user", "svc@corp.example").output
    )
    assert "letters, digits or" in run_command("service", "--user", "a b%n").output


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

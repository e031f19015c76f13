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
from tests.support.licenses import make_signed_license
from tests.support.privileges import as_nobody, unprivileged_directory
from tests.support.processes.children import WAIT_TIMEOUT_S, wait_until
from tests.support.processes.servers import DAY_S, HOST, ServerProcess
from tests.support.systems import needs_linux, needs_posix

pytestmark = pytest.mark.real

PUBLISHER, OWN = new_key(), new_key()


def warnings(server):
    """Return the texts of the status as one, after comparing their number with the metric."""
    texts = []

    def agree():
        texts[:] = [each["text"] for each in server.status()["warnings"]]
        return f"palserver_warnings {len(texts)}.0" in server.request("GET", "/metrics").body

    wait_until(agree, "status and metrics agree")
    assert str(server.license_file.parent) not in str(texts)
    return " ".join(texts)


def issue(server, *lines, key=PUBLISHER):
    """Return a signed license. A line is given without its vendor: ``FEATURE F 1.0 ...``."""
    head = f"SERVER {HOST} ANY {server.port} KEY={OWN.public.hex()}\nVENDOR {server.vendor}"
    words = [line.split(" ", 2) for line in lines]
    return make_signed_license(
        key, head, *(f"{kind} {name} {server.vendor} {rest}" for kind, name, rest in words)
    )


def key_flags(server):
    """Write the server's key."""
    write_key(str(path := server.license_file.with_name("server.pem")), OWN)
    return "--server-key", path


@pytest.fixture
def command(server, capsys):
    """Run a command of palserver in this process; return its exit code and all that it says."""

    def execute(*words):
        capsys.readouterr()
        code = server_cli.main([*map(str, words), "--state-dir", str(server.state_dir)])
        return code, "".join(capsys.readouterr())

    return execute


@pytest.fixture
def lint(capsys):
    """The same for ``palclient license lint``."""

    def execute(*words):
        capsys.readouterr()
        return cli.main(["license", "lint", *map(str, words)]), "".join(capsys.readouterr())

    return execute


def test_a_reread_that_would_take_seats_is_refused(server, command):
    """``check`` agrees, and a warning lasts while such a file is on disk."""
    good = issue(server, "FEATURE F 1.0 permanent 3")
    server.license_file.write_text(good)
    flags = key_flags(server)
    server.start(*flags)
    slips = {
        "has expired": issue(server, "FEATURE F 1.0 1-jan-2020 3"),
        "not yet valid": issue(server, "FEATURE F 1.0 permanent 3 START=1-jan-2999"),
        "do not license it": issue(server, "INCREMENT G 1.0 permanent 1"),
        "no valid license for version 1.0": issue(server, "FEATURE F 0.9 permanent 3"),
        "a different key": issue(server, "FEATURE F 1.0 permanent 3", key=new_key()),
        "no longer be signed": good.partition("    SIGN")[0],
    }
    with Client(server.servername, publisher_keys=[PUBLISHER.public.hex()]) as client:
        lease = client.checkout("F", version="1.0", timeout=WAIT_TIMEOUT_S)
        holder = server.pool()["holders"][0]["holder"]["user"]
        for cause, text in slips.items():
            server.license_file.write_text(text)
            for words in (["reread"], ["check", "--license", server.license_file, *flags]):
                code, said = command(*words)
                assert code == 2, cause
                assert all(each in said for each in (cause, f"{holder}@", "lose F", "--force"))
            assert "could disrupt service" in warnings(server)
            client.checkout("F", version="1.0", timeout=WAIT_TIMEOUT_S).checkin()
        server.license_file.write_text(good)
        wait_until(lambda: not warnings(server), "the warning ends")
        server.license_file.write_text(slips["a different key"])
        code, said = command("reread", "--force")
        assert code == 0
        assert "Changed: F: now signed by" in said
        assert warnings(server) == ""
        assert server.pool()["in_use"] == lease.grant.count


def test_without_holders_only_what_locks_all_out_is_refused(server, command):
    """The change is printed, and a preview makes none."""
    server.license_file.write_text(good := issue(server, "FEATURE F 1.0 permanent 3"))
    server.start(*key_flags(server))
    for text in (issue(server, "FEATURE F 1.0 1-jan-2020 3"), good.partition("    SIGN")[0]):
        server.license_file.write_text(text)
        assert command("reread")[0] == 2
    server.license_file.write_text(issue(server, "FEATURE G 2.0 permanent 1"))

    preview = send_command(server.state_dir, "reread", preview=True)
    assert len(preview["changes"]) == 2
    assert preview["problems"] == []
    assert server.pool()["total"] == 3
    code, said = command("reread")
    assert code == 0
    assert "Changed: F: from 3 seats (version 1.0, permanent) to no seats." in said
    assert "Changed: G: from no seats to 1 seat (version 2.0, permanent)." in said


def test_a_certificate_that_locks_clients_out_is_refused(server, command, tmp_path):
    """One name in common is enough, also through a wildcard."""
    authority, pem, now = trustme.CA(), tmp_path / "tls.pem", datetime.now(UTC)

    def install(*names, **dates):
        authority.issue_cert(*names, **dates).private_key_and_cert_chain_pem.write_to_path(pem)

    install("lic1.corp.example", HOST)
    server.start("--tls-cert", pem)
    for names, dates, words in (
        ([HOST], {"not_after": now - timedelta(days=2)}, "expired on"),
        ([HOST], {"not_before": now + timedelta(days=2)}, "not valid before"),
        (["www.corp.example"], {}, "previous one covered lic1.corp.example"),
    ):
        install(*names, **dates)
        code, said = command("reread")
        assert code == 2
        assert words in said
    install("*.corp.example")
    assert command("reread")[0] == 0


def test_health_fails_only_without_a_valid_line(server):
    """A full pool and a warning leave it alone; a renewal in the file prevents the warning."""
    today = datetime.now(UTC)
    last, first = (f"{today + timedelta(days=days):%d-%b-%Y}" for days in (5, 6))
    server.write_license(F=f"{last} 1")
    with server.license_file.open("a") as file:
        end = f"{today + timedelta(days=90):%d-%b-%Y}"
        print(f"INCREMENT F {server.vendor} 1.0 {end} 1 START={first} SIGN=01", file=file)
    server.start(clock_offset_s=0).checkout()
    assert server.checkout().status == 409
    assert server.request("GET", "/healthz").status == 200
    assert warnings(server) == ""
    server.exec_python(f"clock_offset_s = {80 * DAY_S}")
    assert "expires" in warnings(server)
    assert server.request("GET", "/healthz").status == 200
    server.exec_python(f"clock_offset_s = {92 * DAY_S}")
    health = server.request("GET", "/healthz")
    assert health.status == 503
    assert health.body == {"state": "unlicensed"}


def test_a_warning_lasts_while_the_files_would_not_start_the_same_server(server, command, lint):
    """It needs no reread to come or to go. All commands agree on the error."""
    server.start().options_file.write_text("EXCLUDE F USR bob\n")
    wait_until(lambda: f"{server.options_file.name}, line 1" in warnings(server), "the warning")
    for code, said in (command("reread"), command("check", "--license", server.license_file)):
        assert code == 2
        assert f"{server.options_file}, line 1" in said
    code, said = lint(server.license_file)
    assert code == 1
    assert f"{server.options_file}, line 1" in said
    assert server.request("GET", "/healthz").status == 200
    server.options_file.write_text("EXCLUDE F USER bob\n")
    wait_until(lambda: not warnings(server), "its end")
    good = server.license_file.read_text()
    server.license_file.write_text(good.replace(f"ANY {server.port}", "ANY 9"))
    assert [command("reread")[0], command("reread")[0]] == [0, 0]
    assert f"9@{HOST}, takes effect after a restart" in warnings(server)
    server.license_file.write_text(good)
    wait_until(lambda: not warnings(server), "its end")


def test_check_refuses_a_port_that_run_refuses(server, command):
    """It binds none."""
    flags = "--listen", f"{HOST}:70000"
    code, said = command("check", "--license", server.license_file, *flags)
    assert code == 2
    assert "port number is out of range" in said
    assert said == server.start_expecting_error(*flags)


def test_check_misses_the_key_that_the_server_has_found(server, command):
    """A reread does not go on without it."""
    server.license_file.write_text(issue(server, "FEATURE F 1.0 permanent 3"))
    _, key = key_flags(server)
    server.start()
    key.unlink()
    for code, said in (command("reread"), command("check", "--license", server.license_file)):
        assert code == 2
        assert "server.pem: the key cannot be read" in said


def test_a_vanished_options_file_is_warned_of_until_that_is_confirmed(server, command):
    """A restart does not forget it."""
    server.options_file.write_text("EXCLUDE F USER bob\n")
    server.start().options_file.rename(away := server.options_file.with_name("rules.old"))
    words = f"{server.options_file.name} is missing or empty"
    wait_until(lambda: words in warnings(server), "the warning")
    assert words in command("reread")[1]
    server.kill()
    assert words in command("check", "--license", server.license_file)[1]
    assert words in warnings(server.start())
    away.rename(server.options_file)
    assert command("reread")[0] == 0
    assert warnings(server) == ""
    server.options_file.unlink()
    assert command("reread", "--force")[0] == 0
    assert warnings(server) == ""


@pytest.mark.parametrize("slip", ["txt", "capitals", "empty", "link"])
def test_an_options_file_that_is_not_read_is_named(server, command, slip):
    """No earlier run is needed for that. A comment says that no rules are wanted."""
    path = server.options_file
    if slip == "link":
        if os.name == "nt":
            pytest.skip("POSIX only: links")
        path.symlink_to("nowhere")
    else:
        name = {"txt": f"{path.name}.txt", "capitals": path.name.upper(), "empty": path.name}[slip]
        (path := path.with_name(name)).write_text("" if slip == "empty" else "EXCLUDE F USER b\n")
        if slip == "capitals" and server.options_file.exists():
            pytest.skip("this file system ignores case")
    code, said = command("check", "--license", server.license_file)
    assert code == 0
    assert f"No access rules are in effect: {path.name}" in said
    path.unlink()
    server.options_file.write_text("# none\n")
    assert "Warning" not in command("check", "--license", server.license_file)[1]
    assert not server.state_dir.exists()


def test_an_options_file_with_another_name_is_mentioned(server, command):
    server.start()
    path = server.options_file.with_name("acme.opt")
    path.write_text("EXCLUDE F USER b\n")
    warning = f"acme.opt is not read; its name must be {server.options_file.name}."
    for code, output in (command("check", "--license", server.license_file), command("reread")):
        assert code == 0, output
        assert warning in output, output
    assert (
        "not read" not in command("check", "--license", server.license_file, "--options", path)[1]
    )


def test_a_folder_and_a_file_are_served_together(server, command, lint, tmp_path):
    """A client that checks signatures gets the seats of each, also of a later file."""
    (folder := tmp_path / "orders").mkdir()
    server.license_file.write_text(issue(server, "FEATURE F 1.0 permanent 3"))
    (folder / "one.LIC").write_text(issue(server, "INCREMENT F 1.0 permanent 2 SN=1"))
    (folder / "copy.dat").write_text((folder / "one.LIC").read_text())
    (folder / "old.dat").write_text(issue(server, "FEATURE F 1.0 1-jan-2020 9", key=new_key()))
    (folder / "._one.lic").write_bytes(b"\0\5")
    (folder / "options.dat").write_text("EXCLUDE F USER bob\n")
    server.start("--license", folder, *key_flags(server))
    assert f"{folder / 'old.dat'}, line 3: This FEATURE line for F is ignored" in server.log
    assert server.pool()["total"] == 5
    assert warnings(server) == ""
    (folder / "two.dat").write_text(issue(server, "INCREMENT G 1.0 permanent 1"))
    result = json.loads(command("reread", "--json")[1])
    assert result["features"] == {"F": 5, "G": 1}
    assert len(result["licenses"]) == 5
    with Client(server.servername, publisher_keys=[PUBLISHER.public.hex()]) as client:
        for feature, count in result["features"].items():
            with client.checkout(feature, count=count, timeout=WAIT_TIMEOUT_S) as lease:
                assert lease.valid
    (folder / "x.dat").write_text("SERVER far 0200DEADBEEF 27000\nVENDOR v\n")
    wait_until(lambda: "x.dat, line 1" in warnings(server), "the warning")
    check = "check", "--license", server.license_file, "--license", folder
    for code, said in (command("reread"), command(*check), lint(server.license_file, folder)):
        assert (code > 0, "for other servers" in said, "ask the publisher" in said) == (True,) * 3


def test_no_flag_drops_a_file_in_silence(server, lint, tmp_path):
    """The last one counts. A service gets the same flags."""
    first, second = tmp_path / "first.opt", tmp_path / "second.opt"
    for path in (first, second):
        path.write_text("EXCLUDE F USER bob\n")
    flags = "--options", first, "--options", second
    assert "first.opt is ignored" in lint(server.license_file, *flags)[1]
    assert "first.opt is ignored" in warnings(server.start(*flags))
    words = list(map(str, ["--license", server.license_file, "--license", tmp_path, *flags]))
    settings = run.load_settings(
        server_cli._parse_args(["run", *words, "--state-dir", str(tmp_path)])
    )
    assert len(settings.licenses) == 2
    assert settings.options == second
    assert (
        run.load_settings(server_cli._parse_args(["run", *run.settings_to_flags(settings)]))
        == settings
    )


def test_a_missing_server_key_and_a_missing_signature_are_lasting_warnings(server):
    """The line is served all the same, and the log says so."""
    server.license_file.write_text(issue(server, "FEATURE F 1.0 permanent 3").partition(" \\")[0])
    assert server.start().checkout().status == 201
    assert all(words in warnings(server) for words in ("Add --server-key", "F is not signed"))
    assert "has no signature. palserver will serve" in server.log


@pytest.mark.parametrize(
    "host, wanted, is_warned",
    [
        ("lic1", None, True),
        ("this_host", None, True),
        ("127.0.0.1", "lic1", True),
        ("lic1", "127.0.0.1:27000", False),
        ("LocalHost", None, False),
        ("127.0.0.1", None, False),
    ],
)
def test_a_name_that_leads_to_loopback_is_warned_of(server, monkeypatch, host, wanted, is_warned):
    """Debian gives a machine's own name the address 127.0.1.1."""
    monkeypatch.setattr(socket, "gethostname", lambda: "lic1")
    server.license_file.write_text(server.license_file.read_text().replace(HOST, host))
    line = load_files(Settings(license=server.license_file, state_dir=server.state_dir)).server
    assert bool(machine.check_loopback_only(line, wanted, ["127.0.1.1"])) == is_warned
    assert not machine.check_loopback_only(line, wanted, ["127.0.1.1", "192.0.2.7"])


def test_the_status_shows_that_only_loopback_is_served(server):
    """127.1 is no IP address by its form, and resolves to one."""
    if os.name == "nt":
        pytest.skip("POSIX only: short addresses")
    assert "--listen 0.0.0.0" in warnings(server.start("--listen", "127.1"))


@needs_linux("setresuid")
def test_a_restore_by_root_names_the_owner(server):
    """The advice is not to free space."""
    if os.geteuid() != 0:
        pytest.skip("needs root")
    with unprivileged_directory() as folder:
        (folder / "license.dat").write_text(server.license_file.read_text())
        SeatDatabase(folder).close()
        inside = LicenseServer(Settings(license=folder / "license.dat", state_dir=folder))
        load_files(inside._settings)  # imports what nobody may not read
        with as_nobody(), pytest.raises(ConfigError, match=r"seats\.db belongs to root") as caught:
            inside.run()
    assert "space" not in str(caught.value)


def test_a_newer_history_is_called_newer(server, command):
    """Seats are served meanwhile."""
    server.state_dir.mkdir()
    with closing(sqlite3.connect(server.state_dir / "history.db")) as db:
        db.execute("PRAGMA user_version = 99")
    assert server.start().checkout().status == 201
    assert "Reinstall the newer release" in command("report")[1]
    server.wait_for_log("a newer palserver release. Reinstall")


@needs_linux("prlimit")
def test_users_are_told_of_a_full_disk(server):
    """A single server has no quorum to lose."""
    from resource import RLIM_INFINITY, RLIMIT_FSIZE, prlimit

    prlimit(server.start().process.pid, RLIMIT_FSIZE, (0, RLIM_INFINITY))
    wait_until(lambda: server.checkout().problem == "overloaded", "it only renews")
    with Client(server.servername) as client, pytest.raises(TriadUnavailable) as caught:
        client.checkout("F", timeout=3)
    assert "its disk" in str(caught.value)
    assert "quorum" not in str(caught.value)


@needs_posix("SIGHUP, and moving an open file")
def test_the_log_is_opened_again(server):
    """As logrotate needs it."""
    log = server.start().state_dir / "debug.log"
    log.rename(moved := log.with_name("moved.log"))
    server.process.send_signal(signal.SIGHUP)
    server.wait_for_log("Reread")
    server.checkout(user="later")
    server.wait_for_log("later")
    assert "later" in log.read_text()
    assert "later" not in moved.read_text()


def test_remove_takes_a_holder_as_status_prints_it(server, command):
    """A user's own name may have an @."""
    server.start()
    users = ("ann", "pc1"), ("ann", "pc2"), ("bo@corp.example", "pc1")
    ids = [server.checkout(user=user, host=host).body["id"] for user, host in users]
    assert command("remove", "F", "ann@pc1") == (0, "Removed ann@pc1: 1 seat of F\n")
    assert list(map(server.renews, ids)) == [False, True, True]
    assert command("remove", "F", "bo@corp.example")[0] == 0
    assert command("remove", "F", "ann@pc9")[0] == 1


@needs_posix("units of systemd")
def test_a_service_runs_as_an_account_of_a_domain(command):
    """Another name is refused with the rule."""
    assert "\nUser=svc@corp.example\n" in command("service", "--user", "svc@corp.example")[1]
    assert "letters, digits or" in command("service", "--user", "a b%n")[1]


def test_a_failure_in_reading_the_disk_does_not_end_the_server(tmp_path):
    """It is a warning, and the log has its traceback."""
    with ServerProcess(tmp_path) as server:
        server.start(clock_offset_s=0).exec_python(
            "palserver.config.files.license_sources.validate_files = None"
        )
        server.write_license(F="permanent 4")
        wait_until(lambda: "configuration files: TypeError" in warnings(server), "the warning")
        assert server.checkout().status == 201
        assert server.pool()["total"] == 3

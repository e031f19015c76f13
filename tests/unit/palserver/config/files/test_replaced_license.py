"""If a directory has licenses for different servers, the error says which file to remove."""

import json
import os
import socket
from dataclasses import replace
from pathlib import Path

import pytest

from palclient.cli import main as client_main
from palclient.errors import ConfigError
from palclient.licenses.file.signing import read_key
from palserver import cli
from tests.support.simulated.server import SimulatedServer

LOCAL_SERVER_LINE = f"SERVER 127.0.0.1 HOSTNAME={socket.gethostname()} 27000"


@pytest.fixture
def server(tmp_path):
    """A server with an empty license directory, not yet started."""
    with SimulatedServer(tmp_path) as server:
        server.settings = replace(server.settings, license=tmp_path)
        server.license.unlink()
        yield server


def write_license(server, name, server_lines, terms="permanent 2", *, mtime_s=1000):
    path = server.license.with_name(name)
    feature = f"FEATURE F {server.vendor} 1.0 {terms} SIGN=0123ABCD"
    path.write_text(f"{server_lines}\nVENDOR {server.vendor}\n{feature}\n")
    os.utime(path, (mtime_s, mtime_s))


def triad_server_lines():
    return f"{LOCAL_SERVER_LINE}\nSERVER lic2 0200DEADBEE2 27000\nSERVER lic3 0200DEADBEE3 27000"


def assert_advises_removal(name, load_licenses):
    """Assert that loading fails with an error that tells the administrator to remove this file."""
    with pytest.raises(ConfigError, match="for other servers") as exc_info:
        load_licenses()
    assert f"{name}, line 1, column 1: error: This file is for other" in exc_info.value.message
    assert exc_info.value.advice.startswith(f"Remove {name},")


@pytest.mark.parametrize("new_name", ["a.lic", "z.lic"])
def test_active_license_is_obsolete_when_replacement_is_added(server, new_name):
    """A license for other servers is added beside the active m.lic, so only one can be served.

    The advice must be to remove m.lic, even if the new file has an older modification time.
    """
    write_license(server, "m.lic", LOCAL_SERVER_LINE)
    server.start()
    # The default modification time, which m.lic has, is 1000.
    write_license(server, new_name, triad_server_lines(), mtime_s=5)
    assert_advises_removal("m.lic", lambda: server.run(server.admin.reread()))
    server.stop()
    assert "Remove m.lic," in server.start().warnings("files")[0]


@pytest.mark.parametrize("old_name, new_name", [("a.lic", "z.lic"), ("z.lic", "a.lic")])
@pytest.mark.parametrize(
    "old_terms, new_terms, mtime_s",
    [
        ("permanent 2", "permanent 2", 2000),
        ("1-jan-2031 2", "1-jan-2032 2", 5),
        ("permanent 2 ISSUED=1-jan-2029", "1-jan-2032 2 ISSUED=1-jan-2030", 5),
        ("1-jan-2031 2 ISSUED=1-jan-2029", "1-jan-2032 2", 5),
    ],
)
def test_first_startup_identifies_obsolete_license_by_dates(
    server, old_name, new_name, *, old_terms, new_terms, mtime_s
):
    """With no previous run to go by, the issue date, expiry date or modification time decides."""
    write_license(server, old_name, triad_server_lines(), old_terms)
    write_license(server, new_name, LOCAL_SERVER_LINE, new_terms, mtime_s=mtime_s)
    assert_advises_removal(old_name, server.start)


def test_added_license_that_expires_earlier_is_obsolete(server):
    """Two licenses for different servers conflict. The advice is to keep the longer-lived one."""
    write_license(server, "m.lic", LOCAL_SERVER_LINE, "1-jan-2032 2")
    server.start()
    write_license(server, "a.lic", triad_server_lines(), "1-jan-2031 2", mtime_s=2000)
    assert_advises_removal("a.lic", lambda: server.run(server.admin.reread()))


def test_newer_license_for_other_key_or_host_must_be_removed(server):
    """a.lic is newer than m.lic, but this machine cannot serve it, so it is the one to remove."""
    assert cli.main(["init", str(server.license.parent), "--name", "127.0.0.1"]) == 0
    key_path = server.license.with_name("server.pem")
    write_license(
        server, "m.lic", f"{LOCAL_SERVER_LINE} KEY={read_key(str(key_path)).public.hex()}"
    )
    for server_line in f"{LOCAL_SERVER_LINE} KEY={'ab' * 32}", "SERVER 192.0.2.1 ANY 27000":
        write_license(server, "a.lic", server_line, mtime_s=2000)
        assert_advises_removal("a.lic", server.start)


@pytest.mark.parametrize(
    "new_server_lines, terms, obsolete, next_step",
    [
        (triad_server_lines(), "permanent 2", "m.lic, n.lic", "restart"),
        (f"{LOCAL_SERVER_LINE[:-1]}1 KEY={'ab' * 32}", "permanent 2", "m.lic, n.lic", "restart"),
        (f"{LOCAL_SERVER_LINE} KEY={'ab' * 32}", "permanent 2", "m.lic, n.lic", "reread"),
        (triad_server_lines(), "1-jan-2031 2", "a.lic", "reread"),
    ],
    ids=["three servers", "other port", "other key", "older license"],
)
@pytest.mark.usefixtures("other_servers_unreachable")
def test_advice_lists_obsolete_files_and_whether_to_restart_or_reread(
    server, new_server_lines, terms, obsolete, next_step
):
    """The new file a.lic has other SERVER lines than the two active files, so they conflict.

    The error must name the ``obsolete`` files to remove, and the ``next_step``: a restart if the
    server addresses change, and otherwise a reread.
    """
    write_license(server, "m.lic", LOCAL_SERVER_LINE)
    write_license(server, "n.lic", LOCAL_SERVER_LINE, "permanent 3")
    server.start()
    write_license(server, "a.lic", new_server_lines, terms, mtime_s=2000)
    with pytest.raises(ConfigError, match=f"Remove {obsolete},") as exc_info:
        server.run(server.admin.reread())
    assert ("restart the server" in exc_info.value.advice) is (next_step == "restart")

    # After a restart, the same advice appears as a warning.
    server.stop()
    advice = server.start().warnings("files")[0].partition(f"Remove {obsolete},")[2]
    assert [word for word in ("restart", "reread") if word in advice] == [next_step]

    # Following the advice clears the warning.
    if next_step == "reread":
        for name in obsolete.split(", "):
            server.license.with_name(name).unlink()
        server.run(server.admin.reread())
        assert server.warnings("files") == []


@pytest.mark.parametrize("current, obsolete", [("a.lic", "z.lic"), ("z.lic", "a.lic")])
@pytest.mark.parametrize(
    "server_line, terms, mtime_s",
    [
        (LOCAL_SERVER_LINE, "1-jan-2032 2", 5),
        (LOCAL_SERVER_LINE, "1-jan-2031 2", 2000),
        ("SERVER 192.0.2.1 ANY 27000", "permanent 2", 2000),
        ("SERVER lic9 0200DEADBEE9 27000", "permanent 2", 2000),
    ],
    ids=["written earlier", "ends earlier", "other host", "other host ID"],
)
def test_lint_and_server_agree_on_obsolete_license(
    server, capsys, current, obsolete, *, server_line, terms, mtime_s
):
    """Of two licenses for different servers, both must blame the same file for the conflict."""
    write_license(server, current, triad_server_lines(), "1-jan-2032 2")
    write_license(server, obsolete, server_line, terms, mtime_s=mtime_s)
    assert_advises_removal(obsolete, server.start)
    assert files_with_lint_errors(server, capsys) == [obsolete]


@pytest.mark.parametrize("new_name, old_name", [("a.lic", "z.lic"), ("z.lic", "a.lic")])
def test_lint_on_unlicensed_machine_flags_license_that_expires_first(
    server, capsys, new_name, old_name
):
    write_license(server, old_name, "SERVER lic8 0200DEADBEE8 27000", "1-jan-2031 2")
    write_license(server, new_name, "SERVER lic9 0200DEADBEE9 27000", "1-jan-2032 2")
    assert files_with_lint_errors(server, capsys) == [old_name]


def test_lint_prefers_any_host_license_to_newer_one_for_other_machine(server, capsys):
    """The two files list different servers. Lint must blame the one with a foreign host ID."""
    write_license(server, "a.lic", "SERVER lic9 0200DEADBEE9 27000", mtime_s=2000)
    write_license(server, "m.lic", "SERVER 192.0.2.1 ANY 27000")
    assert files_with_lint_errors(server, capsys) == ["a.lic"]


def test_lint_does_not_treat_invalid_license_as_replacement(server, capsys):
    # The newer file is invalid, because it has four SERVER lines.
    write_license(
        server, "a.lic", f"{triad_server_lines()}\nSERVER lic4 0200DEADBEE4 27000", mtime_s=2000
    )
    write_license(server, "m.lic", LOCAL_SERVER_LINE)
    assert {*files_with_lint_errors(server, capsys)} == {"a.lic"}


def files_with_lint_errors(server, capsys):
    """Return the names of the files in which ``license lint`` finds errors."""
    assert client_main(["license", "lint", str(server.license.parent), "--json"]) == 1
    problems = json.loads(capsys.readouterr().out)["problems"]
    return [Path(problem["path"]).name for problem in problems if problem["severity"] == "error"]

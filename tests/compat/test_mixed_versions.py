"""The client of a release works with today's servers, and the reverse."""

import json
import subprocess
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta

import httpx
import pytest

from fakeserver import FakeTriad
from palclient import Client
from palclient.licenses.file.signing import new_key, write_key
from tests.support.licenses import make_signed_license
from tests.support.processes.children import wait_until
from tests.support.processes.released_servers import VersionedServer
from tests.support.processes.servers import DAY_S, ServerProcess
from tests.support.releases import (
    CURRENT_SOURCE,
    RELEASES,
    SERVER_RELEASES,
    home_environment,
    release_source,
)

pytestmark = pytest.mark.real


@contextmanager
def started(source, folder, program, *arguments):
    """Run a program for the time of the block."""
    with subprocess.Popen(
        source.command(program, *arguments),
        env=source.env(**home_environment(folder), TMPDIR=str(folder)),
        cwd=folder,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
        bufsize=1,
    ) as process:
        try:
            yield process
        finally:
            process.kill()


@pytest.mark.slow
@pytest.mark.parametrize("old", ["client", "servers"])
@pytest.mark.parametrize(
    "commit,settings",
    [("87c3004", {}), *((each, {"signed": True, "tls": True}) for each in RELEASES[1:])],
)
def test_an_application_works_with_a_fake_triad(commit, settings, old, tmp_path):
    """Seats, denials, the queue, usage, a failover; since e0d88e9 TLS, signatures and borrowing."""
    sources = {"client": CURRENT_SOURCE, "servers": CURRENT_SOURCE, old: release_source(commit)}
    with started(sources["servers"], tmp_path, "serve", json.dumps(settings)) as servers:
        keys = servers.stdout.readline().split()
        assert bool(keys) == ("signed" in settings)
        with started(sources["client"], tmp_path, "application", *keys) as application:
            assert application.stdout.readline() == "holding\n"
            servers.stdin.write("kill\n")
            assert application.wait(120) == 0


@pytest.mark.slow
@pytest.mark.parametrize(
    "commit,part",
    [*((each, "client") for each in RELEASES), *((each, "server") for each in SERVER_RELEASES)],
)
def test_an_application_works_with_palserver(commit, part, tmp_path):
    """The release also makes the license and the keys. The lease outlasts a kill of the server."""
    old, keys, flags = release_source(commit), [], ["--ttl", "20"]
    sources, is_signed = (
        {"client": CURRENT_SOURCE, "server": CURRENT_SOURCE, part: old},
        commit != "87c3004",
    )

    def license_command(line):
        return old.run("command", "license", *line.split(), cwd=tmp_path).strip()

    with VersionedServer(tmp_path, sources["server"]) as server:
        options = f"--servers {server.servername} --vendor {server.vendor} --hostids ANY"
        if is_signed:
            keys = [license_command("keygen publisher.pem")]
            options += f" --borrow 24 --server-keys {license_command('keygen server.pem')}"
            flags += ["--server-key", tmp_path / "server.pem"]
        server.license_file.unlink()
        license_command(
            f"new {server.license_file.name} {options} --feature F=3 --key publisher.pem"
        )
        (tmp_path / "t.ini").write_text(f"[License]\nSERVERNAME={server.servername}\n")
        server.command += flags
        server.start()
        with started(sources["client"], tmp_path, "application", *keys) as application:
            assert application.stdout.readline() == "holding\n"
            server.start()
            assert application.wait(120) == 0


@pytest.mark.slow
@pytest.mark.parametrize("commit", RELEASES)
def test_a_released_client_shows_that_a_line_is_not_served(commit, tmp_path):
    """It does not know this problem."""
    with ServerProcess(tmp_path) as server:
        server.write_license(F="permanent 3 USER_BASED")
        said = release_source(commit).run("denied", server.start().servername, "F")
    assert "does not serve" in said
    assert "server's log" in said


@pytest.mark.slow
@pytest.mark.parametrize("commit", RELEASES[1:])
def test_a_released_client_accepts_the_seats_of_several_files(commit, tmp_path):
    """The text that it checks has each served line, and no outdated one of another key."""
    publisher, own = new_key(), new_key()
    write_key(str(tmp_path / "own.pem"), own)
    with ServerProcess(tmp_path) as server:
        head = f"SERVER {server.host} ANY {server.port} KEY={own.public.hex()}"
        head += f"\nVENDOR {server.vendor}"
        for name, key, line in (
            ("license.dat", publisher, "FEATURE F {} 1.0 permanent 3"),
            ("more.lic", publisher, "INCREMENT F {} 1.0 permanent 2 SN=1"),
            ("old.lic", new_key(), "FEATURE F {} 1.0 1-jan-2020 9"),
        ):
            (tmp_path / name).write_text(make_signed_license(key, head, line.format(server.vendor)))
        server.start("--license", tmp_path, "--server-key", tmp_path / "own.pem")
        said = release_source(commit).run(
            "signed_seats", server.servername, publisher.public.hex(), 5
        )
    assert said == "5"


@pytest.mark.slow
@pytest.mark.parametrize("commit", SERVER_RELEASES)
def test_a_released_client_keeps_its_seats_when_a_renewal_takes_over(commit, tmp_path):
    """The text that it checks changes at midnight, without a reread."""
    publisher, own = new_key(), new_key()
    write_key(str(tmp_path / "own.pem"), own)
    last = (datetime.now(UTC) + timedelta(days=2)).date()
    start, end = last + timedelta(days=1), last + timedelta(days=365)
    with ServerProcess(tmp_path) as server:
        head = f"SERVER {server.host} ANY {server.port} KEY={own.public.hex()}"
        for name, terms in (
            ("license.dat", f"{last:%d-%b-%Y} 3"),
            ("renewal.dat", f"{end:%d-%b-%Y} 3 START={start:%d-%b-%Y}"),
        ):
            line = f"FEATURE F {server.vendor} 1.0 {terms} BORROW"
            (tmp_path / name).write_text(
                make_signed_license(publisher, f"{head}\nVENDOR {server.vendor}", line)
            )
        server.start("--license", tmp_path, "--server-key", tmp_path / "own.pem", clock_offset_s=0)
        assert server.status()["warnings"] == []
        words = server.servername, publisher.public.hex()
        with started(release_source(commit), tmp_path, "long_lease", *words) as application:
            assert application.stdout.readline() == "holding\n"
            for wall_clock_jump_s, expires in ((0, last), (3 * DAY_S, end)):
                server.exec_python(f"wall_clock_jump_s = {wall_clock_jump_s}")
                application.stdin.write("\n")
                assert application.stdout.readline() == f"{expires} True\n"
                wait_until(lambda: server.pool()["in_use"] == 2, "its return")


def test_the_id_in_the_usage_report_cannot_return_or_renew_a_seat():
    """The client of 87c3004 needs one. It tells checkouts apart, and stays the same."""
    triad = FakeTriad({"F": 2}, heartbeat_s=2, in_process=True)
    with triad, Client(triad.servername, timeout=30) as client:
        leases = [client.checkout("F"), client.checkout("F")]
        shown = [each.id for each in client.usage()[0].holders]
        assert len({"", *shown, *(each.grant.id for each in leases)}) == 5
        url = f"http://{triad.primary.host}:{triad.primary.port}/v1"
        with httpx.Client(base_url=url, trust_env=False, timeout=30) as http:
            assert http.delete(f"/checkouts/{shown[0]}").status_code == 400
            for path in ("/renewals", "/returns"):
                assert http.post(path, json={"ids": shown}).status_code == 400
        assert [each.id for each in client.usage()[0].holders] == shown

"""No acknowledged grant is lost: kills, a full disk, and damaged files."""

import re
import shutil
import sqlite3
from contextlib import closing

import pytest

from palclient import Client
from tests.support.processes.children import WAIT_TIMEOUT_S, wait_until
from tests.support.processes.crash_loop import kill_under_load
from tests.support.processes.servers import new_checkout_id
from tests.support.systems import needs_linux

pytestmark = pytest.mark.real


def test_a_kill_keeps_held_borrowed_returned_and_queued(server):
    """The cluster id does not depend on the address."""
    server.start()
    returned, queued = server.checkout().body["id"], new_checkout_id()
    server.checkin(returned)
    held, borrowed = server.checkout(count=2).body, server.checkout(for_s=3600).body
    assert server.checkout(queued, queue=True).status == 202
    server.kill()
    server.license_file.write_text(
        server.license_file.read_text().replace("127.0.0.1", "localhost")
    )
    again = server.start().checkout(held["id"], count=2)
    assert again.status == 200
    assert again.body["seq"] == held["seq"]
    assert again.body["cluster"] == held["cluster"]
    assert again.body["term"] == held["term"] + 1
    kept = server.checkout(borrowed["id"], for_s=3600).body
    assert kept["seq"] == borrowed["seq"]
    assert kept["borrowed_until"] == borrowed["borrowed_until"]
    assert server.checkout(returned).problem == "id-returned"
    assert server.checkout(queue=True).body["position"] == 2
    server.checkin(held["id"])
    assert server.checkout(queued, queue=True).body["seq"] > borrowed["seq"]


@pytest.mark.timeout(900)
@pytest.mark.parametrize("kills", [2, pytest.param(200, marks=pytest.mark.slow)])
@pytest.mark.long
def test_kills_under_load(server, kills):
    """Clients compete for fewer seats than they want."""
    found = kill_under_load(server, kills)
    assert found["over-issued"] == 0
    assert found["lost"] == 0
    assert min(found["granted"], found["checked"]) >= kills


@pytest.mark.skipif(not shutil.which("strace"), reason="strace is not installed")
@needs_linux("strace")
def test_a_grant_is_flushed_before_its_answer(server, tmp_path):
    """A kill cannot show this, and a power cut would."""
    trace, calls = tmp_path / "trace", "trace=pwrite64,fsync,fdatasync,write,writev,sendto"
    server.start(command_prefix=["strace", "-D", "-y", "-s", "99", "-o", str(trace), "-e", calls])
    assert server.checkout().status == 201
    wait_until(lambda: "HTTP/1.1 201" in trace.read_text(), "the trace")
    before = trace.read_text().partition("listens on")[2].partition("HTTP/1.1 201")[0]
    used = re.findall(r"^(\w+)\(\d+<.*/seats.db-wal>", before, re.MULTILINE)
    assert used[0] == "pwrite64"
    assert used[-1].endswith("sync") is True


def test_a_running_program_outlasts_a_restart(server, monkeypatch):
    """It keeps its seat and its seq. It renews often, so that the ttl can outlast any start."""
    monkeypatch.setattr("palclient.core.lease_table.renewal_due_at", lambda at, *_: at + 0.5)
    server.start()
    with Client(server.servername, timeout=WAIT_TIMEOUT_S) as client, client.checkout("F") as lease:
        first = lease.grant
        server.kill()
        server.start()
        wait_until(lambda: lease.term > first.term, "a renewal")
        assert lease.valid is True
        assert lease.grant.seq == first.seq


def test_renewals_write_nothing(server):
    """Nor do repeated checkouts."""
    held = server.start().checkout().body["id"]
    for flushing in ("report", "events"):  # else the checkout's own rows could be written later
        assert server.run_command(flushing).returncode == 0
    before = {path: path.read_bytes() for path in server.state_dir.iterdir()}
    assert all(server.renews(held) and server.checkout(held).status == 200 for _ in range(20))
    assert {path: path.read_bytes() for path in server.state_dir.iterdir()} == before


@needs_linux("prlimit")
def test_a_full_disk_stops_grants_and_keeps_leases(server):
    """A limit on the size of files fails each write."""
    from resource import RLIM_INFINITY, RLIMIT_FSIZE, prlimit

    held, refused = server.start().checkout().body["id"], new_checkout_id()
    prlimit(server.process.pid, RLIMIT_FSIZE, (0, RLIM_INFINITY))
    assert [server.checkout(refused).status, server.checkout().status] == [503, 503]
    server.wait_for_log("Free up disk space, or check the disk")
    assert server.renews(held)
    assert not server.renews(refused)
    assert server.request("GET", "/healthz").status == 503
    assert server.status()["warnings"][0]["kind"] == "store"
    assert server.run_command("remove", "F", "ann").returncode == 1
    prlimit(server.process.pid, RLIMIT_FSIZE, (RLIM_INFINITY, RLIM_INFINITY))
    wait_until(lambda: server.checkout(refused).status == 201, "a grant")
    server.kill()
    assert server.start().pool()["in_use"] == 2


def run_sql(path, statement):
    """Change a database."""
    with closing(sqlite3.connect(path)) as db:
        db.executescript(statement)


def change_bytes(path, change):
    """Change a database after its log was moved into it."""
    run_sql(path, "PRAGMA wal_checkpoint")
    path.write_bytes(change(path.read_bytes()))


DAMAGES = {
    "deleted": lambda db: db.unlink(),
    "emptied": lambda db: db.write_bytes(b""),
    "log deleted": lambda db: db.with_name("seats.db-wal").unlink(),
    "overwritten": lambda db: change_bytes(db, lambda old: b"x" * len(old)),
    "cut": lambda db: change_bytes(db, lambda old: old[:6000]),
    "one byte": lambda db: change_bytes(db, lambda old: old.replace(b"pc7", b"pc8")),
    "no table": lambda db: run_sql(db, "DROP TABLE seats"),
}


@pytest.mark.slow
@pytest.mark.parametrize("damage", DAMAGES)
def test_a_damaged_database_is_refused(server, damage):
    """Also at the next start, which a service manager makes by itself."""
    server.start().checkout(for_s=3600)
    server.run_command("report")
    server.kill()
    DAMAGES[damage](server.state_dir / "seats.db")
    for _ in range(2):
        assert "seats.db is damaged" in server.start_expecting_error()
    assert "seats.db is damaged" in (server.state_dir / "debug.log").read_text()
    for path in server.state_dir.glob("seats.*"):
        path.unlink()
    assert re.search("WARNING: .* no seats are checked out or borrowed", server.start().log)


def test_a_backup_is_served_in_a_higher_term(server, tmp_path):
    """Clients would ignore a lower one. A file of a later format is refused."""
    db, backup = server.state_dir / "seats.db", tmp_path / "backup.db"
    server.start().checkout(for_s=3600)
    with closing(sqlite3.connect(db)) as live, closing(sqlite3.connect(backup)) as copy:
        live.backup(copy)
    server.kill()
    last = server.start().checkout().body
    server.kill()
    run_sql(db, "PRAGMA user_version = 2")
    assert "newer palserver" in server.start_expecting_error()
    shutil.copy(backup, db)
    assert "newest records are missing" in server.start_expecting_error()
    (server.state_dir / "seats.mark").unlink()
    shutil.copy(backup, db)
    assert server.start().pool()["in_use"] == 1
    assert server.checkout().body["seq"] > last["seq"]


def test_a_machine_that_is_reset_to_a_snapshot_serves_in_a_higher_term(server, tmp_path):
    """Nothing on its disk shows that there were later terms."""
    server.start().kill()
    shutil.copytree(server.state_dir, tmp_path / "snapshot")
    server.start().kill()
    with Client(server.start().servername, timeout=WAIT_TIMEOUT_S) as client:
        with client.checkout("F") as lease:
            last = lease.grant
        server.kill()
        shutil.rmtree(server.state_dir)
        (tmp_path / "snapshot").rename(server.state_dir)
        server.start(clock_offset_s=1200)
        with client.checkout("F") as lease:
            assert lease.grant.seq > last.seq

"""No acknowledged grant is lost to a kill, a full disk or a corrupt file."""

import re
import shutil
import sqlite3
from contextlib import closing

import pytest

from palclient import Client
from tests.support.processes.children import WAIT_TIMEOUT_S, wait_until
from tests.support.processes.crash_loop import kill_under_load
from tests.support.processes.servers import new_checkout_id
from tests.support.systems import IS_WINDOWS, needs_linux

pytestmark = pytest.mark.real


def test_held_borrowed_returned_and_queued_checkouts_survive_kill(server):
    """Create a checkout in each state, kill the server, and repeat the requests after a restart.

    An unchanged sequence number (``seq``) shows that a grant was restored instead of issued again.
    """
    server.start()
    returned_id = server.checkout().body["id"]
    queued_id = new_checkout_id()
    server.checkin(returned_id)
    held_grant = server.checkout(count=2).body
    borrowed_grant = server.checkout(for_s=3600).body
    assert server.checkout(queued_id, queue=True).status == 202

    server.kill()
    # The cluster ID must not depend on the server's address.
    server.license_file.write_text(
        server.license_file.read_text().replace("127.0.0.1", "localhost")
    )
    response = server.start().checkout(held_grant["id"], count=2)
    assert response.status == 200
    assert response.body["seq"] == held_grant["seq"]
    assert response.body["cluster"] == held_grant["cluster"]
    assert response.body["term"] == held_grant["term"] + 1

    restored_grant = server.checkout(borrowed_grant["id"], for_s=3600).body
    assert restored_grant["seq"] == borrowed_grant["seq"]
    assert restored_grant["borrowed_until"] == borrowed_grant["borrowed_until"]

    # The checked-in ID still cannot be reused, and the queued request is still first in line.
    assert server.checkout(returned_id).problem == "id-returned"
    assert server.checkout(queue=True).body["position"] == 2

    server.checkin(held_grant["id"])
    assert server.checkout(queued_id, queue=True).body["seq"] > borrowed_grant["seq"]


@pytest.mark.timeout(900)
@pytest.mark.parametrize("kills", [2, pytest.param(200, marks=pytest.mark.slow)])
@pytest.mark.long
def test_kills_under_load_neither_lose_nor_over_issue_seats(server, kills):
    counts = kill_under_load(server, kills)
    assert counts["over-issued"] == 0
    assert counts["lost"] == 0
    # The run must have made grants, and verified them after restarts.
    assert min(counts["granted"], counts["checked"]) >= kills


@pytest.mark.long(each_python=True)
@pytest.mark.skipif(not shutil.which("strace"), reason="strace is not installed")
@needs_linux("strace")
def test_grant_is_synced_to_disk_before_response(server, tmp_path):
    """Only a power failure would reveal a missing fsync, so inspect the system calls."""
    trace = tmp_path / "trace"
    syscall_filter = "trace=pwrite64,fsync,fdatasync,write,writev,sendto"
    options = ["-D", "-f", "-y", "-s", "99", "-o", str(trace), "-e", syscall_filter]
    server.start(command_prefix=["strace", *options])
    assert server.checkout().status == 201

    wait_until(lambda: "HTTP/1.1 201" in trace.read_text(), "the trace")
    trace_before_response = (
        trace.read_text().partition("listens on")[2].partition("HTTP/1.1 201")[0]
    )
    wal_pattern = r"^(\d+) +(\w+)\(\d+<.*/seats.db-wal>"
    wal_syscalls = list(re.finditer(wal_pattern, trace_before_response, re.MULTILINE))
    assert wal_syscalls[0][2] == "pwrite64"
    thread, last_syscall = wal_syscalls[-1].groups()
    assert last_syscall.endswith("sync") is True
    # It must have returned, not just begun. strace splits a call that another thread interrupts.
    rest = trace_before_response[wal_syscalls[-1].start() :]
    assert re.search(rf"^{thread} .*{last_syscall}.* = 0$", rest, re.MULTILINE)


def test_lease_survives_server_restart(server, monkeypatch):
    # Renew frequently instead of shortening the TTL, which a slow restart could exceed.
    monkeypatch.setattr("palclient.core.leases.lease_table.renewal_due_at", lambda at, *_: at + 0.5)
    server.start()
    with Client(server.servername, timeout=WAIT_TIMEOUT_S) as client, client.checkout("F") as lease:
        original_grant = lease.grant
        server.kill()
        server.start()
        # A restart raises the term. An unchanged sequence number shows that the grant is the same.
        wait_until(lambda: lease.term > original_grant.term, "a renewal")
        assert lease.valid is True
        assert lease.grant.seq == original_grant.seq


@pytest.mark.long(each_python=True)
def test_renewals_and_repeated_checkouts_do_not_write_to_disk(server):
    checkout_id = server.start().checkout().body["id"]
    # These commands flush the checkout's buffered history and events.
    for command in ("report", "events"):
        assert server.run_command(command).returncode == 0
    original_files = {path: path.read_bytes() for path in server.state_dir.iterdir()}
    assert all(
        server.renews(checkout_id) and server.checkout(checkout_id).status == 200 for _ in range(20)
    )
    assert {path: path.read_bytes() for path in server.state_dir.iterdir()} == original_files


@pytest.mark.long(each_python=True)
@needs_linux("prlimit")
def test_full_disk_blocks_new_grants_but_not_renewals(server):
    """A file size limit of zero imitates a full disk."""
    from resource import RLIM_INFINITY, RLIMIT_FSIZE, prlimit

    held_id = server.start().checkout().body["id"]
    rejected_id = new_checkout_id()
    prlimit(server.process.pid, RLIMIT_FSIZE, (0, RLIM_INFINITY))
    assert [server.checkout(rejected_id).status, server.checkout().status] == [503, 503]

    # The server reports the problem. ``remove`` fails too, because it needs to write.
    server.wait_for_log("Free up disk space, or check the disk")
    assert server.renews(held_id)
    assert not server.renews(rejected_id)
    assert server.request("GET", "/healthz").status == 503
    assert server.status()["warnings"][0]["kind"] == "store"
    assert server.run_command("remove", "F", "ann").returncode == 1

    # Once space is available, the rejected checkout succeeds, and both seats survive a restart.
    prlimit(server.process.pid, RLIMIT_FSIZE, (RLIM_INFINITY, RLIM_INFINITY))
    wait_until(lambda: server.checkout(rejected_id).status == 201, "a grant")
    server.kill()
    assert server.start().pool()["in_use"] == 2


@pytest.mark.long
@needs_linux("prlimit")
def test_idle_server_reports_full_disk_and_recovers(server):
    from resource import RLIM_INFINITY, RLIMIT_FSIZE, prlimit

    held_id = server.start().checkout().body["id"]
    prlimit(server.process.pid, RLIMIT_FSIZE, (0, RLIM_INFINITY))
    wait_until(lambda: server.request("GET", "/healthz").status == 503, "a failed check", 30)
    assert any("disk is full" in warning["text"] for warning in server.status()["warnings"])
    assert server.renews(held_id)

    prlimit(server.process.pid, RLIMIT_FSIZE, (RLIM_INFINITY, RLIM_INFINITY))
    wait_until(lambda: server.request("GET", "/healthz").status == 200, "the recovery")
    assert "store" not in [warning["kind"] for warning in server.status()["warnings"]]


def run_sql(path, statement):
    """Execute SQL on the SQLite database at ``path``."""
    with closing(sqlite3.connect(path)) as db:
        db.executescript(statement)


def corrupt_database(path, transform):
    """Merge the write-ahead log into the database file, then apply ``transform`` to its bytes."""
    run_sql(path, "PRAGMA wal_checkpoint")
    path.write_bytes(transform(path.read_bytes()))


CORRUPTIONS = {
    "deleted": lambda db: db.unlink(),
    "emptied": lambda db: db.write_bytes(b""),
    "log deleted": lambda db: db.with_name("seats.db-wal").unlink(),
    "overwritten": lambda db: corrupt_database(db, lambda old: b"x" * len(old)),
    "cut": lambda db: corrupt_database(db, lambda old: old[:6000]),
    "one byte": lambda db: corrupt_database(db, lambda old: old.replace(b"pc7", b"pc8")),
    "no table": lambda db: run_sql(db, "DROP TABLE seats"),
}


# Each case starts five processes, which is only fast with fork.
@(pytest.mark.slow if IS_WINDOWS else pytest.mark.long)
@pytest.mark.parametrize("corruption", CORRUPTIONS)
def test_corrupt_seat_database_prevents_start_until_deleted(server, corruption):
    """A damaged database must not be replaced silently, which would lose borrowed seats.

    The second start must fail too, because service managers restart automatically.
    """
    server.start().checkout(for_s=3600)
    server.run_command("report")  # Flushes the usage history to disk.
    server.kill()
    CORRUPTIONS[corruption](server.state_dir / "seats.db")
    for _ in range(2):
        assert "seats.db is damaged" in server.start_expecting_error()
    assert "seats.db is damaged" in (server.state_dir / "debug.log").read_text()

    for path in server.state_dir.glob("seats.*"):
        path.unlink()
    assert re.search("WARNING: .* no seats are checked out or borrowed", server.start().log)


@pytest.mark.long(each_python=True)
def test_restored_backup_keeps_seats_and_grant_sequence_increases(server, tmp_path):
    """The backup has one borrowed seat, but not a later checkout.

    After the restore, grant sequence numbers must still increase. They follow the server's term,
    and clients would ignore a server whose term went backwards.
    """
    db = server.state_dir / "seats.db"
    backup = tmp_path / "backup.db"
    server.start().checkout(for_s=3600)
    with closing(sqlite3.connect(db)) as live, closing(sqlite3.connect(backup)) as copy:
        live.backup(copy)
    server.kill()
    last_grant = server.start().checkout().body
    server.kill()

    # A database in a newer format is refused.
    run_sql(db, "PRAGMA user_version = 2")
    assert "newer palserver" in server.start_expecting_error()

    # An outdated one is refused until the marker of the latest write is deleted.
    shutil.copy(backup, db)
    assert "newest records are missing" in server.start_expecting_error()

    (server.state_dir / "seats.mark").unlink()
    shutil.copy(backup, db)
    assert server.start().pool()["in_use"] == 1
    assert server.checkout().body["seq"] > last_grant["seq"]


@pytest.mark.long(each_python=True)
def test_grant_sequence_increases_after_rollback_to_snapshot(server, tmp_path):
    """Imitate rolling back a virtual machine by restoring an old copy of the state directory.

    The server has forgotten its later grants, so it must use the clock to keep their sequence
    numbers increasing. Otherwise a running client would reject its responses as outdated.
    """
    server.start().kill()
    shutil.copytree(server.state_dir, tmp_path / "snapshot")
    server.start().kill()
    with Client(server.start().servername, timeout=WAIT_TIMEOUT_S) as client:
        with client.checkout("F") as lease:
            last_grant = lease.grant

        # Roll back, and restart 20 minutes later.
        server.kill()
        shutil.rmtree(server.state_dir)
        (tmp_path / "snapshot").rename(server.state_dir)
        server.start(clock_offset_s=1200)
        with client.checkout("F") as lease:
            assert lease.grant.seq > last_grant.seq

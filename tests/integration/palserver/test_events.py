"""The server's audit log, and the ``palserver events`` command."""

import json
import re
import sqlite3
import sys
from contextlib import closing

import pytest

from palclient import Client
from tests.support.processes.children import wait_until
from tests.support.processes.servers import DAY_S, new_checkout_id
from tests.support.systems import needs_linux

pytestmark = pytest.mark.real


def read_events(server, *flags):
    """Run ``palserver events --json``, and return the events."""
    result = server.run_command("events", "--json", *flags)
    assert result.returncode == 0, result.stderr
    return json.loads(result.stdout)["events"]


def test_events_record_user_host_and_address_but_no_checkout_id(server):
    """The audit log must omit checkout IDs, because an ID is enough to release someone's seat."""
    server.options_file.write_text("# the intern\nEXCLUDE F USER eve\n")
    server.start("--trusted-proxy", "127.0.0.1")
    checkout_ids = [new_checkout_id() for _ in range(4)]
    laptop_headers = {"X-Forwarded-For": "192.0.2.7"}

    # bob takes one seat, and cy borrows the other two. ann (the default user) and eve are denied.
    server.checkout(checkout_ids[0], user="bob")
    server.checkout(
        checkout_ids[1], user="cy", host="laptop", count=2, for_s=DAY_S, headers=laptop_headers
    )
    assert server.checkout(checkout_ids[2]).status == 409
    assert server.checkout(checkout_ids[3], user="eve").status == 403

    server.checkin(checkout_ids[0])
    assert server.run_command("remove", "F", "cy", "--force").returncode == 0
    assert server.run_command("reread").returncode == 0

    # A borrow is recorded as "loan", and a check-in as "return".
    audit_events = read_events(server)
    assert [
        (event["kind"], event["user"], event["host"], event["address"])
        for event in audit_events[:-1]
    ] == [
        ("checkout", "bob", "pc7", "127.0.0.1"),
        ("loan", "cy", "laptop", "192.0.2.7"),
        ("denial", "ann", "pc7", "127.0.0.1"),
        ("denial", "eve", "pc7", "127.0.0.1"),
        ("return", "bob", "pc7", "127.0.0.1"),
        ("return", "cy", "laptop", "192.0.2.7"),
        ("remove", "cy", "laptop", "127.0.0.1"),
    ]
    assert audit_events[-1]["kind"] == "reread"
    assert audit_events[-1]["address"] == "127.0.0.1"

    # Each denial gives its cause: the current holders, or the line of the EXCLUDE rule.
    assert "Held by bob@pc7, cy@laptop (2 seats, borrowed)." in audit_events[2]["detail"]
    assert re.search(r"[Ll]ine 2\b", audit_events[3]["detail"])

    # No ID appears in the text output, the JSON output or the database files.
    text = server.run_command("events").stdout
    assert re.search(r"(?m)^\d{4}-\d\d-\d\d \d\d:\d\d:\d\d  denial +F  ann@pc7  127.0.0.1 ", text)
    stored = b"".join(path.read_bytes() for path in server.state_dir.glob("events.*")).decode(
        "latin-1"
    )
    assert not [
        secret for secret in checkout_ids if secret in text + json.dumps(audit_events) + stored
    ]


def test_debug_log_has_separate_lines_for_borrow_and_address(server):
    server.start().checkout(for_s=DAY_S)
    lines = (server.state_dir / "debug.log").read_text("utf-8").splitlines()[-3:]
    checkout_line, borrow_line, address_line = (line.partition(") ")[2] for line in lines)
    assert checkout_line == 'OUT: "F" ann@pc7'
    assert re.fullmatch(r"Loan of F to ann@pc7 until \S+Z", borrow_line)
    assert address_line == "Address of ann@pc7 is 127.0.0.1"


@pytest.mark.long(each_python=True)
def test_event_filters_work_while_server_is_stopped(server):
    """Record one event three days ago and three now, then query them with ``palserver events``.

    Both requests for two seats of F are denied, because it has only one.
    """
    server.write_license(F="permanent 1", G="permanent 9")
    server.start(clock_offset_s=-3 * DAY_S).checkout(user="Ann Lee", count=2)
    # Flush the event, so that it gets its timestamp before the clock changes.
    assert len(read_events(server)) == 1

    server.exec_python("clock_offset_s = 0")
    server.checkout(user="bob", count=2)
    server.checkout(user="Ann Lee", feature="G")
    server.checkout(user="o'%\"", feature="G")
    assert len(read_events(server)) == 4

    server.kill()

    def matching_users(*flags):
        return [event["user"] for event in read_events(server, *flags)]

    # User names match regardless of case, with "_" for a space. SQL metacharacters are literal.
    assert matching_users("--user", "ann_lee") == ["Ann Lee", "Ann Lee"]
    assert matching_users("--user", "o'%\"") == matching_users("--last", "1") == ["o'%\""]
    assert matching_users("--denied") == matching_users("--feature", "F") == ["Ann Lee", "bob"]
    assert matching_users("--feature", "F", "--since", "2h") == ["bob"]
    assert matching_users("--until", "1d") == ["Ann Lee"]

    # The error for an invalid time shows an example of a valid one.
    result = server.run_command("events", "--since", "teatime")
    assert result.returncode == 2
    assert "2026-01-31T10:02" in result.stderr


def test_repeated_denial_is_listed_immediately_with_latest_cause(server):
    """The default user is denied once while bob holds all seats, then three times while cy does."""
    checkout_id = server.start(clock_offset_s=0).checkout(user="bob", count=3).body["id"]
    server.checkout()
    server.checkin(checkout_id)
    server.checkout(user="cy", count=3)
    assert [server.checkout().status for _ in range(3)] == [409] * 3

    server.checkout(user="dee")
    first_denial, repeated_denial, other_user_denial = read_events(server, "--denied")
    assert "Held by bob" in first_denial["detail"]
    assert re.search("Held by cy.*Repeated 3 times", repeated_denial["detail"])
    assert other_user_denial["user"] == "dee"


@pytest.mark.long(each_python=True)
def test_events_command_lists_all_events_across_pages(server):
    server.start(clock_offset_s=0).checkout()
    assert len(read_events(server)) == 1
    # Insert more events than fit on one page, all dated before ann's checkout.
    with closing(sqlite3.connect(server.state_dir / "events.db")) as db, db:
        rows = [(10**15 + n, "checkout", "F", f"u{n}", "h", "", 1, "") for n in range(10_500)]
        db.executemany("INSERT INTO events VALUES (?, ?, ?, ?, ?, ?, ?, ?)", rows)
    assert [event["user"] for event in read_events(server)] == [*(row[3] for row in rows), "ann"]


@pytest.mark.long(each_python=True)
@pytest.mark.parametrize("is_newer", [False, True])
def test_unusable_event_database_warns_without_blocking_checkouts(server, is_newer):
    """The database is either from a newer release (``is_newer``) or corrupt."""
    server.state_dir.mkdir()
    path = server.state_dir / "events.db"
    if is_newer:
        with closing(sqlite3.connect(path)) as db:
            db.execute("PRAGMA user_version = 2")
    else:
        path.write_bytes(b"x" * 5000)
    assert server.start().checkout().status == 201

    server.wait_for_log("a newer version" if is_newer else "move it elsewhere")
    assert "events cannot be written" in str(server.status()["warnings"])
    assert "missing" in server.run_command("events").stderr

    # Once the file is moved away, the buffered event is written and the warning clears.
    path.rename(server.state_dir / "old.db")
    assert [event["user"] for event in read_events(server)] == ["ann"]
    assert "events" not in str(server.status()["warnings"])


@pytest.mark.long(each_python=True)
@pytest.mark.skipif(sys.platform == "win32", reason="the free space is faked for one system")
def test_events_are_buffered_while_disk_is_nearly_full(server):
    """The remaining space is left for the seat table. Buffer overflow is recorded as a gap."""
    server.start(clock_offset_s=0)
    server.exec_python("import shutil; real = shutil.disk_usage")
    server.exec_python("shutil.disk_usage = lambda path: real(path)._replace(free=1000)")
    server.exec_python("palserver.events.log.MAX_BUFFERED_EVENTS = 2")
    assert [server.checkout(user=user).status for user in ("ann", "bob", "cy")] == [201] * 3

    server.wait_for_log("nearly full")
    assert not (server.state_dir / "events.db").exists()
    server.exec_python("shutil.disk_usage = real")
    wait_until(lambda: len(read_events(server)) == 3, "the events are written")
    ann, bob, gap = read_events(server)
    assert ann["user"] == "ann"
    assert bob["user"] == "bob"
    assert gap["kind"] == "gap"


@needs_linux("any bytes in the name of a file")
def test_denial_event_can_cite_non_utf8_file_name(server):
    """Citing a license file with a non-UTF-8 name must not break the event log or the server.

    Unpacking a ZIP archive from Windows can produce such a name.
    """
    license_file = server.license_file.with_name("B\udcfcro.lic")
    license_file.write_text(f"INCREMENT G {server.vendor} 1.0 permanent 1 SIGN=01\n")
    assert (
        server.start("--license", license_file).checkout(feature="G", version="2.0").status == 403
    )
    assert "ro.lic, line 1" in read_events(server, "--denied")[0]["detail"]
    assert server.checkout().status == 201


@pytest.mark.long(each_python=True)
def test_idle_timeout_is_recorded_as_idle_event(server):
    server.options_file.write_text("TIMEOUT F 1\n")
    server.start()
    with Client(server.servername) as client:
        client.checkout("F").checkin()
        lease = client.checkout("F")
        # The first touch() starts the idle timer.
        lease.touch()
        wait_until(lambda: server.pool()["in_use"] == 0, "the seat is back")
    audit_events = read_events(server)
    assert [event["kind"] for event in audit_events] == ["checkout", "return", "checkout", "idle"]
    assert "TIMEOUT" in audit_events[-1]["detail"]


def test_checkin_with_malformed_idle_list_is_recorded_as_normal_return(server):
    """The ``idle`` field should list checkout IDs. Other values must not fail the check-in."""
    server.options_file.write_text("TIMEOUT F 1\n")
    server.start()
    checkout_id = server.checkout().body["id"]
    response = server.request("POST", "/v1/returns", {"ids": [checkout_id], "idle": [{}, 7]})
    assert response.body["results"] == {checkout_id: True}
    assert read_events(server)[-1]["kind"] == "return"

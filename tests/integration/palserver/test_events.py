"""Why was ann denied at 10:02? The events of a server, and the command that reads them."""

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


def events(server, *flags):
    """Return the events that the command lists."""
    done = server.run_command("events", "--json", *flags)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)["events"]


def test_each_kind_is_kept_with_its_client_and_without_its_id(server):
    server.options_file.write_text("# the intern\nEXCLUDE F USER eve\n")
    server.start("--trusted-proxy", "127.0.0.1")
    ids, laptop = [new_checkout_id() for _ in range(4)], {"X-Forwarded-For": "192.0.2.7"}
    server.checkout(ids[0], user="bob")
    server.checkout(ids[1], user="cy", host="laptop", count=2, for_s=DAY_S, headers=laptop)
    assert [server.checkout(ids[2]).status, server.checkout(ids[3], user="eve").status] == [
        409,
        403,
    ]
    server.checkin(ids[0])
    assert server.run_command("remove", "F", "cy", "--force").returncode == 0
    assert server.run_command("reread").returncode == 0
    found = events(server)
    assert [(e["kind"], e["user"], e["host"], e["address"]) for e in found[:-1]] == [
        ("checkout", "bob", "pc7", "127.0.0.1"),
        ("loan", "cy", "laptop", "192.0.2.7"),
        ("denial", "ann", "pc7", "127.0.0.1"),
        ("denial", "eve", "pc7", "127.0.0.1"),
        ("return", "bob", "pc7", "127.0.0.1"),
        ("return", "cy", "laptop", "192.0.2.7"),
        ("remove", "cy", "laptop", "127.0.0.1"),
    ]
    assert found[-1]["kind"] == "reread"
    assert found[-1]["address"] == "127.0.0.1"
    assert "Held by bob@pc7, cy@laptop (2 seats, borrowed)." in found[2]["detail"]
    assert re.search(r"[Ll]ine 2\b", found[3]["detail"])
    text = server.run_command("events").stdout
    assert re.search(r"(?m)^\d{4}-\d\d-\d\d \d\d:\d\d:\d\d  denial +F  ann@pc7  127.0.0.1 ", text)
    stored = b"".join(each.read_bytes() for each in server.state_dir.glob("events.*")).decode(
        "latin-1"
    )
    assert not [each for each in ids if each in text + json.dumps(found) + stored]


def test_the_log_has_loans_and_addresses_in_lines_of_their_own(server):
    server.start().checkout(for_s=DAY_S)
    lines = (server.state_dir / "debug.log").read_text("utf-8").splitlines()[-3:]
    out, loan, address = (line.partition(") ")[2] for line in lines)
    assert out == 'OUT: "F" ann@pc7'
    assert re.fullmatch(r"Loan of F to ann@pc7 until \S+Z", loan)
    assert address == "Address of ann@pc7 is 127.0.0.1"


def test_the_filters_work_also_without_the_server(server):
    server.write_license(F="permanent 1", G="permanent 9")
    server.start(clock_offset_s=-3 * DAY_S).checkout(user="Ann Lee", count=2)
    assert len(events(server)) == 1  # it may get its time after the answer
    server.exec_python("clock_offset_s = 0")
    server.checkout(user="bob", count=2)
    server.checkout(user="Ann Lee", feature="G")
    server.checkout(user="o'%\"", feature="G")
    assert len(events(server)) == 4
    server.kill()

    def users(*flags):
        return [each["user"] for each in events(server, *flags)]

    assert users("--user", "ann_lee") == ["Ann Lee", "Ann Lee"]
    assert users("--user", "o'%\"") == users("--last", "1") == ["o'%\""]
    assert users("--denied") == users("--feature", "F") == ["Ann Lee", "bob"]
    assert users("--feature", "F", "--since", "2h") == ["bob"]
    assert users("--until", "1d") == ["Ann Lee"]
    refused = server.run_command("events", "--since", "teatime")
    assert refused.returncode == 2
    assert "2026-01-31T10:02" in refused.stderr


def test_a_repeated_denial_shows_at_once_with_its_own_time_and_cause(server):
    held = server.start(clock_offset_s=0).checkout(user="bob", count=3).body["id"]
    server.checkout()
    server.checkin(held)
    server.checkout(user="cy", count=3)
    assert [server.checkout().status for _ in range(3)] == [409] * 3
    server.checkout(user="dee")
    first, last, other = events(server, "--denied")
    assert "Held by bob" in first["detail"]
    assert re.search("Held by cy.*Repeated 3 times", last["detail"])
    assert other["user"] == "dee"


def test_a_long_list_is_whole(server):
    """It is fetched in pages."""
    server.start(clock_offset_s=0).checkout()
    assert len(events(server)) == 1
    with closing(sqlite3.connect(server.state_dir / "events.db")) as db, db:
        rows = [(10**15 + n, "checkout", "F", f"u{n}", "h", "", 1, "") for n in range(10_500)]
        db.executemany("INSERT INTO events VALUES (?, ?, ?, ?, ?, ?, ?, ?)", rows)
    assert [each["user"] for each in events(server)] == [*(row[3] for row in rows), "ann"]


@pytest.mark.parametrize("is_newer", [False, True])
def test_a_file_that_cannot_be_used_stops_no_grant_and_is_named(server, is_newer):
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
    path.rename(server.state_dir / "old.db")
    assert [each["user"] for each in events(server)] == ["ann"]
    assert "events" not in str(server.status()["warnings"])


@pytest.mark.skipif(sys.platform == "win32", reason="the free space is faked for one system")
def test_the_last_space_of_a_disk_is_left_to_the_seats(server):
    server.start(clock_offset_s=0)
    server.exec_python("import shutil; real = shutil.disk_usage")
    server.exec_python("shutil.disk_usage = lambda path: real(path)._replace(free=1000)")
    server.exec_python("palserver.events.log.MAX_BUFFERED_EVENTS = 2")
    assert [server.checkout(user=user).status for user in ("ann", "bob", "cy")] == [201] * 3
    server.wait_for_log("nearly full")
    assert not (server.state_dir / "events.db").exists()
    server.exec_python("shutil.disk_usage = real")
    wait_until(lambda: len(events(server)) == 3, "the events are written")
    ann, bob, gap = events(server)
    assert ann["user"] == "ann"
    assert bob["user"] == "bob"
    assert gap["kind"] == "gap"


@needs_linux("any bytes in the name of a file")
def test_a_denial_can_cite_a_file_whose_name_is_not_utf8(server):
    """As a zip from Windows leaves it."""
    order = server.license_file.with_name("B\udcfcro.lic")
    order.write_text(f"INCREMENT G {server.vendor} 1.0 permanent 1 SIGN=01\n")
    assert server.start("--license", order).checkout(feature="G", version="2.0").status == 403
    assert "ro.lic, line 1" in events(server, "--denied")[0]["detail"]
    assert server.checkout().status == 201


def test_a_seat_that_goes_back_by_timeout_is_an_event_of_its_own(server):
    server.options_file.write_text("TIMEOUT F 1\n")
    server.start()
    with Client(server.servername) as client:
        client.checkout("F").checkin()
        lease = client.checkout("F")
        lease.touch()
        wait_until(lambda: server.pool()["in_use"] == 0, "the seat is back")
    found = events(server)
    assert [each["kind"] for each in found] == ["checkout", "return", "checkout", "idle"]
    assert "TIMEOUT" in found[-1]["detail"]
    held = server.checkout().body["id"]
    odd = server.request("POST", "/v1/returns", {"ids": [held], "idle": [{}, 7]})
    assert odd.body["results"] == {held: True}
    assert events(server)[-1]["kind"] == "return"

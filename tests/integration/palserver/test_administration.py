"""New files, a stuck user, the end of a license, monitoring, and a year of use."""

import json
import re
import signal
import time
from datetime import UTC, datetime, timedelta

import pytest
from prometheus_client.parser import text_string_to_metric_families

from palclient import Client, cli
from tests.support.processes.children import ROOT, WAIT_TIMEOUT_S, wait_until
from tests.support.processes.servers import DAY_S

pytestmark = pytest.mark.real


def metrics(server):
    """Return the samples by name, without the prefix, and the values of their labels."""
    families = text_string_to_metric_families(server.request("GET", "/metrics").body)
    return {
        " ".join([sample.name.removeprefix("palserver_"), *sample.labels.values()]): sample.value
        for family in families
        for sample in family.samples
    }


def test_reread_keeps_holders_and_refuses_bad_files(server):
    """With fewer seats, nothing is granted until use is below the count."""
    server.start()
    held = [server.checkout().body["id"] for _ in range(3)]
    server.write_license(F="permanent 2", G="permanent 1")
    server.options_file.write_text("EXCLUDE G\n")
    refused = server.run_command("reread")
    assert refused.returncode == 2
    assert "previous one remains active" in refused.stderr
    assert server.pool()["total"] == 3
    server.options_file.write_text("EXCLUDE G USER bob\n")
    assert json.loads(server.run_command("reread", "--json").stdout)["features"] == {"F": 2, "G": 1}
    assert all(map(server.renews, held))
    assert server.checkout(feature="G", user="bob").problem == "excluded"
    assert server.checkout(feature="G").status == 201
    server.checkin(held[0])
    assert server.checkout().problem == "seats-taken"
    server.checkin(held[1])
    assert [server.checkout().status, server.checkout().status] == [201, 409]


@pytest.mark.skipif(not hasattr(signal, "SIGHUP"), reason="POSIX only: SIGHUP")
def test_sighup_rereads(server):
    """A file that is still being copied is refused."""
    server.start().license_file.write_text("")
    server.process.send_signal(signal.SIGHUP)
    server.wait_for_log("previous one remains active")
    server.write_license(F="permanent 9")
    server.process.send_signal(signal.SIGHUP)
    wait_until(lambda: server.pool()["total"] == 9, "the new license")


def test_a_removed_client_loses_its_lease(server):
    """It does not claim the seat again."""
    with Client(server.start("--ttl", 6).servername) as client:
        lease = client.checkout("F")
        user = server.pool()["holders"][0]["holder"]["user"]
        assert server.run_command("remove", "F", user).returncode == 0
        assert lease.wait_lost(WAIT_TIMEOUT_S)
        assert server.pool()["in_use"] == 0
    server.wait_for_log("(REMOVED)")


def test_a_removal_lasts_seven_days_and_a_borrowed_seat_needs_force(server):
    """Other hosts of the user keep their seats."""
    server.start()
    stuck, other = server.checkout().body["id"], server.checkout(host="pc8").body["id"]
    server.checkout(user="bob", for_s=3600)
    assert (
        server.run_command("remove", "F", "ann", "pc7").stdout == "Removed ann@pc7: 1 seat of F\n"
    )
    assert server.renews(other)
    refused = server.run_command("remove", "F", "bob")
    assert refused.returncode == 1
    assert "--force" in refused.stderr
    assert server.run_command("remove", "F", "bob", "--force").returncode == 0
    assert server.pool()["in_use"] == 1
    server.kill()
    claim = server.start(clock_offset_s=6.99 * DAY_S).checkout(stuck)
    assert claim.status == 410
    assert claim.problem == "id-returned"


def test_a_name_from_the_log_leads_to_the_holder(server):
    """Nobody is removed on a guess."""
    held = server.start().checkout(user="Ann Lee", host="PC7").body["id"]
    refused = server.run_command("remove", "F", "Ann_Lee", "pc7")
    assert refused.returncode == 1
    assert server.renews(held) is True
    assert 'Did you mean "Ann Lee" on "PC7"?' in refused.stderr
    assert "status --usage" in server.run_command("remove", "F", "bob").stderr


def test_a_command_needs_the_secret_of_the_state_folder(server):
    """Knowing the port is not enough."""
    held, path = server.start().checkout().body["id"], server.state_dir / "admin.json"
    path.write_text(json.dumps(json.loads(path.read_text()) | {"secret": "0" * 64}))
    assert server.run_command("remove", "F", "ann").returncode == 5
    assert server.renews(held)


def test_the_end_of_a_license(server, capsys):
    """It is announced everywhere, and held seats outlast it by 24 hours."""
    last = datetime.now(UTC).replace(hour=0, minute=0, second=0, microsecond=0) + timedelta(days=20)
    end_s, words = last.timestamp() + DAY_S, f"A license for F expires on {last:%Y-%m-%d}"
    server.write_license(F=f"{last:%d-%b-%Y} 3", G=f"{last + timedelta(days=12):%d-%b-%Y} 3")
    held = server.start("--ttl", DAY_S, clock_offset_s=0).checkout().body["id"]
    assert f"WARNING: {words}" in server.log
    for command in (["status"], ["status", "--json"], ["status", "--lmstat"], ["doctor"]):
        assert cli.main([*command, "--servers", server.servername]) == 0
        assert words in " ".join("".join(capsys.readouterr()).split())
    found = metrics(server)
    assert found["license_expiry_timestamp_seconds F"] == end_s
    assert found["warnings"] == 1
    left_s = end_s + DAY_S - 600 - time.time()
    for _ in range(30):  # each step is shorter than the ttl
        server.exec_python(f"clock_offset_s += {left_s / 30}")
        assert server.renews(held)
    server.wait_for_log("A license for F expired")
    assert server.renews(held) is True
    assert server.checkout().problem == "expired"
    server.exec_python("clock_offset_s += 600")
    wait_until(lambda: not server.renews(held), "the cutoff")
    assert server.checkout(held).problem == "expired"


@pytest.mark.parametrize("proxy", [None, "192.0.2.1", "127.0.0.0/8"])
def test_rules_by_address_use_the_real_one(server, proxy):
    """Neither the holder's host counts, nor what a client writes before the proxy's entry."""
    server.write_license(F="permanent 9", G="permanent 9")
    server.options_file.write_text(
        "INCLUDE F INTERNET 198.51.100.*\nEXCLUDE G INTERNET 127.*.*.*\n"
    )
    server.start(*(["--trusted-proxy", proxy] if proxy else []))
    assert server.checkout(host="198.51.100.7").problem == "not-included"
    assert server.checkout(feature="G").problem == "excluded"
    assert server.checkout(headers={"X-Forwarded-For": "198.51.100.7, 203.0.113.9"}).status == 403
    for address in "198.51.100.7", "198.51.100.7:50123":
        forwarded = server.checkout(headers={"X-Forwarded-For": address})
        assert forwarded.status == (201 if proxy == "127.0.0.0/8" else 403)
    assert "host 'pc7', address " in server.checkout(feature="G").body["detail"]


def test_a_client_that_asks_for_a_tiny_ttl_gets_the_least(server):
    with Client(server.start().servername) as client, client.checkout("F", ttl=0.004) as lease:
        assert lease.grant.ttl_s == 1.0


def test_monitoring(server, capsys):
    """Metrics have no name that a client chose."""
    server.start("--alias", "lic.example").checkout(count=3, user="zelda")
    server.checkout(queue=True)
    server.checkout()
    server.checkout(feature="zelda")
    assert server.request("GET", "/healthz").status == 200
    assert metrics(server).items() >= {
        ("seats_issued F", 3),
        ("seats_used F", 3),
        ("seats_queued F", 1),
        ("denials_total F seats-taken", 1),
        ("role_info primary master", 1),
    }
    text = server.request("GET", "/metrics").body
    assert "zelda" not in text
    page = (ROOT / "docs" / "reference" / "monitoring.md").read_text("utf-8")
    assert all(f"`{name}`" in page for name in re.findall(r"TYPE (palserver_\w+)", text))
    assert server.request("GET", "/v1/usage", headers={"Host": "lic.example"}).status == 200
    assert cli.main(["status", "--lmstat", "--servers", server.servername]) == 0
    assert "Total of 3 licenses issued;  Total of 3 licenses in use" in capsys.readouterr().out


def test_a_year_passes(server):
    """Logs rotate, old history goes, and so does a borrowed seat."""
    server.start("--ttl", 1, clock_offset_s=0).checkout(user="early", for_s=DAY_S)
    server.exec_python("import logging; logging.root.handlers[0].maxBytes = 200")
    server.exec_python(
        "palserver.state_dir.debug_log.MAX_FILE_BYTES = 200; clock_offset_s += 2 * 86_400"
    )
    server.wait_for_log('IN: "F" early')
    for _ in range(36):
        server.exec_python(f"clock_offset_s += {10 * DAY_S}")
        server.checkin(server.checkout().body["id"])
    logs = list(server.state_dir.glob("debug.log*"))
    assert len(logs) == 10
    assert max(path.stat().st_size for path in logs) < 400
    assert "early" in server.run_command("report").stdout
    server.exec_python(f"clock_offset_s += {45 * DAY_S}")
    assert "early" not in server.run_command("report").stdout


def test_status_shows_which_seats_are_borrowed(server, capsys):
    """Only these need --force."""
    until = server.start().checkout(user="bob", for_s=3600).body["borrowed_until"]
    server.checkout()
    assert cli.main(["status", "--usage", "--servers", server.servername]) == 0
    (line,) = [line for line in capsys.readouterr().out.splitlines() if "borrowed" in line]
    assert "bob" in line
    assert f"borrowed until {until}" in line

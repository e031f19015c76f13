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


def read_metrics(server):
    """Scrape ``/metrics`` into a dict such as ``{"seats_used F": 3}``, keyed by name and labels."""
    families = text_string_to_metric_families(server.request("GET", "/metrics").body)
    return {
        " ".join([sample.name.removeprefix("palserver_"), *sample.labels.values()]): sample.value
        for family in families
        for sample in family.samples
    }


def test_reread_with_fewer_seats_keeps_existing_leases(server):
    server.start()
    checkout_ids = [server.checkout().body["id"] for _ in range(3)]
    # An invalid options file makes the whole reread fail.
    server.write_license(F="permanent 2", G="permanent 1")
    server.options_file.write_text("EXCLUDE G\n")
    result = server.run_command("reread")
    assert result.returncode == 2
    assert "previous one remains active" in result.stderr
    assert server.pool()["total"] == 3

    server.options_file.write_text("EXCLUDE G USER bob\n")
    assert json.loads(server.run_command("reread", "--json").stdout)["features"] == {"F": 2, "G": 1}
    assert all(map(server.renews, checkout_ids))
    assert server.checkout(feature="G", user="bob").problem == "excluded"
    assert server.checkout(feature="G").status == 201

    # Nothing is granted until usage drops below the new limit of two.
    server.checkin(checkout_ids[0])
    assert server.checkout().problem == "seats-taken"

    server.checkin(checkout_ids[1])
    assert [server.checkout().status, server.checkout().status] == [201, 409]


@pytest.mark.skipif(not hasattr(signal, "SIGHUP"), reason="POSIX only: SIGHUP")
def test_sighup_reloads_license_unless_file_is_empty(server):
    """An empty file imitates one that is still being copied."""
    server.start().license_file.write_text("")
    server.process.send_signal(signal.SIGHUP)
    server.wait_for_log("previous one remains active")
    server.write_license(F="permanent 9")
    server.process.send_signal(signal.SIGHUP)
    wait_until(lambda: server.pool()["total"] == 9, "the new license")


def test_removed_client_loses_lease_and_does_not_reclaim_seat(server):
    with Client(server.start("--ttl", 6).servername) as client:
        lease = client.checkout("F")
        user = server.pool()["holders"][0]["holder"]["user"]
        assert server.run_command("remove", "F", user).returncode == 0
        assert lease.wait_lost(WAIT_TIMEOUT_S)
        assert server.pool()["in_use"] == 0
    server.wait_for_log("(REMOVED)")


def test_remove_affects_only_named_host_and_lasts_seven_days(server):
    server.start()
    # The default holder is ann@pc7.
    removed_id = server.checkout().body["id"]
    other_host_id = server.checkout(host="pc8").body["id"]
    assert (
        server.run_command("remove", "F", "ann", "pc7").stdout == "Removed ann@pc7: 1 seat of F\n"
    )
    assert server.renews(other_host_id)
    assert server.pool()["in_use"] == 1

    server.kill()
    response = server.start(clock_offset_s=6.99 * DAY_S).checkout(removed_id)
    assert response.status == 410
    assert response.problem == "id-returned"


def test_removing_borrowed_seat_requires_force(server):
    server.start().checkout(user="bob", for_s=3600)
    result = server.run_command("remove", "F", "bob")
    assert result.returncode == 1
    assert "--force" in result.stderr
    assert server.run_command("remove", "F", "bob", "--force").returncode == 0
    assert server.pool()["in_use"] == 0


def test_remove_suggests_similar_holder_without_removing_it(server):
    """The log writes "Ann Lee" as Ann_Lee, so an administrator may copy that spelling."""
    checkout_id = server.start().checkout(user="Ann Lee", host="PC7").body["id"]
    result = server.run_command("remove", "F", "Ann_Lee", "pc7")
    assert result.returncode == 1
    assert server.renews(checkout_id) is True
    assert 'Did you mean "Ann Lee" on "PC7"?' in result.stderr
    assert "status --usage" in server.run_command("remove", "F", "bob").stderr


def test_remove_fails_with_wrong_admin_secret(server):
    """Knowing the admin port must not be enough to run commands."""
    checkout_id = server.start().checkout().body["id"]
    path = server.state_dir / "admin.json"
    path.write_text(json.dumps(json.loads(path.read_text()) | {"secret": "0" * 64}))
    assert server.run_command("remove", "F", "ann").returncode == 5
    assert server.renews(checkout_id)


def test_license_expiry_is_announced_and_leases_get_24_hour_grace(server, capsys):
    last_day = datetime.now(UTC).replace(hour=0, minute=0, second=0, microsecond=0) + timedelta(
        days=20
    )
    expires_at = last_day.timestamp() + DAY_S
    warning = f"A license for F expires on {last_day:%Y-%m-%d}"
    server.write_license(
        F=f"{last_day:%d-%b-%Y} 3", G=f"{last_day + timedelta(days=12):%d-%b-%Y} 3"
    )
    checkout_id = server.start("--ttl", DAY_S, clock_offset_s=0).checkout().body["id"]
    assert f"WARNING: {warning}" in server.log

    for command in (["status"], ["status", "--json"], ["status", "--lmstat"], ["doctor"]):
        assert cli.main([*command, "--servers", server.servername]) == 0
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
    wait_until(lambda: not server.renews(checkout_id), "the cutoff")
    assert server.checkout(checkout_id).problem == "expired"


@pytest.mark.parametrize("proxy", [None, "192.0.2.1", "127.0.0.0/8"])
def test_address_rules_use_forwarded_address_only_from_trusted_proxy(server, proxy):
    """A client cannot spoof its address by its host name, or by prefixing X-Forwarded-For."""
    server.write_license(F="permanent 9", G="permanent 9")
    server.options_file.write_text(
        "INCLUDE F INTERNET 198.51.100.*\nEXCLUDE G INTERNET 127.*.*.*\n"
    )
    server.start(*(["--trusted-proxy", proxy] if proxy else []))
    assert server.checkout(host="198.51.100.7").problem == "not-included"
    assert server.checkout(feature="G").problem == "excluded"
    assert server.checkout(headers={"X-Forwarded-For": "198.51.100.7, 203.0.113.9"}).status == 403

    for address in "198.51.100.7", "198.51.100.7:50123":
        response = server.checkout(headers={"X-Forwarded-For": address})
        assert response.status == (201 if proxy == "127.0.0.0/8" else 403)
    assert "host 'pc7', address " in server.checkout(feature="G").body["detail"]


def test_requested_ttl_is_raised_to_one_second_minimum(server):
    with Client(server.start().servername) as client, client.checkout("F", ttl=0.004) as lease:
        assert lease.grant.ttl_s == 1.0


def test_metrics_report_seats_queue_denials_and_role(server):
    server.start().checkout(count=3)  # All seats of F.
    server.checkout(queue=True)
    server.checkout()

    assert server.request("GET", "/healthz").status == 200
    assert read_metrics(server).items() >= {
        ("seats_issued F", 3),
        ("seats_used F", 3),
        ("seats_queued F", 1),
        ("denials_total F seats-taken", 1),
        ("role_info primary master", 1),
    }


def test_metrics_omit_names_chosen_by_clients(server):
    server.start().checkout(user="zelda")
    server.checkout(feature="zelda")
    text = server.request("GET", "/metrics").body
    assert "zelda" not in text


def test_all_exported_metrics_are_documented(server):
    server.start().checkout(count=3)
    server.checkout(queue=True)
    server.checkout()
    text = server.request("GET", "/metrics").body
    page = (ROOT / "docs" / "reference" / "monitoring.md").read_text("utf-8")
    names = re.findall(r"TYPE (palserver_\w+)", text)
    undocumented = [name for name in names if f"`{name}`" not in page]
    assert not undocumented, "Add these metrics to docs/reference/monitoring.md."


def test_alias_is_accepted_as_host_header(server):
    server.start("--alias", "lic.example")
    assert server.request("GET", "/v1/usage", headers={"Host": "lic.example"}).status == 200


def test_lmstat_output_shows_issued_and_used_seats(server, capsys):
    server.start().checkout(count=3)
    assert cli.main(["status", "--lmstat", "--servers", server.servername]) == 0
    assert "Total of 3 licenses issued;  Total of 3 licenses in use" in capsys.readouterr().out


def test_logs_rotate_and_old_history_is_pruned_after_long_uptime(server):
    server.start("--ttl", 1, clock_offset_s=0).checkout(user="early", for_s=DAY_S)
    # Rotate the log at 200 bytes, and let the borrowed seat expire.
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

    # The first user is still in the history after 362 days, but not after 407.
    assert "early" in server.run_command("report").stdout
    server.exec_python(f"clock_offset_s += {45 * DAY_S}")
    assert "early" not in server.run_command("report").stdout


def test_status_usage_marks_borrowed_seats(server, capsys):
    """An administrator needs this to know which seats can be removed only with --force."""
    until = server.start().checkout(user="bob", for_s=3600).body["borrowed_until"]
    server.checkout()
    assert cli.main(["status", "--usage", "--servers", server.servername]) == 0
    (line,) = [line for line in capsys.readouterr().out.splitlines() if "borrowed" in line]
    assert "bob" in line
    assert f"borrowed until {until}" in line

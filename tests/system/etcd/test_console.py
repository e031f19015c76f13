"""The events, the password and the console belong to the whole triad."""

import json
import re
import shutil
from datetime import UTC, datetime, timedelta

import trustme

from tests.support.etcd.triad import TRIAD_TIMEOUT_S
from tests.support.processes.children import wait_until
from tests.support.processes.console import ConsoleClient, set_password
from tests.support.processes.released_servers import install_version, versioned_triad
from tests.support.processes.servers import CONTROLLABLE_PALSERVER, DAY_S
from tests.support.releases import CURRENT_SOURCE, SERVER_RELEASES, release_source


def events(node):
    """Return the kinds and users of the events, and what is missing."""
    found = json.loads(node.run_command("events", "--json").stdout)
    return [(each["kind"], each["user"]) for each in found["events"]], " ".join(found["missing"])


def seats(node):
    """Return what a visitor without login reads about the seats."""
    return re.sub(r"(< )?\d+ min", "", ConsoleClient(node).get_text().partition("Seats F")[2])


def test_each_server_shows_the_seats_and_the_events_of_all_masters(triad):
    primary, secondary, tertiary = triad.nodes
    for node in triad.nodes:
        (node.directory / f"{triad.vendor}.opt").write_text("LINGER F 600\n")
    triad.start()
    triad.checkin(triad.checkout(user="ann", count=3).body["id"])
    triad.checkout(user="ann")
    triad.checkout(user="bob", count=2, for_s=3600)
    triad.checkout(user="cy", queue=True)
    assert "5 of 5 in use · 2 borrowed · 1 queued" in seats(primary)
    wait_until(
        lambda: seats(tertiary) == seats(primary), "the standby shows the same", TRIAD_TIMEOUT_S
    )
    before, missing = events(tertiary)
    assert ("queued", "cy") in before
    assert missing == ""

    primary.kill()
    assert triad.wait_for_master() is secondary
    assert triad.checkout(user="dee").status == 409
    found, missing = events(tertiary)
    assert ("denial", "dee") in found
    assert f"The events from {primary.servername} are missing" in missing
    assert f"Primary unreachable {primary.servername}" in ConsoleClient(tertiary).get_text()

    assert primary.servername.encode() in set_password(tertiary).stderr
    admin = ConsoleClient(tertiary)
    assert admin.log_in().status == 303
    assert ConsoleClient(secondary).log_in().status == 303
    assert admin.submit("/console/free", feature="F", user="ann", host="pc7").status == 200
    assert "remove F ann" in admin.get_text("/console/events")

    triad.start(primary)
    late = ConsoleClient(primary)
    wait_until(
        lambda: "No password" not in late.get_text("/console/login"), "it has it", TRIAD_TIMEOUT_S
    )
    assert late.log_in().status == 303
    found, missing = events(primary)
    assert found[: len(before)] == before
    assert missing == ""
    assert "bob" in late.get_text("/console/usage")
    earlier = json.loads(tertiary.run_command("report", "--json", "--until", "2020-01-01").stdout)
    assert earlier["users"] == []
    assert earlier["missing"] == []
    set_password(secondary, "another password\n")
    assert late.is_logged_in is False
    assert admin.is_logged_in is False


def test_a_new_standby_has_its_console_beside_released_servers(tmp_path):
    with versioned_triad(tmp_path, release_source(SERVER_RELEASES[0])) as triad:
        primary, _, tertiary = triad.nodes
        install_version(CURRENT_SOURCE, tertiary)
        assert triad.start() is primary
        held = triad.checkout(user="alice").body["id"]
        wait_until(lambda: "alice" in seats(tertiary), "the standby shows alice", TRIAD_TIMEOUT_S)
        assert b"older palserver" in set_password(tertiary).stderr
        admin = ConsoleClient(tertiary)
        admin.log_in()
        assert "It runs an older palserver" in admin.get_text("/console/events")
        assert "alice" in admin.get_text("/console/usage")
        earlier = admin.get_text("/console/usage", until="2020-01-01", since="2020-01-01")
        assert "alice" not in earlier
        assert "usage is incomplete" in earlier
        assert admin.submit("/console/free", feature="F", user="alice", host="pc7").status == 200
        assert not triad.renews(held)
        triad.write_license(F="permanent 9", G="permanent 1")
        assert "F: 9 seats" in admin.get_text("/console/reread")
        assert triad.pool()["total"] == 4
        assert admin.submit("/console/reread").status == 200
        assert triad.pool()["total"] == 9


def test_each_console_shows_that_the_certificate_of_the_secondary_expires(triad, tmp_path):
    primary, secondary, tertiary = triad.nodes
    authority, end = trustme.CA(), datetime.now(UTC) + timedelta(days=3)
    for node in triad.nodes:
        pem = tmp_path / f"{node.role}.pem"
        issued = authority.issue_cert(node.host, not_after=end if node is secondary else None)
        issued.private_key_and_cert_chain_pem.write_to_path(pem)
        node.command += ["--tls-cert", pem, "--allow-plain"]
    triad.write_license("HEARTBEAT_INTERVAL=10")  # so that a stall changes no server's state
    triad.start()

    def wait_for(node, text):
        wait_until(lambda: text in ConsoleClient(node).get_text(), text, TRIAD_TIMEOUT_S)

    for node in triad.nodes:
        wait_for(node, f"Warning from {secondary.servername}. The TLS certificate expires on")
    assert secondary.request("GET", "/healthz").status == 200
    secondary.stop()
    secondary.command[1:3] = "-c", CONTROLLABLE_PALSERVER, 4 * DAY_S
    triad.start(secondary)
    wait_for(primary, "Secondary standby, certificate expired")
    assert "Serving licenses" in ConsoleClient(secondary).get_text()
    assert [node.request("GET", "/healthz").status for node in triad.nodes] == [200, 503, 200]
    primary.stop()
    wait_for(tertiary, "cannot connect: the certificate has expired")
    assert secondary.request("GET", "/healthz").body == {"state": "certificate_expired"}


def test_a_failover_is_an_event_and_the_events_of_a_replaced_master_are_missed(triad):
    primary, secondary, tertiary = triad.nodes
    triad.write_license("HEARTBEAT_INTERVAL=2")  # so that a stall adds no change of master
    triad.start()
    assert triad.checkout(user="ann", count=6).status == 409
    primary.kill()
    assert triad.wait_for_master() is secondary
    shutil.rmtree(primary.state_dir)
    triad.start(primary)
    for node in (primary, tertiary):
        done = node.run_command("events", "--denied", "--user", "ann")
        assert f"The events from {primary.servername} are missing up to 20" in done.stderr
    (change,) = json.loads(tertiary.run_command("events", "--json").stdout)["events"]
    took_over = f"{secondary.servername} has become master in place of {primary.servername}"
    assert change["kind"] == "master"
    assert change["detail"].partition(" (")[0] == took_over
    triad.checkout(user="bob")
    for flags in (["--since", "2999-01-01"], ["--last", "1"]):
        assert "missing" not in tertiary.run_command("events", *flags).stderr

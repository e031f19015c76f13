"""What an administrator does with a triad over the years."""

import json
import shlex
import shutil
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from tests.support.etcd.cluster import ETCD, RestartableProcess, free_port
from tests.support.etcd.triad import PalserverTriad, assert_grants_preserved
from tests.support.processes.children import wait_until
from tests.support.processes.servers import new_checkout_id, run_palserver


def test_reread_at_one_server_reaches_all(triad):
    """Until their files are the same, they say so."""
    master, tertiary = triad.start(), triad.nodes[2]
    held = triad.checkout().body
    triad.write_license(to=[tertiary], F="permanent 9")
    assert f"{master.servername} has other licenses" in tertiary.run_command("reread").stderr
    wait_until(lambda: f"{tertiary.servername} has other licenses" in master.output, "it is logged")
    master.license_file.write_text("SERVER")
    refused = tertiary.run_command("reread")
    assert refused.returncode == 2
    assert triad.pool()["total"] == 5
    assert master.servername in refused.stderr
    triad.write_license(F="permanent 9")
    done = tertiary.run_command("reread")
    assert done.returncode == 0
    assert triad.pool()["total"] == 9
    assert "differ" not in done.stderr
    assert triad.renews(held["id"])


def test_a_reread_names_the_settings_that_wait_on_another_server(triad):
    primary, secondary, _ = triad.nodes
    (ini := secondary.directory / "palserver.ini").write_text("[palserver]\n")
    secondary.command += ["--config", ini]
    triad.start()
    assert "restart" not in primary.run_command("reread").stderr
    ini.write_text("[palserver]\nmax-connections = 99\n")
    said = primary.run_command("reread").stderr
    assert f"On {secondary.servername}, these settings require a restart: max-connections." in said


def test_a_reread_fails_unless_it_reaches_all(triad):
    """A server that has never run is no reason: it cannot have old files."""
    primary, secondary, tertiary = triad.nodes
    triad.start(primary, secondary)
    done = primary.run_command("reread")
    assert done.returncode == 0
    assert f"{tertiary.servername} has never" in done.stderr
    triad.start(tertiary)
    tertiary.pause()
    triad.write_license(F="permanent 9")
    failed = primary.run_command("reread", "--json")
    assert failed.returncode == json.loads(failed.stdout)["exit_code"] == 1
    assert f"{tertiary.servername} did not respond and has not reread" in failed.stderr
    assert triad.pool()["total"] == 9
    tertiary.resume()
    triad.wait_until_serving()
    wait_until(lambda: "tertiary" in primary.status()["hears"], "it is back")
    assert primary.run_command("reread").returncode == 0
    triad.etcd.members[0].kill()
    assert primary.run_command("reread").returncode == 1


def test_remove_and_report_work_at_any_server(triad):
    """A removal outlasts its master, and so does the history."""
    first, tertiary = triad.start(), triad.nodes[2]
    stuck = triad.checkout(user="bob").body
    assert "Removed bob@pc7" in tertiary.run_command("remove", "F", "bob").stdout
    first.stop()
    assert triad.checkout(stuck["id"], user="bob").problem == "id-returned"
    triad.checkout(user="eve")

    def report():
        found = json.loads(tertiary.run_command("report", "--json").stdout)
        return {name for name in ("bob", "eve") if f'"{name}"' in json.dumps(found)}, found[
            "missing"
        ]

    assert report() == ({"bob", "eve"}, [])
    triad.start(first)
    assert report() == ({"bob", "eve"}, [])
    tertiary.stop()
    assert "other two servers" in report()[1][0]


@pytest.mark.parametrize("lost", ["machine", "disk"])
def test_the_history_survives_the_loss_of_a_machine(triad, lost):
    """It is counted once, also when the old state folder turns up again."""
    first, secondary, tertiary = triad.nodes
    triad.start(first, tertiary)
    triad.checkout(user="bob")

    def report():
        found = json.loads(secondary.run_command("report", "--json").stdout)
        return [(line["user"], line["checkouts"]) for line in found["users"]], found["missing"]

    first.stop()
    triad.start(secondary)
    saved = first.state_dir.rename(first.directory / "saved")
    if lost == "machine":
        triad.nodes[0] = triad.new_server("primary")
        triad.write_license()
        assert secondary.run_command("reread").returncode == 0
    triad.start(triad.primary)
    tertiary.stop()
    shutil.rmtree(tertiary.state_dir)
    triad.start(tertiary)
    assert report() == ([("bob", 1)], [])
    tertiary.stop()
    shutil.rmtree(tertiary.state_dir)
    saved.rename(tertiary.state_dir)
    triad.start(tertiary)
    assert report() == ([("bob", 1)], [])


def test_a_dead_machine_is_replaced_by_one_of_a_new_name(triad):
    """Held and borrowed seats survive that, and later restarts."""
    master = triad.start()
    grants = triad.checkout().body, triad.checkout(count=3, for_s=3600).body
    master.kill()
    triad.wait_until_serving()
    old = triad.primary
    triad.nodes[0] = triad.new_server("primary")
    triad.write_license("PRIMARY_IS_MASTER")
    assert triad.nodes[2].run_command("reread").returncode == 0
    triad.primary.restart()
    wait_until(lambda: triad.wait_until_serving() is triad.primary, "the new machine serves")
    assert_grants_preserved(triad, *grants)
    triad.start()
    assert_grants_preserved(triad, *grants)
    assert triad.checkout(count=2).problem == "seats-taken"
    # The old machine was not dead after all, and still has the old license.
    triad.primary.stop()
    old.restart()
    wait_until(lambda: "licenses have different SERVER lines" in old.warnings(), "it waits")
    assert old.checkout().problem == "no-quorum"
    assert_grants_preserved(triad, *grants)


@pytest.mark.parametrize("asked", [0, 1])
def test_the_survivors_keep_their_lines_when_these_move_up(triad, asked):
    """Their --node now names the line of another server."""
    triad.start()
    grants = triad.checkout().body, triad.checkout(count=3, for_s=3600).body
    triad.primary.kill()
    triad.wait_until_serving()
    triad.nodes = [*triad.nodes[1:], triad.new_server("tertiary")]
    triad.write_license()
    done = triad.nodes[asked].run_command("reread")
    roles = ["primary", "secondary"]
    assert done.returncode == 0
    assert f"Use --node {roles[asked]}" in done.stderr
    wait_until(lambda: [node.status()["role"] for node in triad.nodes[:2]] == roles, "new roles")
    assert_grants_preserved(triad, *grants)
    triad.start(triad.nodes[2])
    assert_grants_preserved(triad, *grants)


def test_a_master_that_is_replaced_while_it_runs_steps_down(triad):
    """No client of the new license would find it."""
    old = triad.start()
    grant = triad.checkout().body
    triad.nodes[0] = triad.new_server("primary")
    triad.write_license()
    assert triad.nodes[2].run_command("reread").returncode == 0
    assert_grants_preserved(triad, grant)
    assert old.status()["state"] == "no_quorum"


def test_the_printed_configuration_runs_etcd_with_client_certificates(triad, tmp_path):
    """A server without a certificate stays out. A member that has lost its disk joins again."""
    port, *_ = (free_port() for _ in range(6))
    first, stranger = triad.primary, triad.nodes[2]
    assert (
        run_palserver(
            "etcd-certificates", "--license", first.license_file, first.directory
        ).returncode
        == 0
    )

    def configure(node, *more):
        flags = "--node", node.role, "--port", port, "--data-dir", tmp_path / node.role / "data"
        printed = run_palserver("etcd-config", "--license", first.license_file, *flags, *more)
        (tmp_path / node.role / "etcd.yaml").write_text(printed.stdout)
        return printed.stderr

    with ExitStack() as stack:
        members = []
        for node in triad.nodes:
            members.append(
                RestartableProcess([ETCD, "--config-file", "etcd.yaml"], tmp_path / node.role)
            )
            node.command += shlex.split(configure(node).partition("palserver run")[2])
            stack.callback(members[-1].kill)
            members[-1].restart()
        triad.start(*triad.nodes[:2])
        grant = triad.checkout().body
        stranger.command += ["--etcd-ca", first.directory / "etcd-ca.pem"]
        stranger.restart()
        wait_until(lambda: "certificate" in stranger.warnings(), "it names the cause")
        assert stranger.status()["state"] == "no_quorum"
        stranger.kill()

        assert "already contains" in configure(stranger, "--join")
        assert "still running" in configure(stranger, "--join", "--data-dir", tmp_path / "empty")
        members[2].kill()
        shutil.rmtree(members[2].directory / "data")
        assert "Removed the member" in configure(stranger, "--join")
        assert "waiting for the new member" in configure(stranger, "--join")
        members[2].restart()
        wait_until(lambda: "ready to serve client" in members[2].output, "it has joined")
        members[0].kill()
        assert triad.checkin(grant["id"]).status == 200
        assert triad.pool()["in_use"] == 0


def test_an_existing_cluster_with_users(etcd, tmp_path):
    """The user may use only our keys. A restart of etcd ends its tokens."""
    for words in (
        "user add root:secret",
        "user grant-role root root",
        "role add pal",
        "role grant-permission pal readwrite --prefix /ours/",
        "user add pal:word",
        "user grant-role pal pal",
        "auth enable",
    ):
        etcd.etcdctl(*words.split())
    (tmp_path / "login").write_text("pal:word\n")
    flags = "--etcd-prefix", "/ours", "--etcd-login", tmp_path / "login"
    with PalserverTriad(tmp_path, etcd, *flags) as triad:
        triad.start()
        assert triad.checkout().body["count"] == 1
        etcd.members[0].restart()
        assert triad.checkout(count=2).body["count"] == 2


def test_thousands_of_checkouts_are_removed_in_one_term(triad):
    """They do not fit into one transaction of etcd."""
    triad.write_license("HEARTBEAT_INTERVAL=3", F="permanent 3000")
    master = triad.start()
    with ThreadPoolExecutor(8) as pool:
        grants = list(pool.map(lambda _: master.checkout().body, range(2100)))
    user, term = triad.pool()["holders"][0]["holder"]["user"], master.status()["term"]
    done = master.run_command("remove", "F", user)
    assert done.returncode == 0, done.stderr
    assert triad.pool()["in_use"] == 0
    assert master.status()["term"] == term
    assert not triad.renews(grants[-1]["id"])


def test_thousands_of_rules_and_holders_are_counted_within_a_term(triad):
    """Also by the next master."""
    triad.write_license(F="permanent 9000 BORROW")
    master = triad.start()
    for number in range(300):
        asked = {"checkout_id": new_checkout_id(), "user": f"u{number}", "for_s": 3600}
        assert master.checkout(**asked).status == 201 or triad.checkout(**asked).status in {
            200,
            201,
        }
    rules = "".join(f"MAX 1 F USER u{n}\nRESERVE 1 F USER u{n}\n" for n in range(2_500))
    for node in triad.nodes:
        node.license_file.with_name(f"{triad.vendor}.opt").write_text(rules)
    master = triad.wait_until_serving()
    assert master.run_command("reread").returncode == 0
    assert triad.checkout(user="u7").problem == "over-max"
    master.kill()
    assert triad.checkout(user="u8").problem == "over-max"
    assert triad.checkout(user="u999").status == 201
    assert triad.pool()["reserved"] == 2_199

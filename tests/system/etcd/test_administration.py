"""The reread, remove and report commands on a triad."""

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


def test_reread_on_one_server_reloads_license_on_all(triad):
    master, tertiary = triad.start(), triad.nodes[2]
    grant = triad.checkout().body

    # Licenses that differ cause a warning.
    triad.write_license(to=[tertiary], F="permanent 9")
    assert f"{master.servername} has other licenses" in tertiary.run_command("reread").stderr
    wait_until(lambda: f"{tertiary.servername} has other licenses" in master.output, "it is logged")

    # An invalid license on the master fails the reread, and the original five seats remain.
    master.license_file.write_text("SERVER")
    refused = tertiary.run_command("reread")
    assert refused.returncode == 2
    assert triad.pool()["total"] == 5
    assert master.servername in refused.stderr

    # With the same license everywhere, the new seat count takes effect.
    triad.write_license(F="permanent 9")
    result = tertiary.run_command("reread")
    assert result.returncode == 0
    assert triad.pool()["total"] == 9
    assert "differ" not in result.stderr
    assert triad.renews(grant["id"])


def test_reread_names_settings_that_need_restart_on_another_server(triad):
    primary, secondary, _ = triad.nodes
    (ini := secondary.directory / "palserver.ini").write_text("[palserver]\n")
    secondary.command += ["--config", ini]
    triad.start()
    assert "restart" not in primary.run_command("reread").stderr
    ini.write_text("[palserver]\nmax-connections = 99\n")
    stderr = primary.run_command("reread").stderr
    assert (
        f"On {secondary.servername}, these settings require a restart: max-connections." in stderr
    )


def test_reread_fails_unless_it_reaches_every_known_server(triad):
    primary, secondary, tertiary = triad.nodes
    triad.start(primary, secondary)

    # A server that has never run cannot have stale files, so it only causes a warning.
    result = primary.run_command("reread")
    assert result.returncode == 0
    assert f"{tertiary.servername} has never" in result.stderr

    # A frozen server fails the command, although the others do reread.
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

    # Without etcd, the command cannot reach the other servers.
    triad.etcd.members[0].kill()
    assert primary.run_command("reread").returncode == 1


def test_remove_and_report_work_on_standby_and_survive_failover(triad):
    primary, tertiary = triad.start(), triad.nodes[2]
    stuck = triad.checkout(user="bob").body
    assert "Removed bob@pc7" in tertiary.run_command("remove", "F", "bob").stdout
    primary.stop()
    # The new master knows that the checkout was removed.
    assert triad.checkout(stuck["id"], user="bob").problem == "id-returned"
    triad.checkout(user="eve")

    def users_and_gaps():
        report = json.loads(tertiary.run_command("report", "--json").stdout)
        users = {name for name in ("bob", "eve") if f'"{name}"' in json.dumps(report)}
        return users, report["missing"]

    assert users_and_gaps() == ({"bob", "eve"}, [])
    triad.start(primary)
    assert users_and_gaps() == ({"bob", "eve"}, [])

    # On a stopped server, the report warns that it is incomplete.
    tertiary.stop()
    assert "other two servers" in users_and_gaps()[1][0]


@pytest.mark.parametrize("lost", ["machine", "disk"])
def test_usage_history_survives_loss_of_machine_or_disk(triad, lost):
    primary, secondary, tertiary = triad.nodes
    triad.start(primary, tertiary)
    triad.checkout(user="bob")

    def checkouts_and_gaps():
        usage = json.loads(secondary.run_command("report", "--json").stdout)
        return [(line["user"], line["checkouts"]) for line in usage["users"]], usage["missing"]

    # Both servers that were running during the checkout lose their state, one after the other.
    primary.stop()
    triad.start(secondary)
    saved = primary.state_dir.rename(primary.directory / "saved")
    if lost == "machine":
        triad.nodes[0] = triad.new_server("primary")
        triad.write_license()
        assert secondary.run_command("reread").returncode == 0
    triad.start(triad.primary)
    tertiary.stop()
    shutil.rmtree(tertiary.state_dir)
    triad.start(tertiary)
    assert checkouts_and_gaps() == ([("bob", 1)], [])

    # The checkout is not counted twice when the lost state directory reappears.
    tertiary.stop()
    shutil.rmtree(tertiary.state_dir)
    saved.rename(tertiary.state_dir)
    triad.start(tertiary)
    assert checkouts_and_gaps() == ([("bob", 1)], [])


def test_grants_survive_replacing_dead_server_with_new_address(triad):
    master = triad.start()
    # Four of the five seats: one checked out and three borrowed.
    grants = triad.checkout().body, triad.checkout(count=3, for_s=3600).body
    master.kill()
    triad.wait_until_serving()

    old_primary = triad.primary
    triad.nodes[0] = triad.new_server("primary")
    triad.write_license("PRIMARY_IS_MASTER")
    assert triad.nodes[2].run_command("reread").returncode == 0
    triad.primary.restart()
    wait_until(lambda: triad.wait_until_serving() is triad.primary, "the new machine serves")
    assert_grants_preserved(triad, *grants)

    # They also survive a restart of all servers.
    triad.start()
    assert_grants_preserved(triad, *grants)
    assert triad.checkout(count=2).problem == "seats-taken"

    # If the old primary comes back with the old license, it must not serve.
    triad.primary.stop()
    old_primary.restart()
    wait_until(lambda: "licenses have different SERVER lines" in old_primary.warnings(), "it waits")
    assert old_primary.checkout().problem == "no-quorum"
    assert_grants_preserved(triad, *grants)


@pytest.mark.parametrize("reread_index", [0, 1])
def test_surviving_servers_change_roles_when_server_lines_move_up(triad, reread_index):
    """The dead primary's line is removed, so each survivor's --node flag names the wrong role."""
    triad.start()
    grants = triad.checkout().body, triad.checkout(count=3, for_s=3600).body
    triad.primary.kill()
    triad.wait_until_serving()

    triad.nodes = [*triad.nodes[1:], triad.new_server("tertiary")]
    triad.write_license()
    result = triad.nodes[reread_index].run_command("reread")
    roles = ["primary", "secondary"]
    assert result.returncode == 0
    assert f"Use --node {roles[reread_index]}" in result.stderr
    wait_until(lambda: [node.status()["role"] for node in triad.nodes[:2]] == roles, "new roles")
    assert_grants_preserved(triad, *grants)
    triad.start(triad.nodes[2])
    assert_grants_preserved(triad, *grants)


def test_master_steps_down_when_removed_from_license(triad):
    """Clients that use the new list of servers could not find it."""
    old_master = triad.start()
    grant = triad.checkout().body
    triad.nodes[0] = triad.new_server("primary")
    triad.write_license()
    assert triad.nodes[2].run_command("reread").returncode == 0
    assert_grants_preserved(triad, grant)
    assert old_master.status()["state"] == "no_quorum"


def test_etcd_config_sets_up_mutual_tls_and_rejoins_wiped_member(triad, tmp_path):
    # Reserve a client port and a peer port for each of the three members.
    port, *_ = (free_port() for _ in range(6))
    primary, tertiary = triad.primary, triad.nodes[2]
    assert (
        run_palserver(
            "etcd-certificates", "--license", primary.license_file, primary.directory
        ).returncode
        == 0
    )

    def write_etcd_config(node, *extra_flags):
        flags = "--node", node.role, "--port", port, "--data-dir", tmp_path / node.role / "data"
        result = run_palserver(
            "etcd-config", "--license", primary.license_file, *flags, *extra_flags
        )
        (tmp_path / node.role / "etcd.yaml").write_text(result.stdout)
        return result.stderr

    with ExitStack() as stack:
        members = []
        for node in triad.nodes:
            members.append(
                RestartableProcess([ETCD, "--config-file", "etcd.yaml"], tmp_path / node.role)
            )
            # The command prints the flags for "palserver run".
            node.command += shlex.split(write_etcd_config(node).partition("palserver run")[2])
            stack.callback(members[-1].kill)
            members[-1].restart()
        triad.start(*triad.nodes[:2])
        grant = triad.checkout().body

        # With --etcd-ca but no client certificate, a server cannot connect.
        tertiary.command += ["--etcd-ca", primary.directory / "etcd-ca.pem"]
        tertiary.restart()
        wait_until(lambda: "certificate" in tertiary.warnings(), "it names the cause")
        assert tertiary.status()["state"] == "no_quorum"
        tertiary.kill()

        # --join is refused until the old member has stopped and its data is gone.
        assert "already contains" in write_etcd_config(tertiary, "--join")
        assert "still running" in write_etcd_config(
            tertiary, "--join", "--data-dir", tmp_path / "empty"
        )
        members[2].kill()
        shutil.rmtree(members[2].directory / "data")
        assert "Removed the member" in write_etcd_config(tertiary, "--join")
        assert "waiting for the new member" in write_etcd_config(tertiary, "--join")
        members[2].restart()
        wait_until(lambda: "ready to serve client" in members[2].output, "it has joined")

        # The rejoined member counts toward the quorum.
        members[0].kill()
        assert triad.checkin(grant["id"]).status == 200
        assert triad.pool()["in_use"] == 0


def test_triad_logs_in_to_etcd_again_after_etcd_restart(etcd, tmp_path):
    """The etcd user may only access the triad's prefix. A restart invalidates its auth token."""
    for command in (
        "user add root:secret",
        "user grant-role root root",
        "role add pal",
        "role grant-permission pal readwrite --prefix /ours/",
        "user add pal:word",
        "user grant-role pal pal",
        "auth enable",
    ):
        etcd.etcdctl(*command.split())
    (tmp_path / "login").write_text("pal:word\n")
    flags = "--etcd-prefix", "/ours", "--etcd-login", tmp_path / "login"
    with PalserverTriad(tmp_path, etcd, *flags) as triad:
        triad.start()
        assert triad.checkout().body["count"] == 1
        etcd.members[0].restart()
        assert triad.checkout(count=2).body["count"] == 2


def test_removing_thousands_of_checkouts_causes_no_failover(triad):
    """The removals do not fit into one etcd transaction."""
    triad.write_license("HEARTBEAT_INTERVAL=3", F="permanent 3000")
    master = triad.start()
    with ThreadPoolExecutor(8) as pool:
        grants = list(pool.map(lambda _: master.checkout().body, range(2100)))
    user, term = triad.pool()["holders"][0]["holder"]["user"], master.status()["term"]
    result = master.run_command("remove", "F", user)
    assert result.returncode == 0, result.stderr
    assert triad.pool()["in_use"] == 0
    assert master.status()["term"] == term
    assert not triad.renews(grants[-1]["id"])


def test_thousands_of_option_rules_are_enforced_across_failover(triad):
    triad.write_license(F="permanent 9000 BORROW")
    master = triad.start()
    # 300 users borrow a seat each, retrying if an election intervenes.
    for number in range(300):
        request = {"checkout_id": new_checkout_id(), "user": f"u{number}", "for_s": 3600}
        assert master.checkout(**request).status == 201 or triad.checkout(**request).status in {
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
    # 301 of the 2,500 reserved seats are in use.
    assert triad.pool()["reserved"] == 2_199

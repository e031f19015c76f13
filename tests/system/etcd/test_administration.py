"""The reread, remove and report commands on a triad."""

import json
from concurrent.futures import ThreadPoolExecutor

from tests.support.processes.children import wait_until
from tests.support.processes.servers import new_checkout_id


def test_reread_on_one_server_reloads_license_on_all(triad):
    """Run ``palserver reread`` on a standby with mismatched, invalid and then matching licenses."""
    master = triad.start()
    tertiary = triad.nodes[2]
    grant = triad.checkout().body

    # Licenses that differ cause a warning.
    triad.write_license(to=[tertiary], F="permanent 9")
    warning = f"{tertiary.servername} has other licenses"
    assert warning in tertiary.run_command("reread").stderr
    wait_until(lambda: warning in master.output, "the master logs the mismatch")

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
    ini = secondary.directory / "palserver.ini"
    ini.write_text("[palserver]\n")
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
    wait_until(lambda: "tertiary" in primary.status()["hears"], "the tertiary reconnects")
    assert primary.run_command("reread").returncode == 0

    # Without etcd, the command cannot reach the other servers.
    triad.etcd.members[0].kill()
    assert primary.run_command("reread").returncode == 1


def test_remove_and_report_work_on_standby_and_survive_failover(triad):
    """Admin commands on the tertiary, which is never master, must cover the whole triad."""
    primary = triad.start()
    tertiary = triad.nodes[2]
    stuck = triad.checkout(user="bob").body
    assert "Removed bob@pc7" in tertiary.run_command("remove", "F", "bob").stdout
    primary.stop()
    # The new master knows that the checkout was removed.
    assert triad.checkout(stuck["id"], user="bob").problem == "id-returned"
    triad.checkout(user="eve")

    def users_and_gaps():
        """Return the users in the tertiary's usage report, and its warnings about missing data."""
        report = json.loads(tertiary.run_command("report", "--json").stdout)
        users = {name for name in ("bob", "eve") if f'"{name}"' in json.dumps(report)}
        return users, report["missing"]

    # The report includes the checkouts of both masters, whether or not the first is running.
    assert users_and_gaps() == ({"bob", "eve"}, [])
    triad.start(primary)
    assert users_and_gaps() == ({"bob", "eve"}, [])

    # On a stopped server, the report warns that it is incomplete.
    tertiary.stop()
    assert "other two servers" in users_and_gaps()[1][0]
    assert tertiary.run_command("report").returncode == 1


def test_report_on_standby_charts_a_wait_for_several_seats_as_a_shortage(triad, tmp_path):
    """The pool never fills, so only the master's record of the wait's cause shows the shortage."""
    triad.write_license(F="permanent 3")
    triad.start()
    triad.checkout()
    assert triad.checkout(user="bob", count=3, queue=True).status == 202
    page = tmp_path / "usage.html"
    assert triad.nodes[2].run_command("report", "--html", str(page)).returncode == 0
    assert '<rect class="short"' in page.read_text("utf-8")


def test_removing_thousands_of_checkouts_causes_no_failover(triad):
    """The master must keep its role while it stores more removals than fit one etcd transaction."""
    triad.write_license("HEARTBEAT_INTERVAL=3", F="permanent 3000")
    master = triad.start()
    with ThreadPoolExecutor(8) as pool:
        grants = list(pool.map(lambda _: master.checkout().body, range(2100)))
    user = triad.pool()["holders"][0]["holder"]["user"]
    term = master.status()["term"]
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

    # Limit each of 2,500 users to one seat, and reserve one for each.
    rules = "".join(f"MAX 1 F USER u{n}\nRESERVE 1 F USER u{n}\n" for n in range(2_500))
    for node in triad.nodes:
        node.license_file.with_name(f"{triad.vendor}.opt").write_text(rules)

    master = triad.wait_until_serving()
    assert master.run_command("reread").returncode == 0

    # Both masters deny a second seat to a borrower. u999 has no seat yet.
    assert triad.checkout(user="u7").problem == "over-max"
    master.kill()
    assert triad.checkout(user="u8").problem == "over-max"
    assert triad.checkout(user="u999").status == 201
    # 301 of the 2,500 reserved seats are in use.
    assert triad.pool()["reserved"] == 2_199


def test_reread_on_standby_needs_force_to_remove_held_feature(triad):
    triad.start()
    triad.checkout()
    triad.write_license(G="permanent 1")
    standby = triad.nodes[2]
    triad.write_license(G="permanent 2", to=[triad.primary])
    checked = standby.run_command("check")
    assert checked.returncode == 2
    assert f"Would change on {triad.primary.servername}: G: from no seats to 2" in checked.stderr
    assert f"Unless forced, {triad.primary.servername} would reject its files" in checked.stderr
    refused = standby.run_command("reread")
    assert refused.returncode == 2
    assert "ann@pc7 would lose F" in refused.stderr
    assert standby.run_command("reread", "--force").returncode == 0
    assert triad.checkout(feature="G").status == 201

"""Named users on a real triad."""

import subprocess

import pytest

from palclient.issuing import Feature, Server, issue_license
from tests.support.etcd.signed_triad import PUBLISHER_KEY
from tests.support.etcd.triad import TRIAD_TIMEOUT_S
from tests.support.processes.children import wait_until
from tests.support.processes.released_servers import (
    install_version,
    run_admin_command,
    versioned_triad,
)
from tests.support.releases import CURRENT_SOURCE, LATEST_RELEASE, release_source


def test_released_application_keeps_its_named_seat_through_failover(signed_triad):
    nodes = signed_triad.nodes
    servers = [Server.from_request(node.directory / "request.json") for node in nodes]
    features = [Feature("F", seats=1, named_users=True)]
    vendor = signed_triad.vendor
    text = issue_license(PUBLISHER_KEY, vendor=vendor, servers=servers, features=features)
    for node in nodes:
        (node.directory / "license.dat").write_text(text, "utf-8")
        (node.directory / f"{vendor}.opt").write_text("INCLUDE F USER ann,bob\n")
    master = signed_triad.start()
    assert "lists 2 named users of F" in master.warnings()

    release = release_source(LATEST_RELEASE)
    servername = ",".join(f"{node.port}@{node.host}" for node in nodes)
    command = release.command("named_user", servername, PUBLISHER_KEY.public)
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen(command, env=release.env(), **pipes) as application:
        try:
            assert application.stdout.readline() == "holding\n"
            master.kill()
            assert signed_triad.wait_until_serving() is not master
            application.communicate("\n", timeout=TRIAD_TIMEOUT_S)
        finally:
            application.kill()
    assert application.returncode == 0


@pytest.mark.parametrize("is_mixed", [False, True], ids=["current standbys", "released standbys"])
def test_successor_keeps_seat_when_master_with_outdated_list_takes_over(tmp_path, is_mixed):
    standby_source = release_source(LATEST_RELEASE) if is_mixed else CURRENT_SOURCE
    with versioned_triad(tmp_path, standby_source) as triad:
        install_version(CURRENT_SOURCE, triad.primary)
        triad.write_license("PRIMARY_IS_MASTER", F="permanent 2 USER_BASED")
        options_name = f"{triad.vendor}.opt"
        for node in triad.nodes:
            (node.directory / options_name).write_text("INCLUDE F USER ann,leo\n")
        triad.start()
        wait_until(
            lambda: triad.wait_until_serving() is triad.primary,
            "the primary is master",
            TRIAD_TIMEOUT_S,
        )
        colleague, leaver = (triad.checkout(user=user).body["id"] for user in ("ann", "leo"))

        (triad.primary.directory / options_name).write_text("INCLUDE F USER ann,nia\n")
        run_admin_command(triad.primary, "reread")
        assert triad.renews(leaver)
        successor = triad.checkout(user="nia").body["id"]
        assert triad.checkout(leaver, user="leo").problem == "not-included"

        triad.primary.kill()
        assert triad.checkout(leaver, user="leo").problem == "id-returned"
        assert triad.renews(successor)
        assert triad.renews(colleague)
        assert triad.pool()["in_use"] == 2

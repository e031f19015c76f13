"""Named users on a real triad with a signed license."""

import subprocess

from palclient.issuing import Feature, Server, issue_license
from tests.support.etcd.signed_triad import PUBLISHER_KEY
from tests.support.etcd.triad import TRIAD_TIMEOUT_S
from tests.support.releases import LATEST_RELEASE, release_source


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

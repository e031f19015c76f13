"""Released clients and servers beside a server that combines rival orders."""

import httpx
import pytest

from palclient.issuing import Feature, PublisherKey, Server, issue_license
from palclient.licenses.file.signing import new_key, write_key
from tests.support.licenses import make_signed_license
from tests.support.processes.children import wait_until
from tests.support.processes.released_servers import (
    VersionedServer,
    install_version,
    run_admin_command,
    run_installed_palserver,
    versioned_triad,
)
from tests.support.processes.servers import ServerProcess
from tests.support.releases import CURRENT_SOURCE, RELEASES, release_source

pytestmark = [pytest.mark.real, pytest.mark.slow]

PUBLISHER, OWN = new_key(), new_key()
UNDATED_AFTER_SUPERSEDE = (
    ["INCREMENT NEXT {} 1.0 1-jan-2020 2 ISSUED=1-jan-2019 SUPERSEDE"],
    ["FEATURE NEXT {} 1.0 31-dec-2098 2"],
)
ORDERS = (
    ["FEATURE F {} 1.0 permanent 5 BORROW"],
    ["FEATURE F {} 2.0 31-dec-2098 2 OVERDRAFT=1"],
    *UNDATED_AFTER_SUPERSEDE,
    ['PACKAGE P {} 1.0 COMPONENTS="CAM:1.0:10 FEA"', "FEATURE P {} 1.0 1-jan-2020 1"],
    ['PACKAGE P {} 1.0 COMPONENTS="CAM"', "FEATURE P {} 1.0 31-dec-2097 9"],
    ['PACKAGE P {} 1.0 COMPONENTS="CAM NEW"', "FEATURE P {} 1.0 31-dec-2098 3"],
    ['PACKAGE Q {} 1.0 COMPONENTS="KEPT"', "FEATURE Q {} 1.0 31-dec-2097 1"],
    ['PACKAGE Q {} 1.0 COMPONENTS="ONE TWO"', "FEATURE Q {} 1.0 31-dec-2098 1"],
)


def write_orders(folder, head, vendor):
    for number, lines in enumerate(ORDERS):
        text = make_signed_license(PUBLISHER, head, *(line.format(vendor) for line in lines))
        (folder / f"order-{number}.lic").write_text(f"# for the lab\n{text}")
    stranger = make_signed_license(new_key(), head, f"FEATURE F {vendor} 3.0 31-dec-2098 9")
    (folder / "other-key.lic").write_text(stranger)


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    folder = tmp_path_factory.mktemp("orders")
    write_key(str(folder / "own.pem"), OWN)
    with ServerProcess(folder) as server:
        head = f"SERVER {server.host} ANY {server.port} KEY={OWN.public.hex()}"
        head += f"\nVENDOR {server.vendor} /opt/lab/daemon"
        write_orders(folder, head, server.vendor)
        (folder / "license.dat").write_text(
            make_signed_license(PUBLISHER, head, f"FEATURE G {server.vendor} 1.0 permanent 1")
        )
        yield server.start("--license", folder, "--server-key", folder / "own.pem")


@pytest.mark.parametrize("commit", RELEASES[1:])
def test_a_released_client_that_checks_signatures_gets_the_best_of_each(server, commit):
    wanted = ["F:1.0", "F:2.0", "NEXT:1.0"]
    if commit != "e0d88e9":  # It knows no packages.
        wanted += ["CAM:1.0", "NEW:1.0", "KEPT:1.0"]
    words = server.servername, PUBLISHER.public.hex(), *wanted
    assert len(release_source(commit).run("signed_feature", *words).splitlines()) == len(wanted)


def test_todays_client_gets_the_components_of_every_package(server):
    words = server.servername, PUBLISHER.public.hex(), "KEPT:1.0", "TWO:1.0"
    assert CURRENT_SOURCE.run("signed_feature", *words).split() == ["2097-12-31", "2098-12-31"]


def test_the_status_with_a_nonce_has_no_comment_no_path_and_no_other_key(server):
    url = f"http://{server.host}:{server.port}/v1/status"
    text = httpx.get(url, headers={"Nonce": "0" * 32}, trust_env=False, timeout=30).json()[
        "license"
    ]
    assert "lab" not in text
    assert "#" not in text
    assert " 3.0 " not in text
    assert f"FEATURE F {server.vendor} 2.0" in text


def test_a_server_of_0_3_0_keeps_a_new_one_from_its_license(tmp_path):
    """That release names its lock with the publisher's key."""
    with VersionedServer(tmp_path, release_source("3c9e8fe3")) as old:
        head = "\n".join(old.license_file.read_text().splitlines()[:2])
        old.license_file.write_text(
            make_signed_license(PUBLISHER, head, f"FEATURE F {old.vendor} 1.0 permanent 1")
        )
        install_version(CURRENT_SOURCE, old.start())
        done = run_installed_palserver(
            old, "run", "--license", old.license_file, "--state-dir", tmp_path / "second"
        )
    assert "already serving this license" in done.stderr


def test_a_server_of_0_3_0_serves_a_new_order_beside_an_ended_supersede_line(tmp_path):
    with VersionedServer(tmp_path, release_source("3c9e8fe3"), "--license", tmp_path) as old:
        key, head = (
            PublisherKey(PUBLISHER),
            "\n".join(old.license_file.read_text().splitlines()[:2]),
        )
        ended = f"FEATURE F {old.vendor} 1.0 1-jan-2020 2 ISSUED=1-jan-2019 SUPERSEDE"
        old.license_file.write_text(make_signed_license(PUBLISHER, head, ended))
        servers = [Server(name=old.host, hostid="ANY", port=old.port)]
        order = issue_license(
            key, vendor=old.vendor, servers=servers, features=[Feature("F", seats=5)]
        )
        (tmp_path / "order.lic").write_text(order)
        assert old.start().checkout(count=5).status == 201


def test_old_and_new_servers_of_a_triad_report_no_differing_files(tmp_path):
    """But two new ones notice that one of them lacks an order, which 0.3.0 would not serve."""
    with versioned_triad(tmp_path, CURRENT_SOURCE) as triad:
        first, second, old = triad.nodes
        install_version(release_source("3c9e8fe3"), old)
        head = "\n".join(first.license_file.read_text().splitlines()[:4])
        for node in triad.nodes:
            write_orders(node.license_file.parent, head, triad.vendor)
            node.license_file.unlink()
            node.command = [
                node.license_file.parent if e == node.license_file else e for e in node.command
            ]
        triad.start()
        digests = [node.try_status()["configuration"] for node in triad.nodes]
        assert digests[0] == digests[1] == digests[2]
        assert not any("differ" in str(node.warnings()) for node in triad.nodes)

        second.license_file.with_name("order-1.lic").unlink()
        run_admin_command(first, "reread", "--force")
        wait_until(lambda: "The files differ" in str(first.warnings()), "the warning", 60)
        assert "differ" not in str(old.warnings())

"""The commands of the container guide, with real podman and the real bundle."""

import json
import re

import pytest

from palclient import checkout
from tests.support.processes.children import wait_until
from tests.system.container.steps import (
    START_TIMEOUT_S,
    install_license,
    request_license,
    wait_for_master,
)

pytestmark = [pytest.mark.slow, pytest.mark.real, pytest.mark.timeout(900)]

DAY_S = 86400
WRAP_ETCD = """
mv palserver/etcd palserver/real-etcd
printf '#!/bin/sh\\n/opt/palserver/real-etcd "$@"\\n' > palserver/etcd
chmod 755 palserver/etcd
podman build -t palserver .
podman-compose up --no-start --force-recreate
"""


def inspect_container(host):
    return json.loads(host.run("podman container inspect palserver"))[0]


def list_processes(host):
    """Return the host's PID, the state and the name of each process in the container."""
    rows = host.run("podman top palserver hpid state comm").splitlines()[1:]
    return [tuple(row.split()) for row in rows]


def kill_etcd(host):
    """Kill etcd or its wrapper, whose children the server inherits as PID 1. Wait for a restart."""
    start_count = host.read_log().count("etcd as process")
    (pid,) = [pid for pid, _, name in list_processes(host) if name == "etcd"]
    host.run(f"kill -KILL {pid}")
    wait_until(
        lambda: host.read_log().count("etcd as process") > start_count, "a restart", START_TIMEOUT_S
    )
    # A crash of the server would also restart etcd, and remove any zombies.
    assert inspect_container(host)["RestartCount"] == 0


def test_single_server_keeps_held_and_borrowed_seats_through_upgrade_and_restore(boot):
    host = boot("lic1")
    request_license(host)
    key = install_license(host)
    host.follow("Start the server", 1)
    assert not host.client.status()["warnings"]

    status = host.run("podman exec palserver cat /proc/1/status")
    assert re.search(r"^Uid:\s+27000\s", status, re.MULTILINE)
    assert re.search(r"^CapBnd:\s+0+$", status, re.MULTILINE)
    assert inspect_container(host)["HostConfig"]["ReadonlyRootfs"]

    with checkout("SKETCH", servers=host.client.servername, publisher_keys=[key]):
        assert host.client.pool("SKETCH")["in_use"] == 1
    held = host.client.checkout(feature="SKETCH").body
    assert host.client.checkout(feature="SKETCH", user="eve", for_s=DAY_S).status == 201
    assert "acme.opt" in host.follow("Change the configuration")

    def assert_seats_are_kept():
        wait_for_master(host)
        assert host.client.renews(held["id"])
        pool = host.client.pool("SKETCH")
        assert pool["in_use"] == 2
        # The usage report lists borrowed seats as lingering.
        assert [seat["holder"]["user"] for seat in pool["lingering"]] == ["eve"]

    first_id = inspect_container(host)["Id"]
    host.follow("Upgrade the server")
    assert inspect_container(host)["Id"] != first_id
    assert_seats_are_kept()

    host.follow("Back up and restore")
    assert_seats_are_kept()
    host.run("podman-compose down --volumes")
    assert host.run("podman volume ls --quiet") == ""
    host.create_compose_network()
    host.follow("Back up and restore", 1)
    assert_seats_are_kept()
    assert "as a restored backup" in host.read_log()


def test_first_start_survives_new_mac_address_and_volume_of_another_owner(boot):
    host = boot("lic1")
    request_license(host)
    compose_file = host.work_dir / "compose.yaml"
    compose_text = compose_file.read_text()
    licensed_address = re.search(r'mac_address: "(.*?)"', compose_text)[1]
    compose_file.write_text(re.sub(r".*mac_address:.*\n", "", compose_text))
    install_license(host)

    wait_until(lambda: "(-9)" in host.read_log(), "the error", START_TIMEOUT_S)
    advice = re.search(r"\(-9\)\n(.*)", host.read_log())[1]
    assert advice.startswith("A recreated container gets a new MAC address.")
    assert "--mac-address" in advice
    assert licensed_address.upper() in advice

    # This is how Kubernetes prepares a volume for fsGroup.
    host.run("podman-compose down; install -d -o 0 -g 2000 -m 2775 state")
    compose_text = compose_text.replace("- state:", "- ./state:")
    compose_file.write_text(compose_text.replace("read_only:", "group_add: [2000]\n    read_only:"))
    host.create_compose_network()
    host.run("podman-compose up -d")
    host.follow("Start the server", 1)
    state_dir = host.work_dir / "state"
    assert state_dir.stat().st_uid == 0
    assert {file.stat().st_mode & 0o777 for file in state_dir.iterdir()} == {0o600}


def test_triad_keeps_seat_when_master_is_recreated_and_leaves_no_zombies(boot):
    hosts = [boot(name) for name in ("lic1", "lic2", "lic3")]
    for host in hosts:
        request_license(host, is_triad=True)
    tertiary = hosts[2]
    tertiary.run(WRAP_ETCD)
    key = install_license(*hosts)
    master = wait_for_master(*hosts)
    hosts[0].follow("Run a triad", 1)

    servers = ",".join(host.client.servername for host in hosts)
    with checkout("SKETCH", servers=servers, publisher_keys=[key], reacquire="never") as lease:
        first_id = inspect_container(master)["Id"]
        master.follow("Upgrade the server")
        assert inspect_container(master)["Id"] != first_id
        master = wait_for_master(*hosts)
        assert master.client.renews(lease.grant.id)
        assert master.client.pool("SKETCH")["in_use"] == 1

        # The tertiary is backed up, loses its volumes, and is restored.
        tertiary.follow("Back up and restore")
        wait_for_master(*hosts)
        tertiary.run("podman-compose down --volumes")
        tertiary.create_compose_network()
        tertiary.follow("Back up and restore", 1)
        assert wait_for_master(*hosts).client.renews(lease.grant.id)
        lease.ensure_held()

    assert "real-etcd" in [name for _, _, name in list_processes(tertiary)]
    for host in hosts:
        kill_etcd(host)
        wait_for_master(*hosts)
        assert [name for _, state, name in list_processes(host) if state == "Z"] == []

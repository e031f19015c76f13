"""The commands of the container guide, with real podman, real Docker and the real bundle."""

import re
import ssl
import time

import httpx
import pytest
import trustme

from palclient import checkout
from palclient.issuing import PublisherKey
from tests.support.processes.children import wait_until
from tests.support.processes.console import PASSWORD, ConsoleClient
from tests.support.processes.servers import ProtocolClient
from tests.system.container.steps import (
    START_TIMEOUT_S,
    inspect_container,
    install_license,
    issue_seats,
    read_health,
    request_license,
    wait_for_master,
)
from tests.system.hosts.machines import enter_namespace

pytestmark = [pytest.mark.slow, pytest.mark.real, pytest.mark.timeout(900)]

DAY_S = 86400
WRAP_ETCD = """
mv palserver/etcd palserver/real-etcd
printf '#!/bin/sh\\n/opt/palserver/real-etcd "$@"\\n' > palserver/etcd
chmod 755 palserver/etcd
podman build -t localhost/palserver -f Containerfile .
podman-compose up --no-start --force-recreate
"""


def add_extra_hosts(host, peers):
    """Add the peers to the compose file, as the guide says for Docker without DNS."""
    entries = "".join(f'"{peer.name}:{peer.address}", ' for peer in peers)
    host.run(f"sed -i 's/extra_hosts: ./&{entries}/' compose.yaml")


def list_processes(host):
    """Return the host's PID, the state and the name of each process in the container."""
    # `docker top` omits zombies, so follow the descendants of the container's first process.
    rows = host.run("ps -e --forest -o pid=,ppid=,state=,ucomm=").splitlines()
    pids = {str(inspect_container(host)["State"]["Pid"])}
    processes = []
    for pid, parent_pid, state, *_, name in map(str.split, rows):
        if pid in pids or parent_pid in pids:
            pids.add(pid)
            processes.append((pid, state, name))
    return processes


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


def test_single_server_keeps_held_and_borrowed_seats_through_down_upgrade_and_restore(boot):
    host = boot("lic1")
    request_license(host)
    key = install_license(host)
    host.follow("Start the server", 1)
    assert not host.client.status()["warnings"]

    status = host.run("podman exec palserver cat /proc/1/status")
    assert re.search(r"^Uid:\s+27000\s", status, re.MULTILINE)
    assert re.search(r"^CapBnd:\s+0+$", status, re.MULTILINE)
    assert inspect_container(host)["HostConfig"]["ReadonlyRootfs"]

    with checkout("SKETCH", servers=host.client.servername, publisher_keys=[key.public]):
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

    host.take_down()
    host.run("podman-compose up -d")
    assert_seats_are_kept()

    first_id = inspect_container(host)["Id"]
    host.follow("Upgrade the server")
    assert inspect_container(host)["Id"] != first_id
    assert_seats_are_kept()

    host.follow("Back up and restore")
    assert_seats_are_kept()
    host.take_down("--volumes")
    assert host.run("podman volume ls --quiet") == ""
    host.follow("Back up and restore", 1)
    assert_seats_are_kept()
    assert "as a restored backup" in host.read_log()


def test_private_files_from_another_directory_take_effect(boot):
    host = boot("lic1")
    request_license(host)
    key = install_license(host)
    wait_for_master(host)

    # The new license has the same name as the old one, and must replace it.
    mail_dir = host.work_dir.parent / "mail"
    mail_dir.mkdir(mode=0o700)
    (mail_dir / "license.dat").write_text(issue_seats(key, [host], seats=9))
    (mail_dir / "license.dat").chmod(0o600)
    host.follow("Change the configuration", replacements={"acme.opt |": "../mail/license.dat |"})
    assert host.client.pool("SKETCH")["total"] == 9

    # Certificate tools such as certbot provide links to files that only root can read.
    authority = trustme.CA()
    certificate = authority.issue_cert(host.address)
    certificate.cert_chain_pems[0].write_to_path(host.work_dir / "tls.pem")
    certificate.private_key_pem.write_to_path(mail_dir / "privkey1.pem")
    (mail_dir / "privkey1.pem").chmod(0o600)
    (mail_dir / "tls.key").symlink_to("privkey1.pem")
    host.follow("Enable TLS", replacements={"tls.key |": f"{mail_dir}/tls.key |"})
    wait_for_master(host)
    assert host.run("podman exec palserver stat -c %u:%a /etc/palserver/tls.key") == "27000:600\n"

    host.run(f"echo '{PASSWORD}' | podman exec -i palserver palserver password")
    context = ssl.create_default_context()
    authority.configure_trust(context)
    with httpx.Client(verify=context, trust_env=False, timeout=START_TIMEOUT_S) as browser:
        url = f"https://{host.address}:27000/console/login"
        assert browser.post(url, data={"password": PASSWORD}).status_code == 303

    # Without TLS, even a visitor on the container's own machine cannot log in.
    with enter_namespace(host.namespace):
        visitor = ConsoleClient(ProtocolClient(27000), Host="localhost:27000")
        assert "A server in a container always needs TLS." in visitor.get_text("/console/login")
        assert visitor.log_in().status == 403

    host.run("podman exec palserver palserver report --html /tmp/usage.html")
    assert "SKETCH" in host.run("podman exec palserver cat /tmp/usage.html")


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

    host.take_down()
    # This is how Kubernetes prepares a volume for fsGroup.
    host.run("install -d -o 0 -g 2000 -m 2775 state")
    compose_text = compose_text.replace("- state:", "- ./state:")
    compose_file.write_text(compose_text.replace("read_only:", "group_add: [2000]\n    read_only:"))
    host.run("podman-compose up -d")
    host.follow("Start the server", 1)
    state_dir = host.work_dir / "state"
    assert state_dir.stat().st_uid == 0
    assert {file.stat().st_mode & 0o777 for file in state_dir.iterdir()} == {0o600}


def test_triad_keeps_seat_when_master_is_recreated_and_leaves_no_zombies(boot, engine):
    hosts = [boot(name) for name in ("lic1", "lic2", "lic3")]
    for host in hosts:
        if engine == "docker":
            add_extra_hosts(host, [peer for peer in hosts if peer is not host])
        request_license(host, is_triad=True)
    tertiary = hosts[2]
    tertiary.run(WRAP_ETCD)
    key = install_license(*hosts)
    master = wait_for_master(*hosts)
    hosts[0].follow("Run a triad", 1)

    servers = ",".join(host.client.servername for host in hosts)
    with checkout(
        "SKETCH", servers=servers, publisher_keys=[key.public], reacquire="never"
    ) as lease:
        first_id = inspect_container(master)["Id"]
        master.follow("Upgrade the server")
        assert inspect_container(master)["Id"] != first_id
        master = wait_for_master(*hosts)
        assert master.client.renews(lease.grant.id)
        assert master.client.pool("SKETCH")["in_use"] == 1

        # The tertiary is backed up, loses its volumes, and is restored.
        tertiary.follow("Back up and restore")
        wait_for_master(*hosts)
        tertiary.take_down("--volumes")
        tertiary.follow("Back up and restore", 1)
        assert wait_for_master(*hosts).client.renews(lease.grant.id)
        lease.ensure_held()

    assert "real-etcd" in [name for _, _, name in list_processes(tertiary)]
    for host in hosts:
        kill_etcd(host)
        wait_for_master(*hosts)
        assert [name for _, state, name in list_processes(host) if state == "Z"] == []


def test_crashed_master_is_replaced_when_engine_restarts_its_container(boot, engine):
    """Its etcd lease lasts 79 s. The new container must recognize the lock on its volume."""
    hosts = [boot(name) for name in ("lic1", "lic2", "lic3")]
    for host in hosts:
        if engine == "docker":
            add_extra_hosts(host, [peer for peer in hosts if peer is not host])
        request_license(host, is_triad=True)
    text = issue_seats(PublisherKey.generate(), hosts)
    for host in hosts:
        license_text = text.replace("KEY=", "HEARTBEAT_INTERVAL=20 KEY=", 1)
        (host.work_dir / "license.dat").write_text(license_text)
        host.follow("Start the server")
    master = wait_for_master(*hosts)
    assert master.client.request("GET", "/v1/status").body["failover_s"] > 79

    killed_at = time.monotonic()
    master.run(f"kill -KILL {inspect_container(master)['State']['Pid']}")
    wait_until(lambda: "master" in map(read_health, hosts), "a successor", 60)
    print(f"A successor served after {time.monotonic() - killed_at:.1f} s.")  # noqa: T201
    assert inspect_container(master)["RestartCount"] == 1

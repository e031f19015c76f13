"""The steps of the container guide that several tests share, and the publisher's part in them."""

import json
from contextlib import suppress

from palclient.issuing import Feature, PublisherKey, Server, issue_license
from tests.support.processes.children import wait_until
from tests.system.container.container_host import GUIDE

START_TIMEOUT_S = 90


def request_license(host, *, is_triad=False):
    """Follow the guide up to the license request."""
    host.follow("Build the image")
    if is_triad:
        host.follow("Run a triad")
    host.follow("Request a license", 0)
    host.follow("Request a license", 1)


def issue_seats(key, hosts, *, seats=5):
    """Return a license with seats of SKETCH for the hosts' requests."""
    servers = [Server.from_request(host.work_dir / "request.json") for host in hosts]
    features = [Feature("SKETCH", seats=seats, borrow_hours=24)]
    return issue_license(key, vendor="acme", servers=servers, features=features)


def install_license(*hosts, guide=GUIDE):
    """Issue a license for the hosts, start them, and return the publisher's key."""
    key = PublisherKey.generate()
    text = issue_seats(key, hosts)
    for host in hosts:
        (host.work_dir / "license.dat").write_text(text)
        host.follow("Start the server", guide=guide)
    return key


def inspect_container(host):
    """Return the engine's description of the server's container."""
    return json.loads(host.run("podman container inspect palserver"))[0]


def read_health(host):
    """Return the state that the health check reports, or None if the server does not respond."""
    with suppress(OSError):
        return host.client.request("GET", "/healthz").body["state"]
    return None


def wait_for_master(*hosts):
    """Wait until one of the hosts is master and all others are standbys, and return the master."""
    states = []

    def is_ready():
        states[:] = map(read_health, hosts)
        return states.count("master") == 1 and states.count("standby") == len(hosts) - 1

    wait_until(is_ready, "one master, and standbys", START_TIMEOUT_S)
    return hosts[states.index("master")]

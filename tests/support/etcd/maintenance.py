"""A triad that is configured by settings files, as in the maintenance guide."""

from contextlib import contextmanager

import pytest

from palclient import Client
from palclient.issuing import Feature, PublisherKey, Server, issue_license
from tests.support.etcd.managed_triad import OwnTriad
from tests.support.etcd.triad import LIMIT_S
from tests.support.processes.servers import palserver

KEY = PublisherKey.generate()


class Site(OwnTriad):
    """Each machine serves the folder of `init`, with the publisher's answers in it."""

    def new_server(self, role, place=None):
        """See `Triad`. The machine may get the name and port of another."""
        node = super().new_server(role)
        if place:
            node.host, node.port = place.host, place.port
        node.command[node.command.index(node.license)] = node.folder
        done = palserver("init", node.folder, "--name", node.host, "--port", node.port)
        assert done.returncode == 0, done.stderr
        return node

    def write_license(self):
        """See `OwnTriad`."""
        super().write_license()
        self.sell()

    def sell(self, name="license.dat", *, seats=5, add=False):
        """Issue a license for the machines, and save it on each."""
        servers = [Server.from_request(node.folder / "request.json") for node in self.nodes]
        sold = [Feature("F", seats=seats, borrow_hours=24)]
        text = issue_license(KEY, vendor=self.vendor, servers=servers, features=sold, add=add)
        for node in self.nodes:
            (node.folder / name).write_text(text, "utf-8")

    def keep_only(self, node):
        """License one machine alone, and take the flags of a triad from its command."""
        self.nodes = [node]
        self.sell()
        del node.command[node.command.index("--node") :]

    @contextmanager
    def program(self):
        """Hold a seat, as an application with the publisher's key does."""
        names = ",".join(f"{node.port}@{node.host}" for node in self.nodes)
        with Client(names, publisher_keys=[KEY.public], timeout=LIMIT_S) as client:
            yield client, client.checkout("F", offline="never")


@pytest.fixture
def site(tmp_path):
    """Not started yet."""
    with Site(tmp_path) as made:
        yield made

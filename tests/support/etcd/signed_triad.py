"""A triad that is configured by settings files, as in the maintenance guide."""

from contextlib import contextmanager

from palclient import Client
from palclient.issuing import Feature, PublisherKey, Server, issue_license
from tests.support.etcd.managed_triad import ManagedEtcdTriad
from tests.support.etcd.triad import TRIAD_TIMEOUT_S
from tests.support.processes.servers import run_palserver

PUBLISHER_KEY = PublisherKey.generate()


class SignedLicenseTriad(ManagedEtcdTriad):
    """A triad whose servers load every signed license in their ``palserver init`` directory."""

    def new_server(self, role, address_of=None):
        """Create and initialize a server, optionally with the host and port of an existing one."""
        node = super().new_server(role)
        if address_of:
            node.host = address_of.host
            node.port = address_of.port
        node.command[node.command.index(node.license_file)] = node.directory
        result = run_palserver("init", node.directory, "--name", node.host, "--port", node.port)
        assert result.returncode == 0, result.stderr
        return node

    def write_license(self):
        """Install the etcd certificates and a signed license on every server."""
        super().write_license()
        self.install_license()

    def install_license(self, name="license.dat", *, seats=5, add=False):
        """Issue a signed license, or an add-on if ``add`` is true, and save it on every server."""
        servers = [Server.from_request(node.directory / "request.json") for node in self.nodes]
        features = [Feature("F", seats=seats, borrow_hours=24)]
        text = issue_license(
            PUBLISHER_KEY, vendor=self.vendor, servers=servers, features=features, add=add
        )
        for node in self.nodes:
            (node.directory / name).write_text(text, "utf-8")

    def shrink_to(self, node):
        """Issue a single-server license for ``node``, and remove its triad flags."""
        self.nodes = [node]
        self.install_license()
        del node.command[node.command.index("--node") :]

    @contextmanager
    def hold_seat(self):
        """Check out a seat with a client that verifies signatures. Yield the client and lease."""
        servername = ",".join(f"{node.port}@{node.host}" for node in self.nodes)
        with Client(
            servername, publisher_keys=[PUBLISHER_KEY.public], timeout=TRIAD_TIMEOUT_S
        ) as client:
            yield client, client.checkout("F", offline="never")

"""A triad that is set up as the guide says: ``init`` on each machine, and one license for all."""

import shutil
import ssl
import sys

import httpx

from palclient.issuing import Feature, PublisherKey, Server, issue_license
from palclient.licenses.file.signing import read_key
from palserver.cli import main
from palserver.config.files.tls import load_chain_from_memory
from palserver.triad.etcd.key_certificates import derive_member_credentials
from tests.support.etcd.managed_triad import OwnTriad
from tests.support.etcd.triad import LIMIT_S
from tests.support.processes.children import wait_until

PUBLISHER = PublisherKey.generate()


class KeyTriad(OwnTriad):
    """The machines share a host ID, so each one's settings name its line and etcd's port."""

    features = (Feature("F", seats=5, borrow_hours=720),)
    first_line = ""

    def new_server(self, role):
        """See `Triad`."""
        node = super().new_server(role)
        node.servername = f"{node.port}@{node.host}"
        node.ini = node.folder / "palserver.ini"
        self.init(node)
        with node.ini.open("a") as file:
            file.write(f"node = {role}\netcd-port = {self.etcd_port}\nstate-dir = state\n")
        node.command = [sys.executable, *self._program, "run", "--config", node.ini]
        return node

    def init(self, node):
        """Write the request of a machine, and a key if it has none."""
        assert main(["init", str(node.folder), "--name", node.host, "--port", str(node.port)]) == 0
        node.request = Server.from_request(node.folder / f"request-{node.host}.json")

    def write_license(self, *named, to=None):
        """Give machines the license for those that are ``named``; both default to all three."""
        servers = [node.request for node in named or self.nodes]
        text = issue_license(PUBLISHER, vendor=self.vendor, servers=servers, features=self.features)
        for node in to or self.nodes:
            node.license.write_text(text.replace("\nSERVER", f"{self.first_line}\nSERVER", 1))

    def hand_out_certificates(self, *nodes):
        """Give machines the files of ``etcd-certificates``."""
        made = self._folder / "certificates"
        assert main(["etcd-certificates", "--license", str(self.primary.license), str(made)]) == 0
        for node in nodes:
            for path in made.glob("*.pem"):
                shutil.copy(path, node.folder)

    def ask_member(self, node, path, *, by=None, **body):
        """Return the answer of a member to the holder of a server's key; nothing if it refuses."""
        by = by or node
        own = derive_member_credentials(
            read_key(str(by.folder / "server.pem")).private, by.host, [node.request.key]
        )
        tls = ssl.create_default_context(cadata=own.trust_anchors.decode())
        tls.verify_flags |= ssl.VERIFY_X509_STRICT  # the default since Python 3.13
        load_chain_from_memory(tls, own.chain, own.key, "the certificate")
        url = f"https://{node.host}:{self.etcd_port}/v3/{path}"
        try:
            return httpx.post(url, json=body, verify=tls, trust_env=False).json()
        except (httpx.HTTPError, ssl.SSLError):
            return {}


def wait_for_warning(node, words):
    wait_until(lambda: words in node.warnings(), words, LIMIT_S)

"""A triad set up as in the guide: ``palserver init`` on each machine, and one signed license."""

import shutil
import ssl
import sys

import httpx

from palclient.issuing import Feature, PublisherKey, Server, issue_license
from palclient.licenses.file.signing import read_key
from palserver.cli import main
from palserver.config.files.tls import load_chain_from_memory
from palserver.triad.etcd.key_certificates import derive_member_credentials
from tests.support.etcd.managed_triad import ManagedEtcdTriad
from tests.support.etcd.triad import TRIAD_TIMEOUT_S
from tests.support.processes.children import wait_until

PUBLISHER_KEY = PublisherKey.generate()


class KeyAuthenticatedTriad(ManagedEtcdTriad):
    """A triad whose etcd members authenticate each other with the server keys in the license.

    All servers share a host ID, so each settings file sets the role and the etcd port explicitly.
    """

    features = (Feature("F", seats=5, borrow_hours=720),)
    server_options = ""  # appended to the first SERVER line

    def new_server(self, role):
        """Create a server that is set up by ``palserver init`` and runs from its settings file."""
        node = super().new_server(role)
        node.servername = f"{node.port}@{node.host}"
        node.ini = node.directory / "palserver.ini"
        self.run_init(node)
        with node.ini.open("a") as file:
            file.write(f"node = {role}\netcd-port = {self.etcd_port}\nstate-dir = state\n")
        node.command = [sys.executable, *self._program, "run", "--config", node.ini]
        return node

    def run_init(self, node):
        """Run ``palserver init`` to create a license request, and a server key if there is none."""
        assert (
            main(["init", str(node.directory), "--name", node.host, "--port", str(node.port)]) == 0
        )
        node.license_request = Server.from_request(node.directory / f"request-{node.host}.json")

    def write_license(self, *licensed_nodes, to=None):
        """Issue a license for ``licensed_nodes`` and copy it to ``to``. Both default to all."""
        servers = [node.license_request for node in licensed_nodes or self.nodes]
        text = issue_license(
            PUBLISHER_KEY, vendor=self.vendor, servers=servers, features=self.features
        )
        for node in to or self.nodes:
            node.license_file.write_text(
                text.replace("\nSERVER", f"{self.server_options}\nSERVER", 1)
            )

    def install_certificates(self, *nodes):
        """Run ``palserver etcd-certificates``, and copy the certificates to ``nodes``."""
        output_dir = self._directory / "certificates"
        assert (
            main(
                ["etcd-certificates", "--license", str(self.primary.license_file), str(output_dir)]
            )
            == 0
        )
        for node in nodes:
            for path in output_dir.glob("*.pem"):
                shutil.copy(path, node.directory)

    def call_etcd(self, node, path, *, caller=None, **body):
        """Call the etcd member of ``node``, authenticating with the server key of ``caller``.

        Return the response body, or ``{}`` if the connection fails or is rejected.
        """
        caller = caller or node
        credentials = derive_member_credentials(
            read_key(str(caller.directory / "server.pem")).private,
            caller.host,
            [node.license_request.key],
        )
        tls = ssl.create_default_context(cadata=credentials.trust_anchors.decode())
        tls.verify_flags |= ssl.VERIFY_X509_STRICT  # the default since Python 3.13
        load_chain_from_memory(tls, credentials.chain, credentials.key, "the certificate")
        url = f"https://{node.host}:{self.etcd_port}/v3/{path}"
        try:
            return httpx.post(url, json=body, verify=tls, trust_env=False).json()
        except (httpx.HTTPError, ssl.SSLError):
            return {}


def wait_for_warning(node, text):
    """Wait until ``text`` appears in the warnings of a server's status."""
    wait_until(lambda: text in node.warnings(), text, TRIAD_TIMEOUT_S)
